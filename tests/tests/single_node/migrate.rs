//! `MIGRATE` between two nodes, and from redis-server.

#![allow(
    clippy::disallowed_methods,
    reason = "these tests observe real processes, so time is not simulated"
)]

use std::net::SocketAddr;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::ports::free_port;

fn connect(address: SocketAddr) -> RespConnection {
    RespConnection::connect(address).expect("failed to connect")
}

/// Sends a command line, in which `''` is the empty argument, and returns the reply as text.
fn call(conn: &mut RespConnection, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').map(|arg| if arg == "''" { "" } else { arg }).collect();
    match conn.call(&args).expect("failed to read the reply") {
        Reply::Integer(number) => number.to_string(),
        Reply::Array(elements) => elements.iter().map(text).collect::<Vec<_>>().join(", "),
        other => text(&other),
    }
}

const VALUES: &[&str] = &[
    "SET string 17",
    "RPUSH list a b c",
    "SADD set 1 2 3",
    "SADD names x y z",
    "ZADD sorted 1 a 2.5 b",
    "HSET hash f v g w",
    "XADD stream 5-1 field value",
    "PFADD count a b c",
];

#[test]
fn migrate_preserves_values_and_ttls() {
    let (source, target) = (Node::start(&[]), Node::start(&["--requirepass", "secret"]));
    let (mut source_conn, mut target_conn) = (connect(source.address()), connect(target.address()));
    let port = target.address().port();
    call(&mut target_conn, "AUTH secret");
    call(&mut target_conn, "SELECT 3");
    let mut dumps = Vec::new();
    for line in VALUES {
        call(&mut source_conn, line);
        let name = line.split(' ').nth(1).expect("the second argument is the key");
        let payload = source_conn.call(&["DUMP", name]).expect("the server replies");
        dumps.push((name, payload));
    }
    call(&mut source_conn, "PEXPIREAT list 4000000000000");
    let keys: Vec<&str> = dumps.iter().map(|(name, _)| *name).collect();
    let line =
        format!("MIGRATE 127.0.0.1 {port} '' 3 30000 AUTH secret KEYS none {}", keys.join(" "));
    assert_eq!(call(&mut source_conn, &line), "OK");
    for (name, payload) in &dumps {
        assert_eq!(call(&mut source_conn, &format!("EXISTS {name}")), "0", "{name}");
        assert_eq!(
            target_conn.call(&["DUMP", name]).expect("the server replies"),
            *payload,
            "{name}"
        );
    }
    let expire_at_ms: i64 =
        call(&mut target_conn, "PEXPIRETIME list").parse().expect("the value is a number");
    // MIGRATE transfers a relative TTL, so the expiration time shifts slightly.
    assert!((3_999_999_000_000..4_000_000_100_000).contains(&expire_at_ms), "{expire_at_ms}");
    assert_eq!(call(&mut target_conn, "PTTL string"), "-1");
}

#[test]
fn migrate_honors_copy_and_replace() {
    let (source, target) = (Node::start(&[]), Node::start(&[]));
    let (mut source_conn, mut target_conn) = (connect(source.address()), connect(target.address()));
    let port = target.address().port();
    call(&mut source_conn, "MSET a 1 b 2");
    call(&mut target_conn, "SET a old");
    let busy = "ERR Target instance replied with error: BUSYKEY Target key name already exists.";
    // Keys without a conflict have moved; the others stay.
    assert_eq!(
        call(&mut source_conn, &format!("MIGRATE 127.0.0.1 {port} '' 0 30000 KEYS a b")),
        busy
    );
    assert_eq!(call(&mut source_conn, "EXISTS a"), "1");
    assert_eq!(call(&mut source_conn, "EXISTS b"), "0");
    assert_eq!(call(&mut target_conn, "GET b"), "2");
    assert_eq!(
        call(&mut source_conn, &format!("MIGRATE 127.0.0.1 {port} a 0 30000 COPY REPLACE")),
        "OK"
    );
    assert_eq!(call(&mut source_conn, "GET a"), "1");
    assert_eq!(call(&mut target_conn, "GET a"), "1");
}

