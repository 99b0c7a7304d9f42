{{- /* Migrates data off the nodes that an upgrade removes. If this job fails, the upgrade fails. */ -}}
{{- $old := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quoris.name" .) }}
{{- if $old }}
{{- $nodes := int (get $old.metadata.annotations "quoris/nodes") }}
{{- if or (gt (int $old.spec.replicas) (int .Values.pods)) (gt $nodes (int .Values.nodes)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quoris.name" . }}-shrink
  labels: {{- include "quoris.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quoris-shrink
        app.kubernetes.io/instance: {{ .Release.Name }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "quoris.operator" (merge (dict "once" true) .) | nindent 6 }}
{{- end }}
{{- end }}
