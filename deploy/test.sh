#!/usr/bin/env bash
# Tests the Compose files. While a client writes to the cluster of compose.yaml, the test kills a container,
# partitions one, deletes a volume, recreates containers and restarts all at once. It then checks that no acknowledged
# write was lost. Finally it starts the other Compose files, and the image as a replacement for that of Redis.
#
#   deploy/test.sh [PROFILE]       cargo profile for the image (default: quick)
#
# Set QUORIS_BIN_DIR to use prebuilt binaries. Exits with 77 ("skipped") if Docker cannot run here
# (see deploy/engine.sh).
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
    cat "$error_log" >&2
    exit 1
}

error_log=$(mktemp)
exits=$(mktemp)
docker events --filter event=die --filter image=quoris:latest >"$exits" &
events_pid=$!
cleanup() {
    kill "$events_pid" || true
    compose down --volumes --timeout 20 >/dev/null 2>&1 || true
    for machine in 1 2 3 4; do on_machine "$machine" down --volumes --timeout 1 >/dev/null 2>&1 || true; done
    docker rm --force --volumes quoris-test-plain >/dev/null 2>&1 || true
    docker volume rm quoris-test-redis >/dev/null 2>&1 || true
    rm -f "$error_log" "$exits"
}
trap cleanup EXIT

compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose --project-name "${project:-quoris-test}" --file "deploy/${file:-compose.yaml}" "$@"
    else
        docker-compose --project-name "${project:-quoris-test}" --file "deploy/${file:-compose.yaml}" "$@"
    fi
}

# Loopback addresses stand in for separate hosts.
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

expect_rejected() { # the error that a client without a password must get, and options for redis-cli
    local reply
    reply=$(env -u REDISCLI_AUTH redis-cli "${@:2}" ping 2>&1) || true
    grep -q "$1" <<<"$reply" || fail "expected $1 without a password, got: $reply"
}

log() {
    echo "deploy test: $SECONDS s, $*"
}

address() {
    echo "$QUORIS_NET.$((10 + $1))"
}

wait_until_ok() {
    for _ in $(seq 240); do
        output=$(cli check "$(address 1):6379" 2>/dev/null) && grep -q '^ok: 3 shards on 9 nodes' <<<"$output" && return
        sleep 0.25
    done
    fail "$1: $(cli check "$(address 1):6379" 2>&1)"
}

# Prints the number of the machine that leads the first shard.
leader() {
    cli status --json "$(address 1):6379" | python3 -c '
import json, sys
shard = json.load(sys.stdin)["shards"][0]
leader = next(node["address"] for node in shard["nodes"] if node["role"] == "leader")
print(int(leader.split(":")[0].split(".")[3]) - 10)'
}

other_machine() {
    echo $(($1 % 3 + 1))
}

# Prints a counter that the client keeps incrementing.
read_counter() {
    # The request may be redirected to a machine that has just failed.
    timeout 2 redis-cli -c -h "$(address "$1")" get py:counter:0 2>/dev/null || true
}

expect_progress() { # HEALTHY_MACHINE
    local before now
    before=$(read_counter "$1")
    for _ in $(seq 600); do
        now=$(read_counter "$1")
        [[ $before =~ ^[0-9]+$ ]] || before=$now
        [[ $now =~ ^[0-9]+$ ]] && [ "$now" -gt "$before" ] && return
        sleep 0.1
    done
    fail "the client makes no progress"
}

# Increments counters on all shards through HAProxy.
expect_haproxy() { # HOST PORT
    local key
    for key in a b c; do
        eventually sh -c "timeout 5 redis-cli -h $1 -p $2 incr $key | grep -x '[0-9]*[0-9]'"
    done
}

is_healthy() { # CONTAINER
    [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ]
}

# Starts the image in the container quoris-test-plain, sets `plain` to its address, and waits until it is healthy.
run_plain() { # arguments of docker run
    docker rm --force --volumes quoris-test-plain &>/dev/null || true
    docker run --detach --name quoris-test-plain --health-interval 200ms "$@" >/dev/null
    eventually is_healthy quoris-test-plain
    plain=$(docker inspect --format '{{.NetworkSettings.Networks.bridge.IPAddress}}' quoris-test-plain)
}

expect_data_after_down() { # options for redis-cli
    eventually sh -c "redis-cli $* set kept yes | grep -x OK"
    compose down --timeout 1
    compose up --detach
    eventually sh -c "redis-cli $* get kept | grep -x yes"
}

# The test has no access to a registry, so the image holds this machine's HAProxy.
haproxy=$(command -v haproxy) || fail "haproxy is not installed"
export HAPROXY_IMAGE=quoris-test-haproxy
ldd "$haproxy" | grep -o '/[^ ]*' | tar --create --dereference "$haproxy" --files-from - 2>/dev/null |
    docker import --change "ENV PATH=$(dirname "$haproxy")" - "$HAPROXY_IMAGE" >/dev/null

export QUORIS_HOST_1=127.0.77.1 QUORIS_HOST_2=127.0.77.2 QUORIS_HOST_3=127.0.77.3
export QUORIS_NET=${QUORIS_NET:-172.30.77} QUORIS_PASSWORD=secret REDISCLI_AUTH=secret
# With the image present, Compose does not build it from source.
docker build --quiet --tag quoris:latest deploy/rootfs
SECONDS=0
compose up --detach || fail "the containers did not start"
wait_until_ok "the cluster was not created"
log "the cluster is up"
cli status "$(address 1):6379"
expect_rejected NOAUTH -h "$(address 1)"

