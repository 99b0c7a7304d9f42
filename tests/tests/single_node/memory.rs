//! Memory accounting and active defragmentation with the real allocator.

use quoris_tests::node::Node;
use quoris_tests::wait;
use quoris_tests::wire::{Wire, info, say};

/// 20 MB of strings, and as much in lists.
const FILL: &str = "local value = string.rep('x', 500) for i = 1, 40000 do
    redis.call('set', 's' .. i, value, 'ex', 100000) redis.call('rpush', 'l' .. i, value) end";
/// Leaves a key on nearly every page.
const THIN_OUT: &str =
    "for i = 1, 40000 do if i % 8 > 0 then redis.call('del', 's' .. i, 'l' .. i) end end";

fn run(node: &Node, script: &str) {
    let reply = Wire::connect(node.address()).unwrap().call(&["EVAL", script, "0"]).unwrap();
    assert!(reply.is_null(), "{reply:?}");
}

fn figure(node: &Node, field: &str) -> u64 {
    info(node.address(), field).expect("INFO has it")
}

#[test]
fn what_was_read_from_a_snapshot_counts_towards_the_limit() {
    let mut node = Node::start(&[]);
    run(&node, FILL);
    assert_eq!(say(node.address(), "SAVE"), "OK");
    node.kill();
    node.restart();
    assert_eq!(say(node.address(), "DBSIZE"), "80000");
    assert!(figure(&node, "used_memory") > 40_000_000);
}

#[test]
fn keys_that_are_left_move_together() {
    let node =
        Node::start(&["--active-defrag-ignore-bytes", "1mb", "--enable-debug-command", "yes"]);
    run(&node, FILL);
    run(&node, THIN_OUT);
    let (unused, digest) =
        (figure(&node, "allocator_frag_bytes"), say(node.address(), "DEBUG DIGEST"));
    assert!(unused > 25_000_000, "{unused}");
    assert_eq!(say(node.address(), "CONFIG SET activedefrag yes"), "OK");
    wait::until("all keys have moved", || {
        (figure(&node, "active_defrag_hits") >= 10_000).then_some(())
    });
    assert!(figure(&node, "allocator_frag_bytes") < unused / 4);
    assert_eq!(say(node.address(), "DEBUG DIGEST"), digest);
}

#[test]
fn memory_usage_counts_the_value() {
    let node = Node::start(&[]);
    assert_eq!(say(node.address(), "SETRANGE key 9999 x"), "10000");
    let bytes: u64 = say(node.address(), "MEMORY USAGE key").parse().expect("an integer");
    assert!(bytes >= 10_000, "{bytes}");
}
