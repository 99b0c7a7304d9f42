{{- if not (or .Values.provisioned (include "quoris.online" .)) }}
{{- fail `provisioned.pods and provisioned.nodes are required without access to the cluster (helm template,
--dry-run=client, Argo CD), so that lowering pods or nodes does not stop nodes that own slots.
Set them to the size of the running release, or for a new one to the values of pods and nodes` }}
{{- end }}
{{- with .Values.provisioned }}
{{- if lt (int .pods) (int $.Values.pods) }}
{{- fail "provisioned.pods must be at least pods" }}
{{- end }}
{{- if ne (int .nodes) (int $.Values.nodes) }}
{{- fail `provisioned.nodes must equal nodes. Raise both to scale out. Do not lower them with helm template or Argo CD,
which would stop nodes without migrating their slots` }}
{{- end }}
{{- end }}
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
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "quoris.operator" (merge (dict "once" true) .) | nindent 6 }}
{{- end }}
{{- end }}
