{{- /* Headless Service. It publishes unready pods too, because nodes must reach each other to become ready. */ -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoris.name" . }}-pods
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    app.kubernetes.io/component: pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quoris.selector" . | nindent 4 }}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
    - name: bus
      port: 16379
      targetPort: bus
    - name: admin
      port: 9121
      targetPort: admin
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoris.name" . }}
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    app.kubernetes.io/component: clients
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quoris.selector" . | nindent 4 }}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
---
{{- /* For clients without cluster support. Any pod serves all keys, and never redirects. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoris.name" . }}-standalone
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    app.kubernetes.io/component: standalone
  {{- with .Values.service.standalone.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.standalone.type }}
  {{- if and .Values.service.standalone.trafficDistribution (semverCompare ">=1.31.0-0" .Capabilities.KubeVersion.Version) }}
  trafficDistribution: {{ .Values.service.standalone.trafficDistribution }}
  {{- end }}
  selector: {{- include "quoris.selector" . | nindent 4 }}
  ports:
    - name: redis
      port: 6379
      targetPort: standalone
{{- if .Values.sentinel.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoris.name" . }}-sentinel
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
    app.kubernetes.io/component: sentinel
spec:
  selector: {{- include "quoris.selector" . | nindent 4 }}
  ports:
    - name: sentinel
      port: 26379
{{- end }}
