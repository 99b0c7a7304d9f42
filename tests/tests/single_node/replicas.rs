//! Stock Redis servers and redis-cli as replicas (PSYNC) of a node.

use std::fs;

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::replica_check::{dump_keyspace, send_fixed_writes};
use quoris_tests::subprocess::run;
use quoris_tests::wait;

/// The data written before a replica attaches, with its database.
const INITIAL_DATA: [(&str, &[&str]); 9] = [
    ("0", &["SET", "text", "a\r\nb"]),
    ("0", &["SET", "brief", "1", "EX", "100000"]),
    ("0", &["RPUSH", "list", "a", "b", "c"]),
    ("0", &["HSET", "hash", "field", "value", "other", "1"]),
    ("0", &["HEXPIRE", "hash", "100000", "FIELDS", "1", "other"]),
    ("0", &["ZADD", "sorted", "2.5", "b", "1", "a"]),
    ("0", &["XADD", "stream", "1-1", "field", "value"]),
    ("0", &["XGROUP", "CREATE", "stream", "group", "0"]),
    ("3", &["SADD", "set", "x", "y", "1"]),
];

fn assert_replicates(node: &Node, redis: &Redis) {
    send_fixed_writes(node.address(), 50);
    wait::until("the replica is online", || {
        let output = text(&query(node.address(), "INFO replication").ok()?);
        output.contains("state=online").then_some(())
    });
    send_fixed_writes(node.address(), 50);
    let expected = || dump_keyspace(node.address());
    let converged =
        wait::try_until(|| (dump_keyspace(redis.address()) == expected()).then_some(()));
    assert!(converged.is_some(), "{:#?}\n{:#?}", expected(), dump_keyspace(redis.address()));
    let client_list =
        text(&query(node.address(), "CLIENT LIST TYPE replica").expect("the server replies"));
    assert!(client_list.contains("flags=S"), "{client_list}");
}

fn node_with_data() -> Node {
    let node = Node::start(&[]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    for (db, args) in INITIAL_DATA {
        conn.call(&["SELECT", db]).expect("the server replies");
        let reply = conn.call(args).expect("the server replies");
        assert!(reply.as_error().is_none(), "{args:?}: {reply:?}");
    }
    node
}

#[test]
fn redis_7_replicates_from_node() {
    let node = node_with_data();
    let port = node.address().port().to_string();
    let arguments = ["--replicaof", "127.0.0.1", &port];
    assert_replicates(&node, &Redis::start(&arguments));
}

#[test]
fn newest_redis_replicates_and_resyncs_partially() {
    let node = node_with_data();
    let port = node.address().port().to_string();
    let redis = Redis::start_newest(&["--replicaof", "127.0.0.1", &port]);
    assert_replicates(&node, &redis);
    // After a disconnect, the replica does a partial resync.
    let replication_field = |name: &str| {
        let output = text(&query(redis.address(), "INFO replication").expect("the server replies"));
        output.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
    };
    let id = replication_field("master_replid:");
    query(node.address(), "CLIENT KILL TYPE replica").expect("the server replies");
    send_fixed_writes(node.address(), 5);
    let expected = || dump_keyspace(node.address());
    let converged =
        wait::try_until(|| (dump_keyspace(redis.address()) == expected()).then_some(()));
    assert!(converged.is_some(), "the replica did not catch up");
    assert_eq!(replication_field("master_replid:"), id);
    node.wait_for_log("accepted a partial resync");
}

#[test]
fn redis_cli_rdb_download_loads_in_redis() {
    let node = node_with_data();
    let port = node.address().port().to_string();
    let dir = tempfile::TempDir::new().expect("failed to create a temp directory");
    let file = dir.path().join("dump.rdb");
    let path = file.to_str().expect("the path is UTF-8");
    let dir = dir.path().to_str().expect("the path is UTF-8");
    let assert_loads = |start: fn(&[&str]) -> Redis| {
        run("redis-cli", &["-p", &port, "--rdb", path], "").success();
        assert!(fs::metadata(&file).expect("the RDB file exists").len() > 100);
        let redis = start(&["--dir", dir]);
        assert_eq!(dump_keyspace(redis.address()), dump_keyspace(node.address()));
    };
    assert_loads(Redis::start_newest);
    // Redis 7.0 has no field TTLs.
    for command in ["DEL hash", "HSET hash field value"] {
        query(node.address(), command).expect("the server replies");
    }
    assert_loads(Redis::start);
}

#[test]
fn replica_that_does_not_read_is_disconnected() {
    let node = Node::start(&["--client-output-buffer-limit", "replica 1mb 0 0"]);
    let mut non_reading = RespConnection::connect(node.address()).expect("failed to connect");
    non_reading.send(b"PSYNC ? -1\r\n").expect("failed to send");
    let has_replica = || {
        let output = text(&query(node.address(), "INFO replication").ok()?);
        Some(output.contains("connected_slaves:1"))
    };
    wait::until("the replica is connected", || has_replica().filter(|is_connected| *is_connected));
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    let value = "x".repeat(1 << 16);
    wait::until("the replica is disconnected", || {
        conn.call(&["SET", "key", &value]).expect("the server replies");
        has_replica().filter(|is_connected| !is_connected)
    });
}
