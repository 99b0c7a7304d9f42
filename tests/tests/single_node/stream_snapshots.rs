//! Streams with unusual ID metadata can be loaded from a snapshot.

use quoris_tests::client::query_text;
use quoris_tests::node::Node;

use crate::single_node::memory_limits::{pipeline, restart_and_check_key_count};

#[test]
fn streams_survive_snapshot_after_xdel_and_xsetid() {
    let mut node = Node::start(&[]);
    for (key, lines) in [
        ("x", ["XDEL x 3-0", "XSETID x 3-0 MAXDELETEDID 1-0", "XSETID x 2-0"]),
        ("y", ["XDEL y 3-0", "XTRIM y MINID 3-0", "XLEN y"]),
    ] {
        pipeline(&node, (1..=3).map(|ms| format!("XADD {key} {ms}-0 f v")));
        pipeline(&node, lines.map(str::to_owned));
    }
    // Two snapshots, so that the log no longer reaches back to the start.
    for _ in 0..2 {
        query_text(node.address(), "INCR n");
        assert_eq!(query_text(node.address(), "SAVE"), "OK");
    }
    restart_and_check_key_count(&mut node);
    assert!(!node.log().contains("damaged"), "{}", node.log());
    assert_eq!(query_text(node.address(), "XLEN x"), "2");
}
