{{- if and .Values.tls.authClients (not .Values.tls.existingSecret) }}
{{- fail "tls.authClients requires tls.existingSecret" }}
{{- end }}
{{- with regexFind `(?im)^\s*(nodes|(standalone-|sentinel-|cluster-|admin-)?(tls-)?port|admin-tls|tls-auth-clients)\s` (.Values.config | default "") }}
{{- fail (printf "config cannot set %s, which the chart manages: see the values nodes, tls and sentinel" (trim .)) }}
{{- end }}
{{- if and (include "quoris.hasMetricsUser" .) (regexMatch `(?im)^\s*aclfile\s` (.Values.config | default "")) }}
{{- fail `config cannot set aclfile while the chart defines the user metrics. Use user lines instead,
or set auth.existingSecret and monitoring.enabled=false` }}
{{- end }}
{{- if and .Values.standby (not .Values.auth.existingSecret) }}
{{- fail "standby requires auth.existingSecret, with the passwords and the cluster secret of the primary site" }}
{{- end }}
{{- if and .Values.standby (include "quoris.inMemory" .) }}
{{- fail "standby cannot be combined with persistence none" }}
{{- end }}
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
    {{- if .Values.tls.existingSecret }}
    port 0
    tls-port 6379
    standalone-tls-port 6479
    admin-tls yes
    tls-cert-file /run/secrets/tls/tls.crt
    tls-key-file /run/secrets/tls/tls.key
    tls-ca-cert-file /run/secrets/tls/ca.crt
    tls-auth-clients {{ ternary "yes" "no" .Values.tls.authClients }}
    {{- else }}
    port 6379
    standalone-port 6479
    {{- end }}
    {{- if .Values.sentinel.enabled }}
    sentinel-{{ if .Values.tls.existingSecret }}tls-{{ end }}port 26379
    {{- end }}
    cluster-port 16379
    bind * -::*
    admin-port 9121
    dir /data
    maxmemory {{ int .Values.memory }}mb
    cluster-require-join yes
    requirepass-file /run/secrets/quoris/password
    cluster-secret-file /run/secrets/quoris/cluster-secret
    {{- with .Values.config }}

    {{- . | trim | nindent 4 }}
    {{- end }}
