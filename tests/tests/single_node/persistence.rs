//! Persistence across crashes and graceful shutdowns of the process.

use quoris_resp::Reply;
use quoris_tests::node::Node;
use quoris_tests::wait;
use quoris_tests::wire::{Wire, ask, text};

/// Writes several data types, kills the process right after the last acknowledgment, and checks the
/// data after a restart.
fn survives_a_crash(appendfsync: &str) {
    let mut node = Node::start(&["--appendfsync", appendfsync]);
    let mut wire = Wire::connect(node.address()).expect("connect");
    for number in 0..200 {
        let words = ["SET", &format!("key:{number}"), &format!("value {number}")];
        assert_eq!(text(&wire.call(&words).expect("a reply")), "OK");
    }
    let commands: [&[&str]; 7] = [
        &["RPUSH", "list", "a", "b", "c"],
        &["HSET", "hash", "field", "value"],
        &["SADD", "set", "x", "y"],
        &["ZADD", "sorted", "2", "b", "1", "a"],
        &["SELECT", "3"],
        &["SET", "elsewhere", "1"],
        &["INCRBY", "elsewhere", "41"],
    ];
    for command in commands {
        let reply = wire.call(command).expect("a reply");
        assert!(reply.as_error().is_none(), "{command:?}: {reply:?}");
    }
    node.kill();
    node.restart();

    let mut wire = Wire::connect(node.address()).expect("connect");
    assert_eq!(wire.call(&["DBSIZE"]).expect("a reply"), Reply::Integer(204));
    for number in 0..200 {
        let reply = wire.call(&["GET", &format!("key:{number}")]).expect("a reply");
        assert_eq!(text(&reply), format!("value {number}"));
    }
    wire.send(b"LRANGE list 0 -1\r\nHGET hash field\r\nSCARD set\r\nZRANGE sorted 0 -1\r\n")
        .expect("send");
    wire.send(b"SELECT 3\r\nGET elsewhere\r\n").expect("send");
    let expected: &[u8] = b"*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n$5\r\nvalue\r\n:2\r\n\
          *2\r\n$1\r\na\r\n$1\r\nb\r\n+OK\r\n$2\r\n42\r\n";
    let received = wire.read_through(b"$2\r\n42\r\n").expect("a reply");
    assert_eq!(received.escape_ascii().to_string(), expected.escape_ascii().to_string());
}

#[test]
fn a_crash_costs_nothing_with_a_sync_per_write() {
    survives_a_crash("always");
}

#[test]
fn a_crash_of_the_process_costs_nothing_with_a_sync_per_second() {
    survives_a_crash("everysec");
}

#[test]
fn a_crash_of_the_process_costs_nothing_without_syncs() {
    survives_a_crash("no");
}

#[test]
fn expiry_goes_on_while_a_node_is_down() {
    let mut node = Node::start(&[]);
    let address = node.address();
    for command in ["SET brief 1 PX 1", "SET long 1 EX 10000", "SET forever 1"] {
        assert_eq!(text(&ask(address, command).expect("a reply")), "OK");
    }
    node.kill();
    node.restart();
    wait::until("the brief key has gone", || {
        ask(address, "GET brief").ok()?.is_null().then_some(())
    });
    wait::until("it is not counted either", || {
        (ask(address, "DBSIZE").ok()? == Reply::Integer(2)).then_some(())
    });
    let left = ask(address, "TTL long").expect("a reply").as_integer().expect("a number");
    assert!((1..=10_000).contains(&left), "{left}");
    assert_eq!(ask(address, "TTL forever").expect("a reply"), Reply::Integer(-1));
}

#[test]
fn a_node_that_is_told_to_stop_says_that_all_is_well() {
    let mut node = Node::start(&[]);
    assert_eq!(text(&ask(node.address(), "SET a 1").expect("a reply")), "OK");
    let status = node.terminate().expect("the signal is sent");
    assert_eq!(status.code(), Some(0), "{}", node.log());
    node.restart();
    assert_eq!(text(&ask(node.address(), "GET a").expect("a reply")), "1");
}

#[test]
fn a_log_that_is_long_is_cut_behind_a_snapshot_and_still_complete() {
    let mut node = Node::start(&[
        "--snapshot-log-bytes",
        "1mb",
        "--aof-segment-size",
        "1mb",
        "--repl-backlog-size",
        "0",
    ]);
    let mut wire = Wire::connect(node.address()).expect("connect");
    let aof = node.data().join("aof");
    let oldest = || {
        let names = std::fs::read_dir(&aof).expect("it has a log");
        let names = names.map(|entry| entry.expect("read file").path());
        names.filter(|path| path.extension().is_some_and(|it| it == "aof")).min()
    };
    let first = oldest();
    let value = "v".repeat(10_000);
    let mut written = 0;
    wait::until("the beginning of the log is gone", || {
        for _ in 0..50 {
            let reply = wire.call(&["SET", &format!("key:{written}"), &value]).expect("a reply");
            assert_eq!(text(&reply), "OK");
            written += 1;
        }
        (oldest() != first).then_some(())
    });
    node.kill();
    node.restart();
    assert_eq!(ask(node.address(), "DBSIZE").expect("a reply"), Reply::Integer(written));
    let last = format!("GET key:{}", written - 1);
    assert_eq!(text(&ask(node.address(), &last).expect("a reply")), value);
}
