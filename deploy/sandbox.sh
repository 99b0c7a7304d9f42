#!/usr/bin/env bash
# Runs a command as root in new network, mount and PID namespaces. Its processes, networks, firewall rules, mounts
# and cgroups are removed when it exits, and the host's are untouched. It starts with only a loopback interface.
#
#   deploy/sandbox.sh COMMAND [ARGUMENT…]
#
# SANDBOX is set to an empty directory, and SANDBOX_CGROUP to a cgroup name for the processes that the command starts.
set -euo pipefail

if [ "${1:-}" = --inside ]; then
    shift
    mount -t tmpfs tmpfs /run
    ip link set lo up
    # No exec: this shell is PID 1 and has to reap orphaned processes.
    "$@"
    exit
fi

SANDBOX=$(mktemp -d)
SANDBOX_CGROUP=/quoris-$$
export SANDBOX SANDBOX_CGROUP
sandbox_pid=
cleanup() {
    # unshare ignores other signals. --kill-child then kills its descendants.
    kill -KILL "$sandbox_pid" 2>/dev/null || true
    # Only the cgroups outlive the namespaces. Retry until their processes have exited.
    for _ in $(seq 50); do
        find /sys/fs/cgroup -depth -type d -path "*$SANDBOX_CGROUP*" -exec rmdir {} + 2>/dev/null && break
        sleep 0.1
    done
    rm -rf "$SANDBOX"
}
trap cleanup EXIT
trap 'exit 143' TERM INT
unshare --net --mount --pid --fork --kill-child --mount-proc "$0" --inside "$@" <&0 &
sandbox_pid=$!
wait "$sandbox_pid"
