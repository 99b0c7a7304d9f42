{{- if .Values.monitoring.enabled }}
{{- /* A ServiceMonitor can take a user name only from a Secret. */}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quoris.name" . }}-metrics-user
  labels: {{- include "quoris.labels" . | nindent 4 }}
type: Opaque
stringData:
  username: metrics
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quoris.name" . }}
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "quoris.selector" . | nindent 6 }}
      app.kubernetes.io/component: pods
  endpoints:
    - port: admin
      interval: {{ .Values.monitoring.interval }}
      {{- if .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        # Prometheus connects by IP address, and all pods have the same certificate.
        serverName: {{ include "quoris.name" . }}-0.{{ include "quoris.domain" . }}
        ca:
          secret:
            name: {{ .Values.tls.existingSecret | quote }}
            key: ca.crt
      {{- end }}
      basicAuth:
        username:
          name: {{ include "quoris.name" . }}-metrics-user
          key: username
        password:
          name: {{ include "quoris.secret" . | quote }}
          key: metrics-password
      relabelings:
        - targetLabel: job
          replacement: {{ include "quoris.name" . }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quoris.name" . }}
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec: {{- .Files.Get "files/alerts.yaml" | fromYaml | toYaml | nindent 2 }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quoris.name" . }}-dashboard
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  quoris.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
{{- end }}
