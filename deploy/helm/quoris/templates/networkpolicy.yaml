{{- if .Values.networkPolicy.enabled }}
{{- /* A rule with an empty `from` admits every source, so rules without peers are left out. */}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quoris.name" . }}
  labels: {{- include "quoris.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quoris.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Cluster bus: only the nodes of this release and of other sites.
    - from:
        - podSelector:
            matchLabels: {{- include "quoris.selector" . | nindent 14 }}
        {{- with .Values.networkPolicy.sites }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        {{- range $node := until (int .Values.nodes) }}
        - port: {{ add 16379 $node }}
        {{- end }}
    # Client ports: this release's own pods, and the configured clients.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: {{ .Release.Name | quote }}
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [quoris, quoris-operator, quoris-shrink{{ if .Values.backup.enabled }}, quoris-backup{{ end }}]
        {{- with concat (.Values.networkPolicy.clients | default list) (.Values.networkPolicy.sites | default list) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        {{- range $node := until (int .Values.nodes) }}
        - port: {{ add 6379 $node }}
        - port: {{ add 6479 $node }}
        {{- if $.Values.sentinel.enabled }}
        - port: {{ add 26379 $node }}
        {{- end }}
        {{- end }}
        {{- range .Values.networkPolicy.extraClientPorts }}
        - port: {{ . }}
        {{- end }}
    {{- with .Values.networkPolicy.admin }}
    # The admin port. Probes come from the kubelet, which no policy restricts.
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: 9121
    {{- end }}
{{- end }}
