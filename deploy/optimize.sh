#!/usr/bin/env bash
# Builds quoris-node and cluster-cli with profile-guided optimization, in target/pgo/bin.
#
# An instrumented build first serves a sample workload on local clusters, whose ports start at 7900.
set -euo pipefail
cd "$(dirname "$0")/.."
.ci/tools servers profdata
PATH=$PWD/target/tools/bin:$PATH

readonly out=$PWD/target/pgo
readonly cluster_port=7900 standalone_port=8100
target=$(rustc --print host-tuple)
readonly programs=$out/$target/release

# jemalloc aborts if the kernel's pages are larger than it was built for. aarch64 kernels use up to 64 KiB.
if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi

# With --target, the flags do not apply to build scripts and macros.
build() { # FLAGS_AS_TOML
    cargo build --release --locked -p quoris-server -p quoris-cluster-cli \
        --target "$target" --target-dir "$out" --config "build.rustflags=$1"
}

# redis-benchmark fails on the first error reply.
send_requests() { # PORT
    local benchmark=(redis-benchmark -q -p "$1" -r 100000) key='{k}:__rand_int__' depth
    "${benchmark[@]}" -c 1 -n 5000 -t set,get
    for depth in 1 16; do
        local load=("${benchmark[@]}" -P "$depth" -n $((depth == 1 ? 20000 : 100000)))
        "${load[@]}" -t set,get,incr,lpush,rpop,sadd,hset,spop,zadd,zpopmin
        "${load[@]}" mset "$key" 1 "$key" 2 "$key" 3
        "${load[@]}" mget "$key" "$key" "$key"
        "${load[@]}" eval 'return redis.call("incr", KEYS[1])' 1 counter:__rand_int__
    done
}

train() { # SHARDS REPLICAS PORT...
    local log=$out/demo.log port
    "$programs/cluster-cli" demo --shards "$1" --replicas "$2" --port $cluster_port --dir "$out/data" >"$log" &
    local demo=$!
    # shellcheck disable=SC2064 # The variable is local.
    trap "kill $demo" EXIT
    until grep -q Ctrl-C "$log"; do
        kill -0 $demo
        sleep 0.2
    done
    for port in "${@:3}"; do send_requests "$port" >/dev/null; done
    # A process writes its counts when it exits normally.
    kill $demo
    wait $demo
    trap - EXIT
    rm -r "$out/data"
}

build '["-Cprofile-generate"]'
rm -rf "${out:?}"/{bin,counts,data}
export LLVM_PROFILE_FILE=$out/counts/%p.profraw
train 1 0 $cluster_port $standalone_port
train 1 2 $standalone_port $((standalone_port + 1))
train 3 0 $standalone_port
unset LLVM_PROFILE_FILE

# The workload is not complete, so code that it does not run must not be optimized for size:
# --sparse omits such functions from the profile, and -pgso=false covers such branches.
llvm-profdata merge --sparse --output "$out/merged.profdata" "$out/counts"
build "['-Cprofile-use=$out/merged.profdata', '-Cllvm-args=-pgso=false']"
install -D -t "$out/bin" "$programs"/{quoris-node,cluster-cli}
