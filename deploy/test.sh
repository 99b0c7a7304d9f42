#!/usr/bin/env bash
# Brings the compose file's cluster up in containers. While a client writes, a machine is killed, another loses its
# network, each container is made anew, and all are restarted at once. Then everything that was acknowledged is there.
# The files for real machines and for a quick try are brought up after it.
#
#   deploy/test.sh [PROFILE]       a cargo profile for the image, `quick` unless told otherwise
#
# QUORIS_BIN_DIR names a directory with programs that are built already. Exits with 77 where no container engine can
# run (see deploy/engine.sh), which test harnesses read as "skipped".
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "${1:-}" != --in-engine ]; then
    [ -x target/python/bin/python ] || .ci/tools
    deploy/rootfs.sh "${1:-quick}"
    exec deploy/engine.sh "$0" --in-engine
fi

fail() {
    echo "deploy test: FAILED, $1" >&2
    compose ps >&2 || true
    compose logs --no-color --tail 5 >&2 || true
    cat "$complaints" >&2
    exit 1
}

complaints=$(mktemp)
cleanup() {
    compose down --volumes --timeout 20 >/dev/null 2>&1 || true
    for machine in 1 2 3; do on_machine "$machine" down --volumes --timeout 1 >/dev/null 2>&1 || true; done
    docker rm --force quoris-test-plain >/dev/null 2>&1 || true
    rm -f "$complaints"
}
trap cleanup EXIT

compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose --project-name "${project:-quoris-test}" --file "deploy/${file:-compose.yaml}" "$@"
    else
        docker-compose --project-name "${project:-quoris-test}" --file "deploy/${file:-compose.yaml}" "$@"
    fi
}

# Addresses of the loopback stand in for real machines.
on_machine() {
    project=quoris-test-$1 file=compose.machine.yaml QUORIS_ADDRESS=127.0.77.$1 compose "${@:2}"
}

eventually() {
    for _ in $(seq 240); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.25
    done
    fail "$*: $("$@" 2>&1)"
}

cli() {
    deploy/rootfs/system/bin/cluster-cli "$@"
}

refuses() { # the error that a client without a password must get, and options for redis-cli
    local reply
    reply=$(env -u REDISCLI_AUTH redis-cli "${@:2}" ping 2>&1) || true
    grep -q "$1" <<<"$reply" || fail "expected $1 without a password, got: $reply"
}

say() {
    echo "deploy test: $SECONDS s, $*"
}

address() {
    echo "$QUORIS_NET.$((10 + $1))"
}

wait_until_ok() {
    for _ in $(seq 240); do
        cli check "$(address 1):6379" >/dev/null 2>&1 && return
        sleep 0.25
    done
    fail "$1: $(cli check "$(address 1):6379" 2>&1)"
}

# The number of the machine that leads the first shard, and of one that does not.
leader() {
    cli status --json "$(address 1):6379" | python3 -c '
import json, sys
shard = json.load(sys.stdin)["shards"][0]
leader = next(node["address"] for node in shard["nodes"] if node["role"] == "leader")
print(int(leader.split(":")[0].split(".")[3]) - 10)'
}

other() {
    echo $(($1 % 3 + 1))
}

# The client counts for as long as it runs.
counted() {
    # It may be sent to a machine that has just gone.
    timeout 2 redis-cli -c -h "$(address "$1")" get py:counter:0 2>/dev/null || true
}

client_goes_on() { # asked on a machine that is well
    local before now
    before=$(counted "$1")
    for _ in $(seq 600); do
        now=$(counted "$1")
        [[ $before =~ ^[0-9]+$ ]] || before=$now
        [[ $now =~ ^[0-9]+$ ]] && [ "$now" -gt "$before" ] && return
        sleep 0.1
    done
    fail "the client does not go on"
}

export QUORIS_NET=${QUORIS_NET:-172.30.77} QUORIS_PASSWORD=secret REDISCLI_AUTH=secret
compose build --quiet
SECONDS=0
compose up --detach || fail "the containers did not start"
wait_until_ok "the cluster did not form itself"
say "the cluster serves"
cli status "$(address 1):6379"
refuses NOAUTH -h "$(address 1)"

coproc client {
    target/python/bin/python tests/clients/redis_py.py cluster "$(address 1)" 6379 "$QUORIS_PASSWORD" 2>"$complaints"
}
exec {told}<&"${client[0]}" {tell}>&"${client[1]}"
read -r line <&"$told" && [ "$line" = ready ] || fail "the client did not begin"

machine=$(leader)
say "killing machine $machine, which leads a shard"
compose kill "node-$machine"
client_goes_on "$(other "$machine")"
compose up --detach
wait_until_ok "the killed machine did not come back"

machine=$(leader)
say "taking machine $machine off the network, which leads a shard"
container=$(compose ps --quiet "node-$machine")
docker network disconnect quoris-test_quoris "$container"
client_goes_on "$(other "$machine")"
docker network connect --ip "$(address "$machine")" quoris-test_quoris "$container"
wait_until_ok "the machine did not find back"

for machine in 1 2 3; do
    say "making the container of machine $machine anew"
    compose up --detach --no-deps --force-recreate "node-$machine"
    client_goes_on "$(other "$machine")"
    wait_until_ok "the new container did not take over"
done

say "restarting every container"
compose restart
wait_until_ok "the cluster did not come back"
client_goes_on 1
compose run --rm create | grep -q "already form one cluster" || fail "create is not idempotent"

echo enough >&"$tell"
read -r line <&"$told" || fail "the client lost something"
say "ok, $line"
compose down --volumes --timeout 1

for machine in 1 2 3; do
    on_machine "$machine" up --detach
    eventually cli ping "127.0.77.$machine:6379"
done
on_machine 1 exec -T nodes cluster-cli create --yes 127.0.77.{1,2,3}:6379
eventually cli check 127.0.77.2:6379
say "ok, three machines serve"

file=compose.try.yaml
compose up --detach
eventually cli ping 127.0.0.1:6379
eventually curl --fail --silent http://127.0.0.1:7100/readyz
refuses NOAUTH
say "ok, a node to try serves"

docker run --detach --rm --name quoris-test-plain quoris:latest >/dev/null
eventually docker exec quoris-test-plain cluster-cli ping 127.0.0.1:6379
refuses DENIED -h "$(docker inspect --format '{{.NetworkSettings.Networks.bridge.IPAddress}}' quoris-test-plain)"
say "ok, the image is in protected mode"
