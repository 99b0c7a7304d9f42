//! Memory accounting and active defragmentation with the real allocator.

use quoris_tests::client::{RespConnection, info, query_text};
use quoris_tests::node::Node;
use quoris_tests::wait;

/// A script that writes 20 MB of strings, and as much in lists.
const FILL: &str = "local value = string.rep('x', 500) for i = 1, 40000 do
    redis.call('set', 's' .. i, value, 'ex', 100000) redis.call('rpush', 'l' .. i, value) end";
/// A script that deletes seven of eight keys, which leaves a key on nearly every page.
const DELETE_MOST: &str =
    "for i = 1, 40000 do if i % 8 > 0 then redis.call('del', 's' .. i, 'l' .. i) end end";

fn run_script(node: &Node, script: &str) {
    let reply =
        RespConnection::connect(node.address()).unwrap().call(&["EVAL", script, "0"]).unwrap();
    assert!(reply.is_null(), "{reply:?}");
}

fn info_field(node: &Node, field: &str) -> u64 {
    info(node.address(), field).expect("INFO has the field")
}

#[test]
fn data_loaded_from_snapshot_counts_as_used_memory() {
    let mut node = Node::start(&[]);
    run_script(&node, FILL);
    assert_eq!(query_text(node.address(), "SAVE"), "OK");
    node.kill();
    node.restart();
    assert_eq!(query_text(node.address(), "DBSIZE"), "80000");
    assert!(info_field(&node, "used_memory") > 40_000_000);
}

#[test]
fn active_defrag_reduces_fragmentation() {
    let node =
        Node::start(&["--active-defrag-ignore-bytes", "1mb", "--enable-debug-command", "yes"]);
    run_script(&node, FILL);
    run_script(&node, DELETE_MOST);
    let (fragmented_bytes, digest) =
        (info_field(&node, "allocator_frag_bytes"), query_text(node.address(), "DEBUG DIGEST"));
    assert!(fragmented_bytes > 25_000_000, "{fragmented_bytes}");
    assert_eq!(query_text(node.address(), "CONFIG SET activedefrag yes"), "OK");
    wait::until("all keys are defragmented", || {
        let is_compact = info_field(&node, "allocator_frag_bytes") < fragmented_bytes / 4;
        (is_compact && info_field(&node, "active_defrag_hits") >= 10_000).then_some(())
    });
    assert_eq!(query_text(node.address(), "DEBUG DIGEST"), digest);
}

#[test]
fn active_defrag_moves_the_elements_of_large_collections() {
    let node =
        Node::start(&["--active-defrag-ignore-bytes", "1mb", "--enable-debug-command", "yes"]);
    run_script(
        &node,
        "local long = string.rep('x', 700) for i = 1, 20000 do redis.call('hset', 'h', i, long)
         redis.call('sadd', 's', long .. i) redis.call('zadd', 'z', i, long .. i) end",
    );
    run_script(
        &node,
        "local long = string.rep('x', 700) for i = 1, 20000 do if i % 8 > 0 then
         redis.call('hdel', 'h', i) redis.call('srem', 's', long .. i)
         redis.call('zrem', 'z', long .. i) end end",
    );
    wait::until("the script's undo log is freed", || {
        (info_field(&node, "lazyfree_pending_objects") == 0).then_some(())
    });
    let (fragmented_bytes, digest) =
        (info_field(&node, "allocator_frag_bytes"), query_text(node.address(), "DEBUG DIGEST"));
    assert!(fragmented_bytes > 15_000_000, "{fragmented_bytes}");
    assert_eq!(query_text(node.address(), "CONFIG SET activedefrag yes"), "OK");
    wait::until("all collections are defragmented", || {
        (info_field(&node, "allocator_frag_bytes") < fragmented_bytes / 3).then_some(())
    });
    assert_eq!(query_text(node.address(), "DEBUG DIGEST"), digest);
}

#[test]
fn memory_usage_counts_the_value() {
    let node = Node::start(&[]);
    assert_eq!(query_text(node.address(), "SETRANGE key 9999 x"), "10000");
    let bytes: u64 =
        query_text(node.address(), "MEMORY USAGE key").parse().expect("the reply is an integer");
    assert!(bytes >= 10_000, "{bytes}");
}
