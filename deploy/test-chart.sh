#!/usr/bin/env bash
# Tests the Helm chart in a temporary Kubernetes cluster. The test repairs an installation whose pods are pending. While
# a client writes, it restarts the pods with one of them down, deletes a volume, scales out and in, rolls both
# back, and switches to a standby site. It then checks that no acknowledged write was lost and that Prometheus has data
# for the Grafana dashboard.
# A second release, rendered offline as by Argo CD, tests mutual TLS and the archive.
#
#   deploy/test-chart.sh [PROFILE]     cargo profile for the image (default: quick)
#
# Set QUORIS_BIN_DIR to use prebuilt binaries. Exits with 77 ("skipped") if Kubernetes cannot run here
# (see deploy/kubernetes.sh).
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "${1:-}" != --in-kubernetes ]; then
    [ -x target/python/bin/python ] || .ci/tools
    deploy/rootfs.sh "${1:-quick}"
    exec deploy/kubernetes.sh "$0" --in-kubernetes
fi

error_log=$SANDBOX/error_log
release=quoris
tls_flags=()

log() {
    echo "chart test: $SECONDS s, $*"
}

fail() {
    echo "chart test: FAILED, $1" >&2
    {
        kubectl get pods --output wide
        kubectl get events --sort-by .lastTimestamp | tail
        kubectl logs "deployment/$release-operator" --all-containers --tail 10
        cat "$error_log"
    } >&2 || true
    exit 1
}

# Resource requests are small because all pods share this host.
chart() {
    helm "$1" quoris deploy/helm/quoris --set cpu=0.1,memory=256,placement.hosts=ScheduleAnyway \
        --set service.drainSeconds=1 "${@:2}" >/dev/null 2>"$error_log"
}

expect_refused() { # PATTERN COMMAND…
    if "${@:2}" &>"$error_log" || ! grep -q "$1" "$error_log"; then
        fail "not refused with \"$1\": ${*:2}"
    fi
}

eventually() { # FAILURE_MESSAGE COMMAND…
    local deadline=$((SECONDS + 120))
    while [ $SECONDS -lt $deadline ]; do
        "${@:2}" &>"$error_log" && return
        sleep 0.5
    done
    fail "$1"
}

pod_has() { # POD JSON_PATH PATTERN
    [[ $(kubectl get pod "$1" --output "jsonpath={$2}") =~ $3 ]]
}

cli() {
    kubectl exec "$release-1" --container node -- cluster-cli "${tls_flags[@]}" "$@" 127.0.0.1:6379
}

wait_until_ok() { # EXPECTED_SUMMARY FAILURE_MESSAGE
    for _ in $(seq 300); do
        output=$(cli check 2>/dev/null) && grep -q "^ok: $1" <<<"$output" && return
        sleep 0.5
    done
    fail "$2: $(cli check 2>&1)"
}

is_controller_idle() {
    kubectl logs "deployment/$release-operator" --container operate --tail 1 | grep "in the desired state"
}

roll_back() {
    helm rollback quoris --timeout 3m >/dev/null 2>"$error_log" || fail "the rollback failed"
}

read_counter() {
    timeout 2 redis-cli -c -h "$service" -a "$password" --no-auth-warning get py:counter:0 2>/dev/null || true
}

expect_progress() {
    local before now
    before=$(read_counter)
    for _ in $(seq 600); do
        now=$(read_counter)
        [[ $before =~ ^[0-9]+$ ]] || before=$now
        [[ $now =~ ^[0-9]+$ ]] && [ "$now" -gt "$before" ] && return
        sleep 0.1
    done
    fail "the client makes no progress"
}

# Increments counters on all shards through the Service for clients without cluster support.
expect_standalone() {
    local key reply
    for key in a b c; do
        for _ in $(seq 120); do
            reply=$(REDISCLI_AUTH=$password timeout 5 redis-cli -h "${service/quoris/quoris-standalone}" incr $key 2>&1) || true
            [[ $reply =~ ^[0-9]+$ ]] && continue 2
            sleep 0.5
        done
        fail "the standalone Service does not serve $key: $reply"
    done
}

apply_tls_release() {
    helm template quoris-tls deploy/helm/quoris --set cpu=0.05,memory=64,nodes=2,sentinel.enabled=true \
        --set auth.existingSecret=quoris,tls.existingSecret=certificate,tls.authClients=true \
        --set placement.hosts=ScheduleAnyway,service.drainSeconds=1,archive.existingClaim=archive \
        --set backup.enabled=true,backup.existingClaim=backups,provisioned.pods=3,provisioned.nodes=2 2>"$error_log" |
        kubectl apply -f - >/dev/null || fail "the rendered chart was not applied"
}

certificate() { # NAME OPTION…
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" \
        -keyout "$SANDBOX/$1.key" -out "$SANDBOX/$1.crt" "${@:2}" 2>"$error_log" || fail "openssl $*"
}

