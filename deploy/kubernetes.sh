#!/usr/bin/env bash
# Runs a command against a temporary single-node Kubernetes cluster and returns its exit status.
#
#   deploy/kubernetes.sh kubectl get nodes
#
# The cluster runs real containers inside deploy/sandbox.sh. It has the image from deploy/rootfs.sh and twelve
# volumes. Requires root, Debian's containerd and containernetworking-plugins, and micromamba to fetch the rest.
#
# Exits with 77 ("skipped") if the cluster cannot run.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$PWD/target/kubernetes

skip() {
    echo "Kubernetes unavailable: $1" >&2
    exit 77
}

# Like skip, but a failure in CI, which installs the prerequisites.
missing() {
    .ci/skip Kubernetes "$1" >&2
    exit 77
}

if [ -z "${SANDBOX:-}" ]; then
    [ "$(id -u)" = 0 ] || missing "starting a cluster requires root"
    command -v containerd >/dev/null || missing "containerd is not installed"
    [ -x /usr/lib/cni/bridge ] || missing "containernetworking-plugins is not installed"
    if [ ! -x "$tools/bin/coredns" ]; then
        command -v micromamba >/dev/null || missing "micromamba is not installed"
        micromamba create --quiet --yes --no-rc --prefix "$tools" --override-channels --channel conda-forge \
            kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4.1 etcd=3.4 coredns
    fi
    [ -d deploy/rootfs ] || deploy/rootfs.sh
    exec deploy/sandbox.sh "$0" "$@"
fi

export PATH="$tools/bin:$PATH" KUBECONFIG=$SANDBOX/config
address=10.1.0.1

start() { # PROGRAM [ARGUMENT…]
    "$@" >"$SANDBOX/${1##*/}.log" 2>&1 &
}

wait_until() { # TIMEOUT_MESSAGE COMMAND…
    local message=$1
    shift
    for _ in $(seq 600); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.2
    done
    tail -n 3 "$SANDBOX"/*.log >&2
    skip "$message"
}

# Fakes the host-wide sysctls that the kubelet would otherwise change.
fake_sysctl() {
    echo "$2" >"$SANDBOX/${1##*/}"
    mount --bind "$SANDBOX/${1##*/}" "/proc/sys/$1"
}
fake_sysctl vm/overcommit_memory 1
fake_sysctl vm/panic_on_oom 0
fake_sysctl kernel/panic 10
fake_sysctl kernel/panic_on_oops 1
fake_sysctl kernel/keys/root_maxkeys 1000000
fake_sysctl kernel/keys/root_maxbytes 25000000

# The kubelet also writes to /var/log and /var/lib.
mount --make-rshared /
mount -t tmpfs tmpfs /var/log
mkdir "$SANDBOX/lib" "$SANDBOX/work"
mount -t overlay -o "lowerdir=/var/lib,upperdir=$SANDBOX/lib,workdir=$SANDBOX/work" overlay /var/lib

echo "nameserver $address" >"$SANDBOX/resolv.conf"
mount --bind "$SANDBOX/resolv.conf" /etc/resolv.conf
ip link add outside type bridge
ip address add "$address/24" dev outside
ip link set outside up
ip route add default via "$address"

cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: here, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: me, user: {token: secret}}]
contexts: [{name: here, context: {cluster: here, user: me}}]
current-context: here
END
echo 'secret,me,me,"system:masters"' >"$SANDBOX/tokens"
openssl genrsa -out "$SANDBOX/key" 2048 2>/dev/null
openssl rsa -in "$SANDBOX/key" -pubout -out "$SANDBOX/public" 2>/dev/null
start etcd --data-dir "$SANDBOX/etcd"
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --cert-dir "$SANDBOX/certs" \
    --token-auth-file "$SANDBOX/tokens" --authorization-mode RBAC --allow-privileged \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$SANDBOX/public" \
    --service-account-signing-key-file "$SANDBOX/key" --service-cluster-ip-range 10.96.0.0/16 \
    --kubelet-preferred-address-types InternalIP

# Container runtime, pod network and images.
mkdir "$SANDBOX/cni"
cat >"$SANDBOX/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "dataDir": "$SANDBOX/addresses",
  "ranges": [[{"subnet": "10.88.0.0/16"}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >"$SANDBOX/containerd.toml" <<END
version = 2
root = "$SANDBOX/containers"
state = "/run/containerd"
[grpc]
  address = "$SANDBOX/socket"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:1"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "$SANDBOX/cni"
END
start containerd --config "$SANDBOX/containerd.toml"
wait_until "containerd failed to start" ctr --address "$SANDBOX/socket" version
mkdir -p "$SANDBOX/pause/system"
echo 'int pause(void); int main(void) { for (;;) pause(); }' |
    gcc -static -x c -o "$SANDBOX/pause/system/pause" -
for image in "quoris:0.1.0-rc.3 deploy/rootfs /bin/entrypoint" "pause:1 $SANDBOX/pause /pause"; do
    # shellcheck disable=SC2086
    python3 deploy/image.py $image | ctr --address "$SANDBOX/socket" --namespace k8s.io images import - >/dev/null
done

wait_until "the API server is not responding" kubectl get --raw /readyz
start kube-controller-manager --kubeconfig "$KUBECONFIG" --service-account-private-key-file "$SANDBOX/key" \
    --root-ca-file "$SANDBOX/certs/apiserver.crt" --leader-elect=false --cert-dir "$SANDBOX/certs"
start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --cert-dir "$SANDBOX/certs"
cat >"$SANDBOX/Corefile" <<END
. {
    bind $address
    errors
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG here
        ttl 1
    }
}
END
start coredns -conf "$SANDBOX/Corefile"

for controller in /sys/fs/cgroup/*/; do mkdir "$controller$SANDBOX_CGROUP"; done
# A new cpuset is empty, and no process could run in it.
for file in cpuset.cpus cpuset.mems; do
    set=/sys/fs/cgroup/cpuset
    [ ! -e $set/$file ] || cat $set/$file >"$set$SANDBOX_CGROUP/$file"
done
cat >"$SANDBOX/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
cgroupRoot: $SANDBOX_CGROUP
failCgroupV1: false
failSwapOn: false
containerRuntimeEndpoint: unix://$SANDBOX/socket
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: $SANDBOX/resolv.conf
volumePluginDir: $SANDBOX/plugins
podLogsDir: $SANDBOX/logs
enforceNodeAllocatable: []
evictionHard: {memory.available: 10Mi}
# Disable image garbage collection: the images cannot be pulled again.
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
END
start kubelet --config "$SANDBOX/kubelet.yaml" --kubeconfig "$KUBECONFIG" --root-dir "$SANDBOX/kubelet" \
    --cert-dir "$SANDBOX/certs" --hostname-override here --node-ip "$address"
start kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override here --cluster-cidr 10.88.0.0/16 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0s --conntrack-tcp-timeout-close-wait 0s

for number in $(seq 12); do
    install -d -o 10001 -g 10001 "$SANDBOX/volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  hostPath: {path: $SANDBOX/volumes/$number}
END
done | kubectl apply -f - >/dev/null
wait_until "the kubelet failed to start" kubectl wait --for=condition=Ready node/here --timeout 5s
"$@"
