//! The test kit fails a test whose node crashes, even if the test does not notice.

use quoris_tests::client::query;
use quoris_tests::node::Node;
use quoris_tests::wait;

#[test]
#[should_panic(expected = "DEBUG ABORT-ON-APPLY")]
fn panic_fails_the_test_whatever_the_log_destination() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let log = log.path().to_str().unwrap();
    let node = Node::start(&["--enable-debug-command", "yes", "--logfile", log]);
    let _ = query(node.address(), "DEBUG ABORT-ON-APPLY");
}

#[test]
#[should_panic(expected = "crashed (signal Some(9))")]
fn panic_fails_the_test_if_the_node_is_killed_before_it_aborts() {
    let launcher = r#"echo "thread 'main' panicked at here" >&2; exec "$@""#;
    Node::start_with_launcher(&["sh", "-c", launcher, "sh"], &[]).kill();
}

#[test]
#[should_panic(expected = "crashed (signal Some(6))")]
fn abort_fails_the_test_unless_it_is_the_allowed_crash() {
    let mut node = Node::start(&[]);
    node.allow_crash("DEBUG ABORT-ON-APPLY", "other crashes must still be detected");
    node.signal("-ABRT");
    wait::until("the node has exited", || node.has_exited().then_some(()));
}

#[test]
#[should_panic(expected = "bytes was not admitted")]
fn large_allocation_beyond_the_checked_limit_fails_the_test() {
    let node = Node::start_with_launcher(&["env", "QUORIS_CHECK_ALLOCATIONS=150000000"], &[]);
    let _ = query(node.address(), "SETRANGE key 150000000 x");
}