expect_tls_reply() { # PATTERN SERVICE ARGUMENT…
    for _ in $(seq 120); do
        reply=$(REDISCLI_AUTH=$password timeout 5 redis-cli -h "$2.default.svc.cluster.local" --tls \
            --cacert "$SANDBOX/ca.crt" --cert "$SANDBOX/tls.crt" --key "$SANDBOX/tls.key" "${@:3}" 2>&1) || true
        [[ $reply =~ $1 ]] && return
        sleep 0.5
    done
    fail "unexpected reply from $2: $reply"
}

SECONDS=0
deploy/check.sh --server
kubectl get pods --watch --output json >"$SANDBOX/pod-states" &
chart install --set placement.hosts=DoNotSchedule || fail "the installation failed"
eventually "replicas share a host" sh -c 'kubectl get pods --output json | grep "match pod topology spread"'
chart upgrade || fail "the upgrade failed"
wait_until_ok "1 shard on 3 nodes" "the upgrade did not repair the installation"
log "the cluster is up"

service=quoris.default.svc.cluster.local
password=$(kubectl get secret quoris --output 'jsonpath={.data.password}' | base64 --decode)
metrics_password=$(kubectl get secret quoris --output 'jsonpath={.data.metrics-password}' | base64 --decode)
# The Service has endpoints only after the first readiness probe that follows cluster creation.
for _ in $(seq 120); do
    reply=$(REDISCLI_AUTH=$metrics_password redis-cli -h "$service" --user metrics get key 2>&1) && break
    sleep 0.5
done
grep -q NOPERM <<<"$reply" || fail "the metrics user is not restricted: $reply"
coproc client {
    target/python/bin/python tests/clients/redis_py.py cluster "$service" 6379 "$password" 2>"$error_log"
}
exec {from_client}<&"${client[0]}" {to_client}>&"${client[1]}"
read -r line <&"$from_client" && [ "$line" = ready ] || fail "the client did not start"

prometheus=target/promtool/usr/bin/prometheus
if [ -x "$prometheus" ]; then
    cat >"$SANDBOX/prometheus.yaml" <<END
global: {scrape_interval: 2s}
scrape_configs:
  - job_name: quoris
    basic_auth: {username: metrics, password: "$metrics_password"}
    dns_sd_configs: [{names: [quoris-pods.default.svc.cluster.local], type: A, port: 9121, refresh_interval: 2s}]
END
    "$prometheus" --config.file "$SANDBOX/prometheus.yaml" --storage.tsdb.path "$SANDBOX/prometheus" \
        --web.listen-address 127.0.0.1:9090 >"$SANDBOX/prometheus.log" 2>&1 &
fi

log "restarting the pods while one is down"
kubectl rollout status statefulset/quoris --timeout 2m >/dev/null || fail "the first update did not finish"
kubectl cordon here >/dev/null
kubectl delete pod quoris-0 >/dev/null
kubectl rollout restart statefulset/quoris >/dev/null
eventually "the update did not start" pod_has quoris-2 .metadata.deletionTimestamp .
expect_standalone
# Longer than a pod takes to stop.
sleep 6
pod_has quoris-2 .status.phase Running || fail "a second pod has stopped"
expect_progress
kubectl uncordon here >/dev/null
kubectl rollout status statefulset/quoris --timeout 3m >/dev/null || fail "the update did not finish"
wait_until_ok "1 shard on 3 nodes" "the pods did not rejoin"

log "deleting a pod with its volume"
kubectl delete persistentvolumeclaim data-quoris-2 --wait=false >/dev/null
kubectl delete pod quoris-2 >/dev/null
expect_progress
# The old volume is kept, and the new one is empty.
kubectl wait --for=condition=Ready pod/quoris-2 --timeout 120s >/dev/null || fail "the pod did not get a new volume"
wait_until_ok "1 shard on 3 nodes" "the empty node did not join"

# The shards that come and go must take over its definition, and the dashboard needs its metrics.
cli feed create test --prefix order: --stream changes --node >/dev/null || fail "the feed was not created"

log "scaling out to six pods"
chart upgrade --set pods=6 || fail "the scale-out failed"
wait_until_ok "2 shards on 6 nodes" "there is no second shard"
expect_progress
expect_standalone

expect_refused "may still own slots" kubectl scale statefulset quoris --replicas 3
expect_refused "may still own slots" kubectl patch statefulset quoris --patch '{"spec": {"replicas": 3}}'

log "scaling in to three pods"
chart upgrade --set pods=3 --timeout 3m || fail "the scale-in failed"
wait_until_ok "1 shard on 3 nodes" "the second shard was not removed"
expect_progress

log "rolling back to six pods, and to three"
roll_back
wait_until_ok "2 shards on 6 nodes" "the removed pods did not join again"
eventually "the second shard got no slots" is_controller_idle
roll_back
wait_until_ok "1 shard on 3 nodes" "the rollback did not remove the second shard"
expect_progress

