{{- if not .Values.auth.existingSecret }}
{{- /* Upgrades keep the values that were generated at installation. */}}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace (include "quoris.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quoris.name" . }}
  labels: {{- include "quoris.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release and are unusable without this Secret.
    helm.sh/resource-policy: keep
type: Opaque
data:
  password: {{ $existing.password | default (randAlphaNum 32 | b64enc) }}
  metrics-password: {{ get $existing "metrics-password" | default (randAlphaNum 32 | b64enc) }}
  cluster-secret: {{ get $existing "cluster-secret" | default (randAlphaNum 64 | b64enc) }}
{{- end }}
