//! A node at its memory limit evicts keys and keeps accepting writes.

use quoris_tests::client::{RespConnection, info, query_text, text};
use quoris_tests::node::Node;

use super::memory_limits::{
    MB, PHYSICAL_KILOBYTES, assert_peak_is_within_limit, cache_arguments, data_bytes, oom_count,
    pipeline, set_physical_memory, start_on_small_machine, start_on_small_machine_with_preload,
};

#[test]
fn a_cache_evicts_at_the_advised_maxmemory_and_warns_above_it() {
    const WARNING: &str = "maxmemory is close to the process limit";
    let node = start_on_small_machine(&cache_arguments("92mb", "allkeys-lru", &[]));
    for batch in 0..200 {
        let set = |key| format!("SETRANGE {batch}:{key} 1000 x");
        assert_eq!(oom_count(&pipeline(&node, (0..1000).map(set))), 0);
    }
    assert!(!node.log().contains(WARNING));
    assert_eq!(query_text(node.address(), "CONFIG SET maxmemory 160mb"), "OK");
    node.wait_for_log(WARNING);
}

#[test]
fn a_cache_keeps_accepting_writes_when_fragmentation_fills_the_process() {
    for maxmemory in ["92mb", "1gb"] {
        let arguments = cache_arguments(maxmemory, "allkeys-random", &["--appendfsync", "no"]);
        let node = start_on_small_machine(&arguments);
        // The few remaining values of each size keep its pages from being reused for the next.
        // `SETRANGE` allocates twice the length, so each size takes at least 120 MB.
        for bytes in [200, 700, 2000] {
            for batch in 0..60 {
                let set = |key| format!("SETRANGE {bytes}:{batch}:{key} {bytes} x");
                let replies = pipeline(&node, (0..1_000_000 / bytes).map(set));
                assert_eq!(oom_count(&replies), 0, "{maxmemory}: batch {batch} of size {bytes}");
            }
        }
        assert_peak_is_within_limit(&node);
        let used: u64 = info(node.address(), "used_memory").unwrap();
        assert!(used > 30 << 20, "the cache has only {used} bytes left");
    }
}

#[test]
fn a_cache_evicts_when_a_measurement_between_two_writes_finds_the_process_full() {
    let node = start_on_small_machine(&cache_arguments("1gb", "allkeys-lru", &[]));
    for round in 0..5 {
        set_physical_memory(&node, 2 * PHYSICAL_KILOBYTES);
        let set = |key| format!("SETRANGE {round}:{key} 100000 x");
        assert_eq!(oom_count(&pipeline(&node, (0..1200).map(set))), 0);
        // `ACL SETUSER` measures the free memory, but does not evict.
        set_physical_memory(&node, PHYSICAL_KILOBYTES * 3 / 4);
        let replies = pipeline(&node, [set(0), format!("ACL SETUSER user{round}"), set(1200)]);
        assert_eq!(oom_count(&replies), 0, "round {round}");
    }
    assert!(info::<u64>(node.address(), "evicted_keys").unwrap() > 0);
}

/// Blocks all large writes to snapshot files.
const STALLED_SNAPSHOT_PRELOAD: &str = r#"
#include <stdio.h>
ssize_t pwrite64(int fd, const void *bytes, size_t len, off_t offset) {
    char link[32], path[4096] = {0};
    sprintf(link, "/proc/self/fd/%d", fd);
    readlink(link, path, sizeof path - 1);
    while (len > 65536 && strstr(path, "snapshot")) sleep(1);
    return syscall(SYS_pwrite64, fd, bytes, len, offset);
}
"#;

#[test]
fn keys_that_are_evicted_during_a_slow_snapshot_do_not_fill_the_process() {
    let policy = cache_arguments("92mb", "allkeys-lru", &[]);
    let node = start_on_small_machine_with_preload(&policy, STALLED_SNAPSHOT_PRELOAD);
    for key in 0..600 {
        if key == 300 {
            query_text(node.address(), "BGSAVE");
        }
        assert_eq!(query_text(node.address(), &format!("SETRANGE {key} 1000000 x")), "1000001");
    }
    assert_eq!(info(node.address(), "rdb_saves"), Some(0), "the snapshot has not stalled");
}

