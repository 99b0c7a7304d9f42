//! Configuration changes, at runtime or between restarts, apply to later commands and never alter
//! the replay of earlier ones.

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::node::Node;
use quoris_tests::wait;

fn call(node: &Node, line: &str) -> String {
    match query(node.address(), line).expect("the server replies") {
        Reply::Integer(number) => number.to_string(),
        other => text(&other),
    }
}

/// Sends commands on one connection and returns the last reply.
fn last_reply(node: &Node, lines: &[&[&str]]) -> String {
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    let replies = lines.iter().map(|line| text(&conn.call(line).expect("the server replies")));
    replies.last().expect("at least one command is given")
}

#[test]
fn encoding_limits_apply_only_to_new_values() {
    let mut node = Node::start(&[]);
    assert_eq!(call(&node, "HSET old a 1 b 2"), "2");
    node.terminate().expect("failed to terminate the node");
    node.set_arguments(&["--hash-max-listpack-entries", "1"]);
    node.restart();
    assert_eq!(call(&node, "HSET new a 1 b 2"), "2");
    assert_eq!(call(&node, "OBJECT ENCODING new"), "hashtable");
    assert_eq!(call(&node, "OBJECT ENCODING old"), "listpack");
    // At startup, the configured value overrides an earlier CONFIG SET.
    assert_eq!(call(&node, "CONFIG SET hash-max-listpack-entries 7"), "OK");
    node.kill();
    node.restart();
    assert_eq!(call(&node, "HSET last a 1 b 2"), "2");
    assert_eq!(call(&node, "OBJECT ENCODING last"), "hashtable");
    // Without the directive, the last replicated value stays in effect.
    node.kill();
    node.set_arguments(&[]);
    node.restart();
    assert_eq!(call(&node, "HSET silent a 1 b 2"), "2");
    assert_eq!(call(&node, "OBJECT ENCODING silent"), "hashtable");
}

#[test]
fn lowering_databases_hides_no_keys() {
    let mut node = Node::start(&["--databases", "20"]);
    assert_eq!(last_reply(&node, &[&["SELECT", "18"], &["SET", "key", "here"]]), "OK");
    node.kill();
    node.set_arguments(&["--databases", "4"]);
    node.restart();
    node.wait_for_log("databases");
    assert_eq!(last_reply(&node, &[&["SELECT", "18"], &["GET", "key"]]), "here");
    assert_eq!(last_reply(&node, &[&["SELECT", "18"], &["FLUSHDB"]]), "OK");
    node.kill();
    node.restart();
    assert_eq!(call(&node, "SET first 1"), "OK");
    assert_eq!(last_reply(&node, &[&["SELECT", "18"]]), "ERR DB index is out of range");
    assert_eq!(call(&node, "SWAPDB 0 4"), "ERR DB index is out of range");
    node.kill();
    node.restart();
    assert_eq!(call(&node, "GET first"), "1");
}

#[test]
fn an_encoding_limit_can_be_set_inside_a_transaction() {
    let mut node = Node::start(&[]);
    assert_eq!(call(&node, "ACL SETUSER limited on nopass ~* +@all -@admin +config"), "OK");
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    for line in [
        "AUTH limited any",
        "MULTI",
        "HSET before a 1 b 2",
        "CONFIG SET hash-max-ziplist-entries 1",
        "CONFIG SET hash-max-listpack-value nonsense",
        "CONFIG GET hash-max-listpack-entries",
        "HSET after a 1 b 2",
    ] {
        conn.call(&line.split(' ').collect::<Vec<_>>()).expect("the server replies");
    }
    let replies = conn.call(&["EXEC"]).expect("the server replies");
    let replies = replies.as_slice().expect("EXEC returns an array");
    assert_eq!(text(&replies[1]), "OK");
    assert!(text(&replies[2]).starts_with("ERR CONFIG SET failed"), "{replies:?}");
    assert_eq!(text(&replies[3].as_slice().expect("CONFIG GET returns an array")[1]), "1");
    node.kill();
    node.restart();
    assert_eq!(call(&node, "OBJECT ENCODING before"), "listpack");
    assert_eq!(call(&node, "OBJECT ENCODING after"), "hashtable");
}

#[test]
fn log_sizes_take_effect_without_a_restart() {
    let node = Node::start(&["--aof-segment-size", "1mb"]);
    assert_eq!(call(&node, "CONFIG SET repl-backlog-size 0 snapshot-log-bytes 1mb"), "OK");
    let oldest_segment = || {
        let files =
            std::fs::read_dir(node.data_dir().join("aof")).expect("the log directory exists");
        let names = files.flatten().map(|file| file.file_name());
        names.filter(|name| name.as_encoded_bytes()[0].is_ascii_digit()).min()
    };
    let (first, value) = (oldest_segment(), "x".repeat(100_000));
    assert!(first.is_some());
    let mut written = 0;
    wait::until("the first segment is purged", || {
        // The default sizes purge nothing before 256 MiB.
        if written < 100 {
            assert_eq!(last_reply(&node, &[&["SET", "key", &value]]), "OK");
            written += 1;
        }
        (oldest_segment() != first).then_some(())
    });
}

#[test]
fn weaker_durability_is_logged_as_a_warning() {
    let node = Node::start(&["--appendfsync", "everysec"]);
    let is_logged = |value: &str| node.log().contains(&format!("appendfsync is '{value}'"));
    assert_eq!(call(&node, "CONFIG SET appendfsync no"), "OK");
    wait::until("both warnings are logged", || {
        (is_logged("everysec") && is_logged("no")).then_some(())
    });
}

#[test]
fn a_failed_config_set_changes_no_directive() {
    // `CONFIG GET` does not show which mode the log uses, so the node prints a line for each sync.
    const PRINT_SYNCS: &str = r#"
        #include <sys/syscall.h>
        #include <unistd.h>
        int fdatasync(int file) {
            return write(2, "fdatasync\n", 10) < 0 ? -1 : syscall(SYS_fdatasync, file);
        }"#;
    const WRITES: usize = 50;
    let mut node = Node::prepare(&[], &[]);
    node.set_launcher(&["env", &node.compile_preload(PRINT_SYNCS)]);
    node.restart();
    let syncs_every_write = || {
        let syncs = || node.log().matches("fdatasync\n").count();
        let before = syncs();
        (0..WRITES).for_each(|_| assert_eq!(call(&node, "SET key value"), "OK"));
        syncs() - before >= WRITES
    };
    let directives = || query(node.address(), "CONFIG GET *").expect("the server replies");
    assert!(syncs_every_write());
    let original = directives();
    // Each of these fails at a later stage than the one before it.
    for invalid in [
        "timeout nonsense",
        "hash-max-listpack-entries 1 requirepass secret",
        "maxclients 4000000000",
        &format!("port {}", node.bus_port()),
    ] {
        let reply = call(&node, &format!("CONFIG SET appendfsync no maxmemory 1 {invalid}"));
        assert!(reply.starts_with("ERR CONFIG SET"), "{invalid}: {reply}");
        assert!(directives() == original, "{invalid}");
        assert!(syncs_every_write(), "{invalid}");
    }
    assert_eq!(call(&node, "CONFIG SET appendfsync no"), "OK");
    assert!(!syncs_every_write());
}
