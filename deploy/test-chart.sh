#!/usr/bin/env bash
# Installs the Helm chart in a Kubernetes of its own. While a client writes, a pod is deleted, another loses its
# volume, and the cluster grows to two shards and shrinks again. Then everything that was acknowledged is there, and
# Prometheus can answer whatever the dashboard for Grafana asks it.
#
#   deploy/test-chart.sh [PROFILE]     a cargo profile for the image, `quick` unless told otherwise
#
# QUORIS_BIN_DIR names a directory with programs that are built already. Exits with 77 where no Kubernetes can run
# (see deploy/kubernetes.sh), which test harnesses read as "skipped".
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "${1:-}" != --in-kubernetes ]; then
    [ -x target/python/bin/python ] || .ci/tools
    deploy/rootfs.sh "${1:-quick}"
    exec deploy/kubernetes.sh "$0" --in-kubernetes
fi

complaints=$APART/complaints

say() {
    echo "chart test: $SECONDS s, $*"
}

fail() {
    echo "chart test: FAILED, $1" >&2
    {
        kubectl get pods --output wide
        kubectl get events --sort-by .lastTimestamp | tail
        kubectl logs deployment/quoris-operator --tail 10
        cat "$complaints"
    } >&2 || true
    exit 1
}

# Pods ask for little, since all share this machine.
chart() {
    helm "$1" quoris deploy/helm/quoris --set cpu=0.1,memory=256 "${@:2}" >/dev/null 2>"$complaints" ||
        fail "helm $*"
}

cli() { # on a pod that stays
    kubectl exec quoris-1 --container node -- cluster-cli "$@" 127.0.0.1:6379
}

wait_until_ok() { # what the cluster has to say of itself, and what it means if it does not
    for _ in $(seq 300); do
        said=$(cli check 2>/dev/null) && grep -q "^ok: $1" <<<"$said" && return
        sleep 0.5
    done
    fail "$2: $(cli check 2>&1)"
}

counted() {
    timeout 2 redis-cli -c -h "$service" -a "$password" --no-auth-warning get py:counter:0 2>/dev/null || true
}

client_goes_on() {
    local before now
    before=$(counted)
    for _ in $(seq 600); do
        now=$(counted)
        [[ $before =~ ^[0-9]+$ ]] || before=$now
        [[ $now =~ ^[0-9]+$ ]] && [ "$now" -gt "$before" ] && return
        sleep 0.1
    done
    fail "the client does not go on"
}

SECONDS=0
deploy/check.sh
chart install
wait_until_ok "1 shard on 3 nodes" "the cluster did not form itself"
say "the cluster serves"

service=quoris.default.svc.cluster.local
password=$(kubectl get secret quoris --output 'jsonpath={.data.password}' | base64 --decode)
metrics_password=$(kubectl get secret quoris --output 'jsonpath={.data.metrics-password}' | base64 --decode)
reply=$(REDISCLI_AUTH=$metrics_password redis-cli -h "$service" --user metrics get key 2>&1) || true
grep -q NOPERM <<<"$reply" || fail "the metrics user is not restricted: $reply"
coproc client {
    target/python/bin/python tests/clients/redis_py.py cluster "$service" 6379 "$password" 2>"$complaints"
}
exec {told}<&"${client[0]}" {tell}>&"${client[1]}"
read -r line <&"$told" && [ "$line" = ready ] || fail "the client did not begin"

prometheus=target/promtool/usr/bin/prometheus
if [ -x "$prometheus" ]; then
    cat >"$APART/prometheus.yaml" <<END
global: {scrape_interval: 2s}
scrape_configs:
  - job_name: quoris
    basic_auth: {username: metrics, password: "$metrics_password"}
    dns_sd_configs: [{names: [quoris-pods.default.svc.cluster.local], type: A, port: 9121, refresh_interval: 2s}]
END
    "$prometheus" --config.file "$APART/prometheus.yaml" --storage.tsdb.path "$APART/prometheus" \
        --web.listen-address 127.0.0.1:9090 >"$APART/prometheus.log" 2>&1 &
fi

say "deleting a pod"
kubectl delete pod quoris-0 >/dev/null
client_goes_on
wait_until_ok "1 shard on 3 nodes" "the pod did not find back"

say "deleting a pod with its volume"
kubectl delete persistentvolumeclaim data-quoris-2 --wait=false >/dev/null
kubectl delete pod quoris-2 >/dev/null
client_goes_on
# The old volume is kept, and the new one is empty.
kubectl wait --for=condition=Ready pod/quoris-2 --timeout 120s >/dev/null || fail "the pod got no other volume"
wait_until_ok "1 shard on 3 nodes" "the empty node was not taken in"

say "growing to six pods"
chart upgrade --set pods=6
wait_until_ok "2 shards on 6 nodes" "there is no second shard"
client_goes_on

say "shrinking to three pods"
chart upgrade --set pods=3 --timeout 3m
wait_until_ok "1 shard on 3 nodes" "the second shard did not go"
client_goes_on

if [ -x "$prometheus" ]; then
    # Nothing is archived, and no client comes by TLS.
    deploy/monitoring/ask.py http://127.0.0.1:9090 quoris quoris_archive quoris_certificate ||
        fail "the dashboard would have gaps"
else
    say "the dashboard is not looked at, there is no Prometheus"
fi

echo enough >&"$tell"
read -r line <&"$told" || fail "the client lost something"
say "ok, $line"
