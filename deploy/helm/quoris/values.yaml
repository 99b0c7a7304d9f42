# Default values. Override them with `helm install quoris deploy/helm/quoris -f my-values.yaml`.

image:
  repository: quoris
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets for a private registry.
  pullSecrets: []

# Number of pods (a multiple of replicas + 1) and nodes per pod. There are pods * nodes / (replicas + 1) shards.
# For example, three pods with three nodes each form three shards, each with one replica per pod.
pods: 3
nodes: 1
# Followers per shard, as in `cluster-cli create`: 0, 2 or 4. Two tolerate one failure, four tolerate two.
replicas: 2

# Leaves the pods empty, for `cluster-cli site add`, instead of creating a cluster. Needs an `auth.existingSecret` with the
# values of the primary site. The pods of all sites must resolve and reach each other's DNS names.
standby: false

# The size of the StatefulSet, such as {pods: 3, nodes: 1}. Required with `helm template` and Argo CD, which cannot
# detect a scale-in. To scale in, lower `pods` first, and `provisioned.pods` only after the controller has removed
# the departing nodes from the cluster.
provisioned: {}
# Makes the API server refuse to remove pods that own slots, as `kubectl scale` would. Applies from Kubernetes 1.30 on,
# and requires permission to create a ValidatingAdmissionPolicy and its binding, which are cluster-scoped.
admissionPolicy:
  enabled: true
# A Role with which the controller replaces pods that block a rolling update. Without it, delete them yourself.
rbac:
  create: true

# maxmemory per node, in MiB. The pod's memory request and limit are derived from it.
memory: 1024
# CPU request per node, in cores.
cpu: 1

storage:
  # Volume size per pod. Provide six times the data of all nodes in the pod.
  size: 10Gi
  # Empty selects the default storage class.
  className: ""

archive:
  # An existing ReadWriteMany PersistentVolumeClaim. If set, all nodes use it as their `archive-dir`, for
  # point-in-time recovery. Scheduled backups upload the archive and prune it. Pods start only if they can write to it.
  existingClaim: ""

backup:
  # Creates a CronJob that runs `cluster-cli backup push`.
  enabled: false
  # The alert on backup age expects at least one backup a day.
  schedule: "17 2 * * *"
  # Number of backups to retain.
  keep: 7
  # The repository: either s3://BUCKET/PREFIX in `url`, or an existing PersistentVolumeClaim.
  url: ""
  existingClaim: ""
  # An existing Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # Further environment variables, such as AWS_REGION or AWS_ENDPOINT_URL.
  env: {}
  # An existing ServiceAccount, for access to S3 without static credentials.
  serviceAccountName: ""
  # A job that runs longer is stopped, so that it does not block the next ones.
  timeoutSeconds: 21600
  # The job needs ephemeral storage for one backup. Request it here if the data is large.
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      memory: 512Mi

# Additional quoris.conf directives.
config: ""

auth:
  # An existing Secret with the keys `password` (clients) and `cluster-secret` (the bus), and with
  # `metrics-password` and `sentinel-password` (letters and digits) if those features are enabled.
  # Required with `helm template` and Argo CD. Otherwise the chart generates a Secret named after the release.
  existingSecret: ""

tls:
  # An existing Secret with the keys `tls.crt`, `tls.key` and `ca.crt`. If set, the client and admin ports accept only TLS.
  # The certificate must be valid for *.RELEASE-pods.NAMESPACE.svc.cluster.local and for the Services in use.
  existingSecret: ""
  # Requires client certificates from that CA. The controller and the jobs present `tls.crt`.
  authClients: false

sentinel:
  # Serves the Sentinel protocol on port 26379 of the Service RELEASE-sentinel.
  enabled: false

placement:
  # `whenUnsatisfiable` of the topology spread constraints. The default needs replicas + 1 hosts. On a test
  # cluster with fewer, set `hosts` to ScheduleAnyway.
  hosts: DoNotSchedule
  zones: ScheduleAnyway
  # Pod field that sets `cluster-zone`, the failure domain across which a shard's replicas are spread. Use
  # `metadata.labels['topology.kubernetes.io/zone']` if pods have that label (Kubernetes 1.35 and later).
  zoneField: spec.nodeName
  # Affinity of the StatefulSet's pods.
  affinity: {}
  # These two also apply to the controller and the jobs.
  nodeSelector: {}
  tolerations: []

# Annotations of the StatefulSet, and of all pods.
annotations: {}
podAnnotations: {}

# Further volumes of the StatefulSet's pods, such as files that `config` refers to.
extraVolumes: []
extraVolumeMounts: []

# Security contexts of all pods. Set a field to null to remove it, such as the three IDs on OpenShift.
# Mounted Secrets are readable through `fsGroup`, so remove it only if the platform assigns one.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# DNS domain of the Kubernetes cluster. Nodes announce the stable DNS names of their pods.
clusterDomain: cluster.local

service:
  # The Service that cluster clients first connect to. Redirects then point at individual pods.
  type: ClusterIP
  annotations: {}
  # The Service for all other clients, named RELEASE-standalone. It also works from outside Kubernetes,
  # if `networkPolicy.clients` admits those connections.
  standalone:
    type: ClusterIP
    annotations: {}
    # Prefers the pods in the client's zone. Set it to "" to use all pods. Needs Kubernetes 1.31.
    trafficDistribution: PreferClose
  # How long a terminating pod keeps accepting connections. Raise it for an external load balancer.
  drainSeconds: 3

# Restricts who can connect to the pods. Requires a network plugin that enforces policies.
networkPolicy:
  enabled: true
  # NetworkPolicy peers that can reach the client ports. By default, every pod of the namespace.
  clients:
    - podSelector: {}
  # Further ports for those peers, such as a `sentinel-replica-port` set in `config`.
  extraClientPorts: []
  # The pods of the other sites, which can reach the client ports and the cluster bus.
  sites: []
  # Peers that can reach the admin port (metrics and dashboard). `kubectl port-forward` needs no entry.
  admin:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus

monitoring:
  # Creates a ServiceMonitor and alert rules for the Prometheus Operator.
  enabled: false
  # Labels by which Prometheus selects these resources.
  labels: {}
  interval: 15s
  # A ConfigMap for Grafana's sidecar.
  dashboard: true
