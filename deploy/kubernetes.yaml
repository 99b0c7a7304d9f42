# Three pods that form a cluster of one shard, for `kubectl apply` without Helm.
#
#   kubectl create secret generic quoris --from-file=password=<(openssl rand -hex 24) \
#       --from-file=cluster-secret=<(openssl rand -hex 32)
#   kubectl apply -f deploy/kubernetes.yaml
#
# Generated from deploy/helm/quoris by deploy/check.sh --write. For a namespace other than `default`, replace
# that word everywhere. The pods need three hosts. Before scaling in, run `cluster-cli remove-shard`.
---
# Source: quoris/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quoris
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quoris
      app.kubernetes.io/instance: "quoris"
  policyTypes: [Ingress]
  ingress:
    # Cluster bus: only the nodes of this release and of other sites.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quoris
              app.kubernetes.io/instance: "quoris"
      ports:
        - port: 16379
    # Client ports: this release's own pods, and the configured clients.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: "quoris"
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [quoris, quoris-operator, quoris-shrink]
        - podSelector: {}
      ports:
        - port: 6379
        - port: 6479
    # The admin port. Probes come from the kubelet, which no policy restricts.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - port: 9121
---
# Source: quoris/templates/disruption.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quoris
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
spec:
  # A shard with three replicas tolerates one unavailable node.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quoris
      app.kubernetes.io/instance: "quoris"
---
# Source: quoris/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quoris-operator
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
---
# Source: quoris/templates/config.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: quoris
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
data:
  quoris.conf: |
    nodes 1
    port 6379
    standalone-port 6479
    cluster-port 16379
    bind * -::*
    admin-port 9121
    dir /data
    maxmemory 1024mb
    cluster-require-join yes
    requirepass-file /run/secrets/quoris/password
    cluster-secret-file /run/secrets/quoris/cluster-secret
---
# Source: quoris/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: quoris-operator
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [quoris]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      - quoris-0
      - quoris-1
      - quoris-2
    verbs: [get, delete]
---
# Source: quoris/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: quoris-operator
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: quoris-operator
subjects:
  - kind: ServiceAccount
    name: quoris-operator
    namespace: "default"
---
# Source: quoris/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: quoris-pods
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/component: pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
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
# Source: quoris/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: quoris
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/component: clients
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
  ports:
    - name: redis
      port: 6379
      targetPort: redis
---
# Source: quoris/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: quoris-standalone
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/component: standalone
spec:
  type: ClusterIP
  trafficDistribution: PreferClose
  selector:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
  ports:
    - name: redis
      port: 6379
      targetPort: standalone
---
# Source: quoris/templates/operator.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quoris-operator
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: quoris-operator
      app.kubernetes.io/instance: "quoris"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quoris-operator
        app.kubernetes.io/instance: "quoris"
    spec:
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: quoris-operator
      containers:
        - name: operate
          image: "quoris:0.1.0-rc.3"
          imagePullPolicy: IfNotPresent
          command: [/bin/cluster-cli]
          args:
            - operate
            - --replicas=2
            - quoris-0.quoris-pods.default.svc.cluster.local:6379
            - quoris-1.quoris-pods.default.svc.cluster.local:6379
            - quoris-2.quoris-pods.default.svc.cluster.local:6379
          env:
            - name: QUORIS_PASSWORD_FILE
              value: /run/secrets/quoris/password
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: secret
              mountPath: /run/secrets/quoris
        - name: unblock-rollout
          image: "quoris:0.1.0-rc.3"
          imagePullPolicy: IfNotPresent
          command: [/bin/cluster-cli, kubernetes, unblock-rollout, quoris]
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
      volumes:
        - name: secret
          secret:
            secretName: "quoris"
            defaultMode: 0440
            items:
              - key: password
                path: password
---
# Source: quoris/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quoris
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
  annotations:
    quoris/pods: "3"
    quoris/nodes: "1"
spec:
  replicas: 3
  serviceName: quoris-pods
  # After a full stop, no pod is ready until a quorum runs. Updates still roll one pod at a time.
  podManagementPolicy: Parallel
  # Never delete volumes automatically.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: quoris
      app.kubernetes.io/instance: "quoris"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quoris
        app.kubernetes.io/instance: "quoris"
        app.kubernetes.io/version: "0.1.0-rc.3"
        app.kubernetes.io/managed-by: Helm
      annotations:
        checksum/config: ff1b153a5b06c868594d26bc7ebca58a09fa967637921a6b809768a0ff5b085c
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      # The preStop hook waits for up to a week while a shard needs this pod for its quorum.
      terminationGracePeriodSeconds: 604800
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          maxSkew: 1
          # With fewer hosts, a pod waits instead of sharing one with another replica.
          minDomains: 3
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quoris
              app.kubernetes.io/instance: "quoris"
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quoris
              app.kubernetes.io/instance: "quoris"
      containers:
        - name: node
          image: "quoris:0.1.0-rc.3"
          imagePullPolicy: IfNotPresent
          args:
            - /etc/quoris/quoris.conf
            # The pod's DNS name is stable when its IP address changes.
            - --cluster-announce-ip
            - $(POD_NAME).quoris-pods.default.svc.cluster.local
            - --cluster-zone
            - $(ZONE)
          env:
            - name: QUORIS_PASSWORD_FILE
              value: /run/secrets/quoris/password
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          ports:
            - name: redis
              containerPort: 6379
            - name: standalone
              containerPort: 6479
            - name: bus
              containerPort: 16379
            - name: admin
              containerPort: 9121
          # A node that is loading its data is live but not ready.
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet:
              # Keys are still served while the topology group has no quorum.
              path: /readyz?exclude=topology&exclude=writes
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              exec:
                command:
                  - /bin/cluster-cli
                  - kubernetes
                  - pre-stop
                  # Keeps accepting connections until the pod has left the endpoints of the Services.
                  - --wait=3
                  - 127.0.0.1:6379
          resources:
            requests:
              cpu: 1000m
              memory: 1664Mi
            limits:
              memory: 1664Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: data
              mountPath: /data
            - name: config
              mountPath: /etc/quoris
            - name: secret
              mountPath: /run/secrets/quoris
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: config
          configMap:
            name: quoris
        - name: secret
          secret:
            secretName: "quoris"
            defaultMode: 0440
            items:
              - key: cluster-secret
                path: cluster-secret
              - key: password
                path: password
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    # Without apiVersion and kind, Argo CD reports a difference after a server-side apply.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
# Source: quoris/templates/admissionpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: quoris.default
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "default"
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [quoris]
  # Stopping all pods is allowed.
  matchConditions:
    - name: keeps-pods
      expression: has(object.spec.replicas) && object.spec.replicas > 0
  validations:
    - expression: request.kind.kind != 'Scale' || object.spec.replicas >= 3
      reason: Forbidden
      message: the departing pods may still own slots; lower the chart's value pods instead
    - expression: >-
        request.kind.kind == 'Scale' || object.spec.replicas >= oldObject.spec.replicas ||
        has(oldObject.status.readyReplicas) && oldObject.status.readyReplicas == object.spec.replicas
      reason: Forbidden
      message: >-
        the departing pods may still own slots; lower pods first, and provisioned.pods
        when only the remaining pods are ready
---
# Source: quoris/templates/admissionpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: quoris.default
  labels:
    app.kubernetes.io/name: quoris
    app.kubernetes.io/instance: "quoris"
    app.kubernetes.io/version: "0.1.0-rc.3"
    app.kubernetes.io/managed-by: Helm
spec:
  policyName: quoris.default
  validationActions: [Deny]