#[test]
fn eviction_keeps_up_when_large_values_replace_small_ones() {
    let node = start_cache("40mb", "allkeys-lru");
    add_keys(&node, "{slot}", 500_000, &"v".repeat(50));
    let (mut conn, value) = (RespConnection::connect(node.address()).unwrap(), "v".repeat(1 << 19));
    for key in 0..200 {
        assert_eq!(text(&conn.call(&["SET", &format!("{{slot}}{key}"), &value]).unwrap()), "OK");
        assert!(data_bytes(&node) < 48 * MB, "{} bytes at key {key}", data_bytes(&node));
    }
}

#[test]
fn overwriting_a_large_hash_during_snapshots_neither_evicts_nor_fails() {
    for policy in ["allkeys-lru", "noeviction"] {
        let node = Node::start(&cache_arguments("64mb", policy, &["--appendfsync", "no"]));
        let (mut conn, value) =
            (RespConnection::connect(node.address()).unwrap(), "v".repeat(4000));
        // Fields that are far apart, so that each request copies many shared parts.
        let mut write = |batch: usize| {
            let fields: Vec<_> = (0..50).map(|field| (field * 200 + batch).to_string()).collect();
            let pairs = fields.iter().flat_map(|field| [field.as_str(), &value]);
            let request: Vec<&str> = ["HSET", "hash"].into_iter().chain(pairs).collect();
            assert_eq!(conn.call(&request).unwrap().as_error(), None, "{policy}");
        };
        for round in 0..4 {
            (0..200).for_each(&mut write);
            query_text(node.address(), "BGSAVE");
            assert_eq!(query_text(node.address(), "HLEN hash"), "10000", "{policy}: round {round}");
        }
        assert_eq!(info(node.address(), "evicted_keys"), Some(0));
    }
}

fn start_cache(maxmemory: &str, policy: &str) -> Node {
    Node::start(&cache_arguments(maxmemory, policy, &["--persistence", "none"]))
}

/// Stores `count` keys, which must be a multiple of 5,000.
fn add_keys(node: &Node, prefix: &str, count: usize, value: &str) {
    let suffixes = (0..500).map(|key| format!("{key} {value}"));
    let parts: Vec<String> = ["MSET".to_owned()].into_iter().chain(suffixes).collect();
    for first in (0..count / 500).step_by(10) {
        let requests = (first..first + 10).map(|batch| parts.join(&format!(" {prefix}{batch}:")));
        pipeline(node, requests).iter().for_each(|reply| assert_eq!(text(reply), "OK"));
    }
}

fn start_with_small_keys(maxmemory: &str, policy: &str) -> Node {
    let node = start_cache(maxmemory, policy);
    add_keys(&node, "", 500_000, "1");
    node
}

#[test]
fn a_large_write_is_followed_by_short_eviction_steps() {
    let node = start_with_small_keys("20mb", "allkeys-lru");
    let (mut conn, value) = (RespConnection::connect(node.address()).unwrap(), "v".repeat(8 << 20));
    for key in ["first", "second"] {
        assert_eq!(text(&conn.call(&["SET", key, &value]).unwrap()), "OK");
    }
    let steps: String = info(node.address(), "quoris_steps_eviction-cycle").unwrap();
    let units_max: u64 = steps.rsplit_once("units_max=").unwrap().1.parse().unwrap();
    assert!(units_max < 250_000, "{steps}");
}