#[test]
fn migrate_errors_match_redis() {
    let (node, target) = (Node::start(&[]), Node::start(&[]));
    let redis = Redis::start(&[]);
    let (port, closed) = (target.address().port(), free_port());
    let lines = [
        format!("MIGRATE 127.0.0.1 {port} none 0 30000"),
        format!("MIGRATE 127.0.0.1 {port} '' 0 30000"),
        format!("MIGRATE 127.0.0.1 {port} '' 0 30000 KEYS none other"),
        format!("MIGRATE 127.0.0.1 {port} a 0 30000 KEYS a"),
        format!("MIGRATE 127.0.0.1 {port} a 0 30000 MOVE"),
        format!("MIGRATE 127.0.0.1 {port} a 0 30000 AUTH"),
        format!("MIGRATE 127.0.0.1 {port} a zero 30000"),
        format!("MIGRATE 127.0.0.1 {port} a 0 soon"),
        format!("MIGRATE 127.0.0.1 {port} a 0"),
        format!("MIGRATE 127.0.0.1 {port} a 99 30000"),
        format!("MIGRATE 127.0.0.1 {port} a 0 30000 AUTH wrong"),
        format!("MIGRATE 127.0.0.1 {port} taken 0 30000"),
        format!("MIGRATE 127.0.0.1 {closed} a 0 1000"),
        "GET a".to_owned(),
    ];
    call(&mut connect(target.address()), "SET taken 1");
    let replies = |address: SocketAddr| {
        let mut conn = connect(address);
        call(&mut conn, "MSET a 1 taken 2");
        lines.iter().map(|line| format!("{line}: {}", call(&mut conn, line))).collect::<Vec<_>>()
    };
    assert_eq!(replies(node.address()), replies(redis.address()));
}

#[test]
fn redis_can_migrate_keys_to_node() {
    let (node, redis) = (Node::start(&[]), Redis::start(&[]));
    let (mut source_conn, mut target_conn) = (connect(redis.address()), connect(node.address()));
    VALUES.iter().for_each(|line| drop(call(&mut source_conn, line)));
    let keys: Vec<&str> = VALUES.iter().filter_map(|line| line.split(' ').nth(1)).collect();
    let port = node.address().port();
    let line = format!("MIGRATE 127.0.0.1 {port} '' 0 30000 KEYS {}", keys.join(" "));
    assert_eq!(call(&mut source_conn, &line), "OK");
    assert_eq!(call(&mut source_conn, "DBSIZE"), "0");
    assert_eq!(call(&mut target_conn, "DBSIZE"), VALUES.len().to_string());
    assert_eq!(call(&mut target_conn, "ZSCORE sorted b"), "2.5");
}

#[test]
fn concurrent_writes_are_neither_lost_nor_duplicated() {
    const WRITES: u64 = 2000;
    let (source, target) = (Node::start(&[]), Node::start(&[]));
    let address = source.address();
    let writer = std::thread::spawn(move || {
        let mut conn = connect(address);
        for _ in 0..WRITES {
            assert!(matches!(conn.call(&["INCR", "counter"]), Ok(Reply::Integer(_))));
        }
    });
    let (mut source_conn, mut target_conn) = (connect(address), connect(target.address()));
    let port = target.address().port();
    for db in 0..16 {
        let reply = call(&mut source_conn, &format!("MIGRATE 127.0.0.1 {port} counter {db} 30000"));
        assert!(reply == "OK" || reply == "NOKEY", "{reply}");
    }
    writer.join().expect("the writer thread panicked");
    let mut total: u64 = call(&mut source_conn, "GET counter").parse().unwrap_or(0);
    for db in 0..16 {
        call(&mut target_conn, &format!("SELECT {db}"));
        total += call(&mut target_conn, "GET counter").parse::<u64>().unwrap_or(0);
    }
    assert_eq!(total, WRITES);
}

#[test]
fn migrate_is_rejected_in_transactions_and_scripts() {
    let node = Node::start(&[]);
    let mut conn = connect(node.address());
    call(&mut conn, "SET a 1");
    call(&mut conn, "MULTI");
    assert_eq!(call(&mut conn, "MIGRATE 127.0.0.1 1 a 0 1000"), "QUEUED");
    assert_eq!(call(&mut conn, "EXEC"), "ERR This command cannot be part of a transaction");
    let script = "return redis.pcall('migrate','127.0.0.1','1',KEYS[1],0,9).err";
    let reply = text(&conn.call(&["EVAL", script, "1", "a"]).expect("the server replies"));
    assert!(reply.starts_with("ERR This Redis command is not allowed from script"), "{reply}");
    assert_eq!(call(&mut conn, "GET a"), "1");
}
