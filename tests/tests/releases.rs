//! The files that earlier releases have written load with the same contents.
//!
//! `tests/fixtures/releases/generate` adds those of a release.

use std::fs;
use std::path::{Path, PathBuf};

use quoris_tests::client::query_text;
use quoris_tests::node::{Node, copy_dir};
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/releases");
const ARGUMENTS: &[&str] = &["--enable-debug-command", "yes"];

fn releases() -> Vec<PathBuf> {
    let paths = fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path());
    let releases: Vec<_> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

fn read_line(path: &Path) -> String {
    fs::read_to_string(path).unwrap().trim().to_owned()
}

fn wait_for_reply(node: &Node, command: &str, expected: &str) {
    wait::until(command, || (query_text(node.address(), command) == expected).then_some(()));
}

fn assert_contents(node: &Node, digest_file: &Path) {
    // A write is applied after all stored entries.
    wait_for_reply(node, "DEL none", "0");
    wait_for_reply(node, "FCALL answer 0", "42");
    wait_for_reply(node, "AUTH reader any", "OK");
    let digest = query_text(node.address(), "DEBUG DIGEST");
    assert_eq!(digest, read_line(digest_file), "{}", digest_file.display());
}

fn restore(release: &Path, options: &[&str]) -> Node {
    let node = Node::start(ARGUMENTS);
    wait_for_reply(&node, "DEL none", "0");
    let (backup, address) = (release.join("backup"), node.address().to_string());
    let mut command = vec!["restore", "--yes", backup.to_str().unwrap(), &address];
    command.extend(options);
    cli(&command).success();
    node
}

#[test]
fn data_directory_is_replayed_and_keeps_its_version() {
    for release in releases() {
        let mut node = Node::prepare(&[], ARGUMENTS);
        copy_dir(&release.join("data"), &node.data_dir());
        node.restart();
        assert_contents(&node, &release.join("data.digest"));
        assert_eq!(
            read_line(&node.data_dir().join("node.id")),
            read_line(&release.join("data/node.id"))
        );
    }
}

#[test]
fn backup_is_restored() {
    for release in releases() {
        assert_contents(&restore(&release, &[]), &release.join("backup.digest"));
    }
}

#[test]
fn archive_is_replayed() {
    for release in releases() {
        let (archive, until) = (release.join("archive"), read_line(&release.join("archive.until")));
        let node = restore(&release, &["--archive", archive.to_str().unwrap(), "--until", &until]);
        assert_contents(&node, &release.join("data.digest"));
    }
}

#[test]
fn finalize_forgets_the_requests_that_needed_colocation() {
    let mut node = Node::prepare(&[], ARGUMENTS);
    node.enable_standalone_port();
    copy_dir(&Path::new(FIXTURES).join("0.1.0-rc.1/data"), &node.data_dir());
    node.restart();
    wait_for_reply(&node, "DEL none", "0");
    assert_eq!(query_text(node.standalone_address(), "MSET a 1 b 1"), "OK");
    let is_reported = || query_text(node.address(), "CLUSTER HEALTH").contains("mset");
    assert!(is_reported());
    query_text(node.address(), "CLUSTER FINALIZE");
    wait::until("the request is no longer reported", || (!is_reported()).then_some(()));
}
