#!/usr/bin/env bash
# Tests a rolling upgrade of three nodes from the latest tag to the working tree. A client writes throughout and must
# see no error. Afterwards, all replicas must have the same digest.
#
#   deploy/test-upgrade.sh [OLD [NEW]]     directories with prebuilt binaries to use instead
#
# Without a tag, the working tree is both releases, which tests a rolling restart.
set -euo pipefail
cd "$(dirname "$0")/.."

# Test builds check more assertions than release builds.
build() { # SOURCE_DIR TARGET_DIR
    cargo test --manifest-path "$1/Cargo.toml" --target-dir "$2" --workspace --locked --no-run --quiet
}

old=${1:-} new=${2:-}
if [ -z "$old" ] && tag=$(git describe --tags --abbrev=0 2>/dev/null); then
    [ -d target/upgrade/tree ] || git worktree add --detach target/upgrade/tree "$tag"
    git -C target/upgrade/tree checkout --quiet --detach "$tag"
    build target/upgrade/tree target/upgrade
    old=$PWD/target/upgrade/debug
fi
if [ -z "$new" ]; then
    build . target
    new=$PWD/target/debug
fi
if [ -z "$old" ]; then
    echo "upgrade test: there is no tag, so both releases are the working tree"
    old=$new
fi
[ -x target/python/bin/python ] || .ci/tools

dir=$(mktemp -d)
declare -A nodes
client=
cleanup() {
    kill ${client:+"$client"} "${nodes[@]}" 2>/dev/null || true
    wait
    rm -rf "$dir"
}
trap cleanup EXIT

fail() {
    echo "upgrade test: FAILED, $1" >&2
    tail -n 5 "$dir"/*.log >&2
    exit 1
}

wait_until() {
    for _ in $(seq 600); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.1
    done
    fail "timed out waiting for: $*"
}

start() { # BIN_DIR PORT
    mkdir -p "$dir/$2"
    "$1/quoris-node" --port "$2" --cluster-port $(($2 + 10000)) --bind 127.0.0.1 --dir "$dir/$2" >>"$dir/$2.log" 2>&1 &
    nodes[$2]=$!
    wait_until redis-cli -e -p "$2" ping
}

ports=$(target/python/bin/python - <<'PYTHON'
import socket
free = []
while len(free) < 3:
    with socket.socket() as client_socket, socket.socket() as bus_socket:
        client_socket.bind(("127.0.0.1", 0))
        port = client_socket.getsockname()[1]
        if port < 50000 and port not in free:
            bus_socket.bind(("127.0.0.1", port + 10000))
            free.append(port)
print(*free)
PYTHON
)
# shellcheck disable=SC2086 # split into three ports
set -- $ports
for port; do start "$old" "$port"; done
"$old/cluster-cli" create --yes --replicas 2 "127.0.0.1:$1" "127.0.0.1:$2" "127.0.0.1:$3" >/dev/null
wait_until "$old/cluster-cli" check "127.0.0.1:$1"

target/python/bin/python - "$@" >"$dir/client.log" 2>&1 <<'PYTHON' &
import signal, sys
from redis.cluster import ClusterNode, RedisCluster

stop = []
signal.signal(signal.SIGTERM, lambda *_: stop.append(True))
client = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]])
rounds = 0
while not stop:
    rounds += 1
    assert client.incr("counter") == rounds
    client.sadd("set", rounds, -rounds)
    client.spop("set")
    client.xadd("stream", {"round": rounds}, maxlen=100)
print(rounds, "rounds without an error")
PYTHON
client=$!

for port; do
    before=$(redis-cli -c -p "$port" get counter)
    kill "${nodes[$port]}"
    wait "${nodes[$port]}" || true
    start "$new" "$port"
    # The new cluster-cli may need commands that the remaining old nodes lack.
    wait_until "$old/cluster-cli" check "127.0.0.1:$port"
    counter_increased() { [ "$(redis-cli -c -p "$port" get counter)" -gt "${before:-0}" ]; }
    wait_until counter_increased
    echo "upgrade test: $SECONDS s, one more node runs the new release"
done
wait_until "$new/cluster-cli" check "127.0.0.1:$1"

kill "$client"
wait "$client" || fail "$(cat "$dir/client.log")"
client=
# A new leader may ignore the first CLUSTER VERIFY, and each one restarts the comparison, so retry every 3 s.
last_verify=-3
replicas_match() {
    if redis-cli -p "$1" cluster info | grep -q cluster_replicas_matching:3; then return; fi
    if [ "$SECONDS" -ge $((last_verify + 3)) ]; then
        last_verify=$SECONDS
        # Only the leader accepts it.
        for port; do redis-cli -p "$port" cluster verify; done
    fi
    return 1
}
wait_until replicas_match "$@"
echo "upgrade test: $SECONDS s, ok, $(cat "$dir/client.log"), and all replicas are equal"
