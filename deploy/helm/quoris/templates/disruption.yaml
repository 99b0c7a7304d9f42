apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quoris.name" . }}
  labels: {{- include "quoris.labels" . | nindent 4 }}
spec:
  # A shard with three replicas tolerates one unavailable node.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quoris.selector" . | nindent 6 }}
