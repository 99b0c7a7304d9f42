# What can be chosen about a cluster. `helm install quoris deploy/helm/quoris -f mine.yaml`

image:
  repository: quoris
  # The chart's appVersion, unless something is given.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets for a private registry.
  pullSecrets: []

# Pods, and nodes in each. Three pods with three nodes are three shards that each have a node in every pod.
# A multiple of `copies`.
pods: 3
nodes: 1
# Nodes of a shard: 1, 3 or 5. Of three, one may fail; of five, two.
copies: 3

# MiB that a node may fill with data (maxmemory). What a pod asks for follows from it.
memory: 1024
# Cores for each node.
cpu: 1

storage:
  # For each pod. Log and snapshots take three to four times the data.
  size: 10Gi
  # The cluster's default class, unless one is named.
  className: ""

# Further directives, as in quoris.conf.
config: ""

auth:
  # An existing Secret with the keys `password` (clients) and `cluster-secret` (the bus), and with
  # `metrics-password` (without quotes or backslashes) if monitoring is enabled. By default the chart
  # generates all three and keeps them in a Secret named after the release.
  existingSecret: ""

placement:
  # DoNotSchedule keeps a pod waiting rather than on a machine that has its share already; ScheduleAnyway is
  # for clusters with fewer machines than pods.
  hosts: DoNotSchedule
  zones: ScheduleAnyway
  # What the nodes of a shard are kept apart by. `metadata.labels['topology.kubernetes.io/zone']` where pods
  # have that label, as they do from Kubernetes 1.35 on.
  zoneField: spec.nodeName
  nodeSelector: {}
  tolerations: []

# The domain of the Kubernetes cluster. Nodes are known by the names of their pods, which stay.
clusterDomain: cluster.local

service:
  # Where clients begin; redirections then lead them to the pods.
  type: ClusterIP
  annotations: {}

# Restricts who can connect to the pods. Requires a network plugin that enforces policies.
networkPolicy:
  enabled: true
  # NetworkPolicy peers that can reach the client ports. By default, every pod of the namespace.
  clients:
    - podSelector: {}
  # Further ports for those peers, such as a `tls-port` set in `config`.
  extraClientPorts: []
  # Peers that can reach the admin port (metrics and dashboard). `kubectl port-forward` needs no entry.
  admin:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus

monitoring:
  # For the Prometheus operator: what to ask, and when to raise an alarm.
  enabled: false
  # What its Prometheus looks for.
  labels: {}
  interval: 15s
  # A ConfigMap for Grafana's sidecar.
  dashboard: true
