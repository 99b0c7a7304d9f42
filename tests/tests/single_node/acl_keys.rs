//! Repeated or misleading keywords cannot bypass ACL key checks.

use quoris_tests::client::{query_text, text};
use quoris_tests::node::Node;

use crate::single_node::memory_limits::pipeline;

#[test]
fn acl_checks_keys_that_command_actually_uses() {
    let node = Node::start(&[]);
    for line in [
        "ACL SETUSER app on nopass +@all ~app:* ~STREAMS",
        "GEOADD app:g 1 1 m",
        "SET other kept",
        "XADD secret 1-0 f v",
        "XGROUP CREATE secret g 0",
    ] {
        query_text(node.address(), line);
    }
    for line in [
        "GEORADIUS app:g 1 1 10 km STORE app:x STORE other",
        "GEORADIUSBYMEMBER app:g m 10 km STOREDIST app:x STOREDIST other",
        "XREADGROUP NOACK GROUP g STREAMS STREAMS secret >",
    ] {
        let replies = pipeline(&node, ["AUTH app x".to_owned(), line.to_owned()]);
        assert!(text(&replies[1]).contains("NOPERM"), "{line}: {:?}", replies[1]);
    }
    assert_eq!(query_text(node.address(), "GET other"), "kept");
}
