{{- if and .Values.archive.existingClaim (include "quoris.inMemory" .) }}
{{- fail "archive.existingClaim cannot be combined with persistence none, which writes no log" }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quoris.name" . }}
  labels: {{- include "quoris.labels" . | nindent 4 }}
data:
  quoris.conf: |
    nodes {{ .Values.nodes }}
    port 6379
    standalone-port 6479
    bind * -::*
    admin-port 9121
    dir /data
    maxmemory {{ .Values.memory }}mb
    {{- if gt (mul .Values.pods .Values.nodes) 1 }}
    cluster-require-join yes
    {{- end }}
    requirepass-file /run/secrets/quoris/password
    cluster-secret-file /run/secrets/quoris/cluster-secret
    {{- with .Values.config }}

    {{- . | trim | nindent 4 }}
    {{- end }}