coproc client {
    target/python/bin/python tests/clients/redis_py.py cluster "$(address 1)" 6379 "$QUORIS_PASSWORD" 2>"$error_log"
}
exec {from_client}<&"${client[0]}" {to_client}>&"${client[1]}"
read -r line <&"$from_client" && [ "$line" = ready ] || fail "the client did not start"

machine=$(leader)
log "killing machine $machine, which leads a shard"
compose kill "node-$machine"
expect_progress "$(other_machine "$machine")"
expect_haproxy 127.0.0.1 6579
compose up --detach
wait_until_ok "the killed machine did not recover"

machine=$(leader)
log "partitioning machine $machine, which leads a shard"
container=$(compose ps --quiet "node-$machine")
docker network disconnect quoris-test_quoris "$container"
expect_progress "$(other_machine "$machine")"
docker network connect --ip "$(address "$machine")" quoris-test_quoris "$container"
wait_until_ok "the machine did not rejoin"

log "deleting the volume of machine 3"
compose stop --timeout 1 operator node-3
compose rm --force node-3
docker volume rm quoris-test_data-3
compose up --detach --no-deps node-3
eventually cli ping "$(address 3):6379"
container=$(compose ps --quiet node-3)
! docker exec "$container" sh -c "$(docker inspect --format '{{index .Config.Healthcheck.Test 1}}' "$container")" ||
    fail "a node outside the cluster is healthy"
compose up --detach
wait_until_ok "the empty nodes did not join"
eventually is_healthy "$container"

for machine in 1 2; do
    log "recreating the container of machine $machine"
    compose up --detach --no-deps --force-recreate "node-$machine"
    expect_progress "$(other_machine "$machine")"
    wait_until_ok "the new container did not rejoin"
done

log "restarting every container"
compose restart
wait_until_ok "the cluster did not recover"
expect_progress 1

echo stop >&"$to_client"
read -r line <&"$from_client" || fail "the client's final check failed"
log "ok, $line"
compose down --volumes --timeout 1

for machine in 1 2 3 4; do
    on_machine "$machine" up --detach
    eventually cli ping "127.0.77.$machine:6379"
done
on_machine 1 exec -T nodes cluster-cli create --yes 127.0.77.{1,2,3}:6379
eventually cli check 127.0.77.2:6379
expect_haproxy 127.0.77.3 6579
on_machine 4 exec -T nodes cluster-cli site add dr 127.0.77.4:6379 --yes --node 127.0.77.1:6379
eventually is_healthy "$(on_machine 4 ps --quiet nodes)"
eventually cli site switch dr --yes --node 127.0.77.4:6379
expect_haproxy 127.0.77.3 6579
log "ok, compose.machine.yaml works, also for a standby site"

file=compose.standalone.yaml
compose up --detach
eventually cli ping 127.0.0.1:6379
eventually curl --fail --silent http://127.0.0.1:7100/readyz
expect_rejected NOAUTH
expect_data_after_down -p 6479
log "ok, compose.standalone.yaml works"
compose down --volumes --timeout 1

file=../compose.yaml
compose up --detach
eventually env -u QUORIS_PASSWORD deploy/rootfs/system/bin/cluster-cli check redis://127.0.0.1:7608/1
eventually curl --fail --silent http://127.0.0.1:7508/metrics
! compose logs --no-color | grep "exited.*(signal" || fail "a node of the demo crashed"
(unset REDISCLI_AUTH && expect_data_after_down -p 7608)
log "ok, the demo is reachable through its published ports"
compose down --volumes --timeout 1

run_plain quoris:latest
expect_rejected 'DENIED.*QUORIS_CONF_REQUIREPASS' -h "$plain"
[[ $(docker logs quoris-test-plain 2>&1) =~ protected\ mode.*QUORIS_CONF_REQUIREPASS ]] ||
    fail "the log does not say how to set a password"
log "ok, the image is in protected mode"

run_plain quoris:latest sh -c 'redis-server --port 6380 --appendonly yes --requirepass secret'
docker exec quoris-test-plain sh -c 'redis-cli -p 6380 -a secret --no-auth-warning ping | grep PONG'
[ "$(redis-cli -h "$plain" -p 6479 set greeting hello)" = OK ] || fail "an argument has closed the standalone port"

# A volume as the Redis image leaves it.
docker run --rm --user 0 --volume quoris-test-redis:/data quoris:latest sh -c 'echo "port 6381" >redis.conf'
chown -R 999:999 "$(docker volume inspect --format '{{.Mountpoint}}' quoris-test-redis)"
output=$(docker run --rm --volume quoris-test-redis:/data quoris:latest 2>&1) || true
grep -qF 'user: "999"' <<<"$output" || fail "the owner of the volume is not named: $output"
run_plain --user 999 --volume quoris-test-redis:/data quoris:latest redis-server /data/redis.conf
docker exec quoris-test-plain redis-cli -p 6479 ping
log "ok, the image replaces that of Redis"

# A panic aborts the process, and Docker restarts the container.
! grep -E 'exitCode=13[2-69]' "$exits" || fail "a container aborted or had a segmentation fault"
