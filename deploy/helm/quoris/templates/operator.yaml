{{- /* The controller: creates the cluster, replaces nodes that lost their volume, and adds new pods. */ -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "quoris.name" . }}-operator
  labels:
    {{- include "quoris.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: quoris-operator
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quoris-operator
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec: {{- include "quoris.operator" . | nindent 6 }}
