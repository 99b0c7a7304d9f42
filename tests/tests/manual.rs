//! Runs the `console` blocks of the manual. See `tests/manual.py` for the matching rules.

use std::process::Command;

use quoris_tests::{binaries, prerequisite};

const EXIT_SKIPPED: i32 = 77;

#[test]
fn manual_commands_produce_the_documented_output() {
    let node_binary = binaries::node();
    let output = Command::new("python3")
        .arg(binaries::root().join("tests/manual.py"))
        .arg(node_binary.parent().expect("the binary has a parent directory"))
        .output()
        .expect("python3 is installed");
    if output.status.code() == Some(EXIT_SKIPPED) {
        return prerequisite::skip("this machine cannot create Linux namespaces");
    }
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}
