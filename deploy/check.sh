#!/usr/bin/env bash
# Checks the alert rules and the Helm chart, and that deploy/kubernetes.yaml is what the chart gives.
#
#   deploy/check.sh             says what is skipped for want of promtool or helm
#   deploy/check.sh --write     brings deploy/kubernetes.yaml up to date
#
# As root on Debian it fetches promtool, and by micromamba helm. Where kubectl has an API server to ask, as in
# deploy/test-chart.sh, that looks at the manifests too.
set -euo pipefail
cd "$(dirname "$0")/.."

chart=deploy/helm/quoris
plain=deploy/kubernetes.yaml

manifests() {
    cat <<'END'
# Three pods that form a cluster of one shard, for `kubectl apply` without Helm.
#
#   kubectl create secret generic quoris --from-file=password=<(openssl rand -hex 24) \
#       --from-file=cluster-secret=<(openssl rand -hex 32)
#   kubectl apply -f deploy/kubernetes.yaml
#
# Made from the chart in deploy/helm/quoris by deploy/check.sh --write. For another namespace than `default`,
# change that word in the names of the nodes. To take nodes away, run `cluster-cli remove-shard` first.
END
    render --set auth.existingSecret=quoris
}

# Links to the files of deploy/monitoring are no news.
render() {
    helm template quoris "$chart" --namespace default "$@" 2> >(grep -v 'symbolic link' >&2)
}

refuses() {
    local words=$1
    shift
    if said=$(helm template quoris "$chart" "$@" 2>&1) || ! grep -q "$words" <<<"$said"; then
        echo "deploy: the chart does not refuse $* with \"$words\": $said" >&2
        exit 1
    fi
}

promtool=$(command -v promtool || echo target/promtool/usr/bin/promtool)
if [ ! -x "$promtool" ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    mkdir -p target/promtool
    # The package would start a server.
    (cd target/promtool && apt-get download -qq prometheus && dpkg -x prometheus_*.deb . && rm prometheus_*.deb) || true
fi
if [ -x "$promtool" ]; then
    "$promtool" check rules deploy/monitoring/alerts.yaml
    "$promtool" test rules deploy/monitoring/alerts.test.yaml
else
    echo "deploy: the alert rules are not checked, there is no promtool"
fi

if ! command -v helm >/dev/null && [ ! -x target/helm/bin/helm ] && command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --no-rc --prefix target/helm \
        --override-channels --channel conda-forge kubernetes-helm=4.1.1 || true
fi
PATH="$PATH:$PWD/target/helm/bin"
if ! command -v helm >/dev/null; then
    echo "deploy: the chart is not checked, there is no helm"
    exit
fi
if [ "${1:-}" = --write ]; then
    manifests >"$plain"
fi
helm lint --strict --quiet "$chart" 2>/dev/null
refuses "multiple of copies" --set pods=4
refuses "at '/copies'" --set copies=2
refuses "'podz' not allowed" --set podz=3
# Secure defaults: a NetworkPolicy, no password in arguments, no admin password for Prometheus.
monitored=$(render --set monitoring.enabled=true)
monitor=$(render --set monitoring.enabled=true --show-only templates/monitoring.yaml)
clients=$(render --show-only templates/services.yaml | sed -n '/component: clients/,$p')
if ! grep -q '^kind: NetworkPolicy' <<<"$monitored" || grep -q -- --requirepass <<<"$monitored" ||
    grep -q 'key: password' <<<"$monitor" || grep -q admin <<<"$clients"; then
    echo "deploy: the chart's defaults are not secure" >&2
    exit 1
fi
# Releases of helm differ in empty lines.
if ! diff -uB "$plain" <(manifests); then
    echo "deploy: $plain is not what the chart gives: run deploy/check.sh --write" >&2
    exit 1
fi
if command -v kubectl >/dev/null && kubectl --request-timeout 5s get namespaces >/dev/null 2>&1; then
    for values in "" "nodes=4,copies=1,pods=1" "pods=10,copies=5,storage.className=fast,service.type=LoadBalancer"; do
        render --set "$values" | kubectl apply --dry-run=server --validate=strict -f - >/dev/null
    done
    echo "deploy: an API server takes the manifests"
fi
echo "deploy: the chart is in order"
