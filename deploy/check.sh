#!/usr/bin/env bash
# Checks the alert rules, the systemd units and the Helm chart, and that deploy/kubernetes.yaml matches the rendered chart.
#
#   deploy/check.sh             runs the checks; a missing tool is reported as skipped, and fails in CI
#   deploy/check.sh --write     regenerates deploy/kubernetes.yaml
#   deploy/check.sh --server    only validates the manifests, with a dry run on the API server that kubectl uses
#
# Downloads promtool (as root on Debian) and helm (with micromamba) if needed.
set -euo pipefail
cd "$(dirname "$0")/.."

chart=deploy/helm/quoris
release=quoris
manifest_file=deploy/kubernetes.yaml
required_values=auth.existingSecret=quoris,provisioned.pods=3,provisioned.nodes=1

manifests() {
    cat <<'END'
# Three pods that form a cluster of one shard, for `kubectl apply` without Helm.
#
#   kubectl create secret generic quoris --from-file=password=<(openssl rand -hex 24) \
#       --from-file=cluster-secret=<(openssl rand -hex 32)
#   kubectl apply -f deploy/kubernetes.yaml
#
# Generated from deploy/helm/quoris by deploy/check.sh --write. For a namespace other than `default`, replace
# that word everywhere. The pods need three hosts. Before scaling in, run `cluster-cli remove-shard`.
END
    render
}

# Suppresses helm's warnings about the symbolic links to deploy/monitoring.
render() {
    helm template "$release" "$chart" --namespace default --set "$required_values" "$@" \
        2> >(grep -v 'symbolic link' >&2)
}

expect_rejected() {
    local expected=$1
    shift
    if output=$(render "$@" 2>&1) || ! grep -q "$expected" <<<"$output"; then
        echo "deploy: the chart does not reject $* with \"$expected\": $output" >&2
        exit 1
    fi
}

expect_rendered() { # VALUES PATTERN...
    local output pattern
    output=$(render --set "$1")
    for pattern in "${@:2}"; do
        if ! grep -q -e "$pattern" <<<"$output"; then
            echo "deploy: with $1, the chart does not render \"$pattern\"" >&2
            exit 1
        fi
    done
}

s3_backup=backup.enabled=true,backup.url=s3://bucket/prefix,backup.existingSecret=s3,archive.existingClaim=archive
volume_backup=backup.enabled=true,backup.existingClaim=backups
custom=$volume_backup,annotations.owner=shop,podAnnotations.team=cache,podSecurityContext.runAsUser=2000
custom+=,podSecurityContext.runAsGroup=null,containerSecurityContext.privileged=false
custom+=',extraVolumes[0].name=acl,extraVolumes[0].secret.secretName=users'
custom+=',extraVolumeMounts[0].name=acl,extraVolumeMounts[0].mountPath=/acl'
term='placement.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0]'
custom+=,$term.topologyKey=rack,$term.labelSelector.matchLabels.app=batch
tls=tls.existingSecret=certificate,sentinel.enabled=true,nodes=2,provisioned.nodes=2

if [ "${1:-}" = --server ]; then
    for values in "" "nodes=4,provisioned.nodes=4,replicas=0,pods=1" "$s3_backup" "$custom,$tls,rbac.create=false" \
        "pods=10,provisioned.pods=10,replicas=4,storage.className=fast,service.type=LoadBalancer"; do
        render --set "$values" | kubectl apply --dry-run=server --validate=strict -f - >/dev/null
    done
    echo "deploy: the API server accepts the manifests"
    exit
fi

