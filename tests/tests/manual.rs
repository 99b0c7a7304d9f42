//! Runs the `console` blocks of the manual. See `tests/manual.py` for the matching rules.

use std::process::Command;

use quoris_tests::binaries;

#[test]
fn manual_commands_produce_the_documented_output() {
    let node_binary = binaries::node();
    let output = Command::new("python3")
        .arg(binaries::root().join("tests/manual.py"))
        .arg(node_binary.parent().expect("the binary has a parent directory"))
        .output()
        .expect("python3 is installed");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}
