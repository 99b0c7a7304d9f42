#!/usr/bin/env bash
# Runs a command with a Docker daemon available and returns its exit status.
#
#   deploy/engine.sh docker-compose -f deploy/compose.yaml up --build
#
# Uses the running daemon if there is one. Otherwise, as root, starts a temporary one in deploy/sandbox.sh
# (Debian: apt-get install docker.io docker-compose).
#
# Exits with 77 ("skipped") if no daemon can run.
set -euo pipefail

skip() {
    echo "container engine unavailable: $1" >&2
    exit 77
}

# Like skip, but a failure in CI, which installs the prerequisites.
missing() {
    "$(dirname "$0")/../.ci/skip" Docker "$1" >&2
    exit 77
}

if [ -z "${SANDBOX:-}" ]; then
    command -v docker >/dev/null || missing "docker is not installed"
    if docker info >/dev/null 2>&1; then
        exec "$@"
    fi
    command -v dockerd >/dev/null || missing "no daemon is running and dockerd is not installed"
    [ "$(id -u)" = 0 ] || missing "no daemon is running and starting one requires root"
    exec "$(dirname "$0")/sandbox.sh" "$0" "$@"
fi

# dockerd also writes to /etc/docker.
mount -t tmpfs tmpfs /etc/docker
export DOCKER_HOST="unix://$SANDBOX/socket"
dockerd --host "$DOCKER_HOST" --data-root "$SANDBOX/data" --exec-root "$SANDBOX/exec" --pidfile "$SANDBOX/pid" \
    --cgroup-parent "$SANDBOX_CGROUP" >"$SANDBOX/log" 2>&1 &
for _ in $(seq 240); do
    docker info >/dev/null 2>&1 && break
    kill -0 $! 2>/dev/null || skip "dockerd failed to start: $(tail -n 1 "$SANDBOX/log")"
    sleep 0.25
done
docker info >/dev/null 2>&1 || skip "dockerd is not responding: $(tail -n 1 "$SANDBOX/log")"
"$@"