promtool=$(command -v promtool || echo target/promtool/usr/bin/promtool)
if [ ! -x "$promtool" ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    mkdir -p target/promtool
    # Extract the package instead of installing it, which would start a Prometheus server.
    (cd target/promtool && apt-get download -qq prometheus && dpkg -x prometheus_*.deb . && rm prometheus_*.deb)
fi
if [ -x "$promtool" ]; then
    "$promtool" check rules deploy/monitoring/alerts.yaml
    "$promtool" test rules deploy/monitoring/alerts.test.yaml
else
    .ci/skip "alert rules" "promtool is not installed"
fi

if command -v systemd-analyze >/dev/null; then
    units=$(mktemp -d)
    trap 'rm -rf "$units"' EXIT
    # systemd-analyze requires the programs to exist, and only warns about unknown keys.
    for unit in deploy/*.service deploy/*.timer; do
        sed 's|/usr/local/bin/[a-z-]*|/bin/true|' "$unit" >"$units/${unit#deploy/}"
    done
    if ! output=$(systemd-analyze verify "$units"/* 2>&1) || grep -q quoris <<<"$output"; then
        echo "deploy: invalid systemd units: $output" >&2
        exit 1
    fi
else
    .ci/skip "systemd units" "systemd-analyze is not installed"
fi

if ! command -v helm >/dev/null && [ ! -x target/helm/bin/helm ] && command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --no-rc --prefix target/helm \
        --override-channels --channel conda-forge kubernetes-helm=4.1.1
fi
PATH="$PATH:$PWD/target/helm/bin"
if ! command -v helm >/dev/null; then
    .ci/skip "Helm chart" "helm is not installed"
    exit
fi
if [ "${1:-}" = --write ]; then
    manifests >"$manifest_file"
fi
helm lint --strict --quiet "$chart" --set "$required_values" 2>/dev/null
expect_rejected "auth.existingSecret is required" --set auth.existingSecret=
expect_rejected "multiple of replicas + 1" --set pods=4,provisioned.pods=4
required_values=auth.existingSecret=quoris expect_rejected "provisioned.nodes are required"
expect_rejected "must be at least pods" --set pods=6
expect_rejected "must equal nodes" --set nodes=1,provisioned.nodes=2
expect_rendered pods=3,provisioned.pods=6 '^  replicas: 6$'
expect_rendered pods=3 '^kind: ValidatingAdmissionPolicy$' 'policyName: quoris.default' 'cluster-require-join yes' \
    'minDomains: 3' 'nodeTaintsPolicy: Honor'
expect_rejected "at '/replicas'" --set replicas=3
expect_rejected "'podz' not allowed" --set podz=3
expect_rejected "exactly one of backup.url and backup.existingClaim" --set backup.enabled=true
expect_rejected "at '/backup/url'" --set backup.url=/backups
expect_rejected "at '/backup/keep'" --set backup.keep=0
expect_rejected "persistence none" --set 'config=persistence none,archive.existingClaim=archive'
expect_rejected "at '/podAnnotations/port'" --set podAnnotations.port=1
expect_rejected checksum/config --set podAnnotations.checksum/config=a
expect_rejected "at '/service/annotations/port'" --set service.annotations.port=1
expect_rejected "at '/placement/nodeSelector/ssd'" --set placement.nodeSelector.ssd=true
expect_rejected "provisioned.nodes are required" --set provisioned=null
release=a.b expect_rejected "the release name must"
release=no expect_rendered auth.existingSecret=007 'instance: "no"' 'secretName: "007"'
expect_rendered enabled=true,config=null '^kind: StatefulSet'
expect_rejected "data is already in use" --set 'extraVolumes[0].name=data'
expect_rejected "no volume named acl" --set 'extraVolumeMounts[0].name=acl,extraVolumeMounts[0].mountPath=/acl'
expect_rejected "standby cannot be combined" --set 'config=persistence none,standby=true'
expect_rendered 'standby=true,networkPolicy.sites[0].ipBlock.cidr=10.2.0.0/16' '- --standby' 'cidr: 10.2.0.0/16'
expect_rejected "requires tls.existingSecret" --set tls.authClients=true
expect_rejected "config cannot set tls-port" --set 'config=tls-port 6380'
expect_rejected "config cannot set aclfile" --set 'config=aclfile /acl/users,monitoring.enabled=true'
expect_rendered 'config=aclfile /acl/users' 'aclfile /acl/users'
expect_rendered 'nodes=1,memory=128' 'memory: 320Mi'
expect_rendered 'nodes=1,memory=128,config=persistence none' 'memory: 576Mi'
expect_rendered "$s3_backup" '^kind: CronJob' '- "s3://bucket/prefix"' '- --archive=/archive' '- --archive-dir' \
    'quoris-shrink, quoris-backup]'
expect_rendered "$volume_backup" '- "/repository"' 'claimName: "backups"'
expect_rendered "$custom" 'owner: shop' 'team: cache' 'runAsUser: 2000' 'privileged: false' 'secretName: users' \
    'mountPath: /acl' 'topologyKey: rack'
expect_rendered "$tls" ' port 0' 'sentinel-tls-port 26379' 'tls-auth-clients no' '- --tls' 'port: 6480' 'port: 26380'
expect_rendered "$tls,monitoring.enabled=true" 'admin-tls yes' 'scheme: HTTPS' 'scheme: https'
all=$custom,$tls,monitoring.enabled=true
first=$(render --set "$all")
if [ "$first" != "$(render --set "$all")" ]; then
    echo "deploy: two renders of the chart differ" >&2
    exit 1
fi
# Secure defaults: a NetworkPolicy, no password in arguments, no admin password for Prometheus.
monitored=$(render --set monitoring.enabled=true)
monitor=$(render --set monitoring.enabled=true --show-only templates/monitoring.yaml)
clients=$(render --show-only templates/services.yaml | sed -n '/component: clients/,$p')
if ! grep -q '^kind: NetworkPolicy' <<<"$monitored" || grep -q -- --requirepass <<<"$monitored" ||
    grep -q 'key: password' <<<"$monitor" || grep -q admin <<<"$clients"; then
    echo "deploy: the chart's defaults are not secure" >&2
    exit 1
fi
# Ignore blank lines, which differ between helm versions.
if ! diff -uB "$manifest_file" <(manifests); then
    echo "deploy: $manifest_file is out of date: run deploy/check.sh --write" >&2
    exit 1
fi
echo "deploy: chart checks passed"
