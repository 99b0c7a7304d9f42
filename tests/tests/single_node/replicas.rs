//! Stock Redis servers and redis-cli as replicas (PSYNC) of a node.

use std::fs;

use quoris_tests::following::{contents, write};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::tool::run;
use quoris_tests::wait;
use quoris_tests::wire::{Wire, ask, text};

/// The data written before a replica attaches, with its database.
const BEFORE: [(&str, &[&str]); 9] = [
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

fn follows(node: &Node, redis: &Redis) {
    write(node.address(), 50);
    wait::until("the replica is online", || {
        let said = text(&ask(node.address(), "INFO replication").ok()?);
        said.contains("state=online").then_some(())
    });
    write(node.address(), 50);
    let ours = contents(node.address());
    let theirs = wait::found(|| (contents(redis.address()) == ours).then_some(()));
    assert!(theirs.is_some(), "{:#?}\n{:#?}", ours, contents(redis.address()));
    let listed = text(&ask(node.address(), "CLIENT LIST TYPE replica").expect("a reply"));
    assert!(listed.contains("flags=S"), "{listed}");
}

fn node_with_data() -> Node {
    let node = Node::start(&[]);
    let mut wire = Wire::connect(node.address()).expect("connect");
    for (db, words) in BEFORE {
        wire.call(&["SELECT", db]).expect("a reply");
        let reply = wire.call(words).expect("a reply");
        assert!(reply.as_error().is_none(), "{words:?}: {reply:?}");
    }
    node
}

#[test]
fn a_stock_redis_follows() {
    let node = node_with_data();
    let port = node.address().port().to_string();
    let arguments = ["--replicaof", "127.0.0.1", &port];
    follows(&node, &Redis::start(&arguments));
}

#[test]
fn the_newest_redis_follows() {
    let node = node_with_data();
    let port = node.address().port().to_string();
    let Some(redis) = Redis::start_newest(&["--replicaof", "127.0.0.1", &port]) else { return };
    follows(&node, &redis);
    // After a disconnect, the replica does a partial resync.
    let syncs = |name: &str| {
        let said = text(&ask(redis.address(), "INFO replication").expect("a reply"));
        said.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
    };
    let id = syncs("master_replid:");
    ask(node.address(), "CLIENT KILL TYPE replica").expect("a reply");
    write(node.address(), 5);
    let ours = contents(node.address());
    let equal = wait::found(|| (contents(redis.address()) == ours).then_some(()));
    assert!(equal.is_some(), "it catches up");
    assert_eq!(syncs("master_replid:"), id);
    assert!(node.log().contains("accepted a partial resync"), "{}", node.log());
}

#[test]
fn redis_cli_fetches_a_file_that_redis_loads() {
    let node = node_with_data();
    let port = node.address().port().to_string();
    let dir = tempfile::TempDir::new().expect("a temp directory");
    let file = dir.path().join("dump.rdb");
    let path = file.to_str().expect("a UTF-8 path");
    run("redis-cli", &["-p", &port, "--rdb", path], "").success();
    assert!(fs::metadata(&file).expect("it was written").len() > 100);
    let dir = dir.path().to_str().expect("a UTF-8 path");
    let redis = Redis::start(&["--dir", dir]);
    assert_eq!(contents(redis.address()), contents(node.address()));
}

#[test]
fn who_reads_nothing_is_dropped() {
    let node = Node::start(&["--client-output-buffer-limit", "replica 1mb 0 0"]);
    let mut deaf = Wire::connect(node.address()).expect("connect");
    deaf.send(b"PSYNC ? -1\r\n").expect("connect");
    let replicas = || {
        let said = text(&ask(node.address(), "INFO replication").ok()?);
        Some(said.contains("connected_slaves:1"))
    };
    wait::until("it is a replica", || replicas().filter(|is_there| *is_there));
    let mut wire = Wire::connect(node.address()).expect("connect");
    let value = "x".repeat(1 << 16);
    wait::until("it is dropped", || {
        wire.call(&["SET", "key", &value]).expect("a reply");
        replicas().filter(|is_there| !is_there)
    });
}