log "switching to a standby release and back"
helm install quoris-dr deploy/helm/quoris --set cpu=0.1,memory=256,placement.hosts=ScheduleAnyway,service.drainSeconds=1 \
    --set standby=true,pods=1,replicas=0,auth.existingSecret=quoris >/dev/null 2>"$error_log" ||
    fail "the standby was not installed"
eventually "the standby was not added" cli site add dr quoris-dr-0.quoris-dr-pods.default.svc.cluster.local:6379 --yes --node
for site in dr main; do
    eventually "there was no switch to $site" cli site switch $site --yes --node
    expect_progress
    expect_standalone
done
kubectl wait --for=condition=Ready pod/quoris-dr-0 --timeout 120s >/dev/null || fail "the standby is not ready"
eventually "the controller does not continue" is_controller_idle

if [ -x "$prometheus" ]; then
    # This deployment uses no archiving, client TLS or persistence none.
    deploy/monitoring/check-dashboard.py http://127.0.0.1:9090 quoris quoris_archive quoris_certificate quoris_resumed ||
        fail "some dashboard queries return no data"
else
    log "dashboard not checked, Prometheus is not installed"
fi
cli site remove dr --yes --node >/dev/null || fail "the standby was not removed"
helm uninstall quoris-dr >/dev/null
cli feed drop test --yes --node >/dev/null || fail "the feed was not dropped"

echo stop >&"$to_client"
read -r line <&"$from_client" || fail "the client's final check failed"
log "$line"

log "installing again on the same volumes"
helm uninstall quoris >/dev/null
expect_refused "Install with pods=3,nodes=1" helm install quoris deploy/helm/quoris --set pods=1,replicas=0
chart install --dry-run=server || fail "a reinstallation of the same size was refused"

log "applying a rendered release with TLS"
# The generated Secret outlives the first release.
release=quoris-tls
tls_flags=(--tls --cacert /run/secrets/tls/ca.crt --cert /run/secrets/tls/tls.crt --key /run/secrets/tls/tls.key
    --sni "$release-1.$release-pods.default.svc.cluster.local")
certificate ca
certificate tls -CA "$SANDBOX/ca.crt" -CAkey "$SANDBOX/ca.key" -addext basicConstraints=critical,CA:FALSE \
    -addext "subjectAltName=DNS:*.$release-pods.default.svc.cluster.local"
kubectl create secret generic certificate --from-file="$SANDBOX"/{ca.crt,tls.crt,tls.key} >/dev/null
kubectl apply -f - >/dev/null <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: archive}
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, hostPath: {path: $SANDBOX/archive}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: archive}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
END
install -d -m 755 "$SANDBOX/archive"
apply_tls_release
eventually "a pod started with an unwritable archive" pod_has $release-0 .status.initContainerStatuses "not writable"
chown 10001 "$SANDBOX/archive"
wait_until_ok "2 shards on 6 nodes" "the cluster was not created over TLS"
expect_tls_reply '^OK$' $release-standalone set greeting hello
password=$(kubectl get secret quoris --output 'jsonpath={.data.sentinel-password}' | base64 --decode) \
    expect_tls_reply "^$release-[0-2]\..*64(79|80)$" $release-sentinel -p 26379 sentinel get-master-addr-by-name mymaster
for flags in "" "--tls --insecure"; do
    # shellcheck disable=SC2086
    ! kubectl exec $release-1 -- cluster-cli $flags ping 127.0.0.1:6379 &>/dev/null ||
        fail "a client without a certificate was served"
done

log "rendering again and deleting a pod"
apply_tls_release
kubectl delete pod $release-0 >/dev/null
wait_until_ok "2 shards on 6 nodes" "the pod did not rejoin after a second render"
kubectl create job backup --from cronjob/$release-backup >/dev/null
kubectl wait --for=condition=Ready pod/$release-0 --timeout 120s >/dev/null || fail "the pod is not ready"
[ -z "$(kubectl get events --field-selector reason=FailedPreStopHook,involvedObject.name=$release-0 --output name)" ] ||
    fail "the pod was not drained over TLS"
expect_tls_reply '^hello$' $release -c get greeting
kubectl wait --for=condition=Complete job/backup --timeout 120s >/dev/null ||
    fail "the backup over TLS failed: $(kubectl logs job/backup)"

log "lowering the size of the rendered release"
resize() {
    kubectl patch statefulset $release --dry-run=server --patch "{\"spec\": {\"replicas\": $1}}"
}
kubectl wait --for=jsonpath='{.status.readyReplicas}'=3 statefulset/$release --timeout 120s >/dev/null ||
    fail "not all pods are ready"
resize 6 >/dev/null || fail "a scale-out was refused"
expect_refused "may still own slots" resize 1

# A panic aborts the process, and Kubernetes restarts the container.
! grep -E '"exitCode": 13[2-69]' "$SANDBOX/pod-states" || fail "a container aborted or had a segmentation fault"
log ok