#[test]
fn scripts_wait_while_large_values_replace_small_ones() {
    let node = start_cache("100mb", "allkeys-lru");
    add_keys(&node, "", 1_800_000, "1");
    let mut conn = RespConnection::connect(node.address()).unwrap();
    let script = "return redis.call('SET', KEYS[1], string.rep(ARGV[1], 1024))";
    let part = "v".repeat(4 << 10);
    for key in 0..30 {
        let (key, in_transaction) = (key.to_string(), key % 2 == 1);
        in_transaction.then(|| conn.call(&["MULTI"]).unwrap());
        let reply = conn.call(&["EVAL", script, "1", &key, &part]).unwrap();
        let reply = if in_transaction { conn.call(&["EXEC"]).unwrap() } else { reply };
        let reply = reply.as_slice().map_or(&reply, |replies| &replies[0]);
        assert_eq!(text(reply), "OK", "key {key}");
    }
}

/// Fills a cache of 64 MiB with values of 1 MB, and then stores 150 more with `write`, from
/// transactions that are executed together. Asserts that all succeed, and that the number of values
/// stays between a quarter of `maxmemory` and the hard limit.
fn assert_concurrent_writes_replace_keys(write: &[&str]) {
    let (node, value) = (start_cache("64mb", "allkeys-lru"), "v".repeat(1_000_000));
    pipeline(&node, (0..60).map(|key| format!("SETRANGE old:{key} 999999 v")));
    let queue = |key: usize| {
        let mut conn = RespConnection::connect(node.address()).unwrap();
        for command in [&["MULTI"], &[write, &[&key.to_string(), &value]].concat()[..], &["DBSIZE"]]
        {
            assert_eq!(conn.call(command).unwrap().as_error(), None);
        }
        conn
    };
    let mut conns: Vec<_> = (0..150).map(queue).collect();
    node.signal("-STOP");
    conns.iter_mut().for_each(|conn| conn.send(b"EXEC\r\n").unwrap());
    node.signal("-CONT");
    for conn in &mut conns {
        let reply = conn.reply().unwrap();
        let Some([stored, keys]) = reply.as_slice() else { panic!("{}", text(&reply)) };
        assert_eq!(text(stored), "OK");
        assert!(matches!(keys.as_integer(), Some(16..=100)), "{keys:?} keys");
    }
}

#[test]
fn concurrent_writes_stay_below_the_hard_limit() {
    assert_concurrent_writes_replace_keys(&["SET"]);
}

#[test]
fn concurrent_scripts_neither_empty_the_cache_nor_fail() {
    let script = "return redis.call('SET', KEYS[1], ARGV[1])";
    assert_concurrent_writes_replace_keys(&["EVAL", script, "1"]);
}

#[test]
fn a_write_waits_for_the_memory_of_flushed_keys() {
    let node = start_with_small_keys("0", "noeviction");
    assert_eq!(query_text(node.address(), "CONFIG SET maxmemory 10mb"), "OK");
    let mut conn = RespConnection::connect(node.address()).unwrap();
    let mut call = |request: &[&str]| text(&conn.call(request).unwrap());
    assert!(call(&["SET", "key", "1"]).starts_with("OOM"));
    assert_eq!([call(&["FLUSHALL"]), call(&["SET", "key", "1"])], ["OK", "OK"]);
}

#[test]
fn lfu_counts_every_access_of_a_pipeline() {
    const ACCESSES: usize = 20_000;
    let node = Node::start(&["--maxmemory-policy", "allkeys-lfu", "--appendfsync", "no"]);
    let mut client = RespConnection::connect(node.address()).unwrap();
    for (create, access) in
        [("SET key 1", "GET key"), ("SET key 1", "SET key 1"), ("SADD key 1", "SADD key 1")]
    {
        // All commands of a transaction have the same time.
        let accesses = format!("{access}\r\n").repeat(ACCESSES);
        let commands = format!("DEL key\r\n{create}\r\nMULTI\r\n{accesses}EXEC\r\nECHO end\r\n");
        client.send(commands.as_bytes()).unwrap();
        client.read_through(b"end\r\n").unwrap();
        let frequency = client.call(&["OBJECT", "FREQ", "key"]).unwrap().as_integer().unwrap();
        // The mean is 68, with a standard deviation of 5.
        assert!((40..100).contains(&frequency), "{access}: {frequency}");
    }
}
