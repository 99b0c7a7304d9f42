//! Files from before the first release are refused unchanged, and the advice in the error works.
//!
//! `tests/fixtures/development-build` has the data directory, a backup and the archive of one node
//! of such a build, with the keys that [`assert_has_data`] reads.

use std::fs;
use std::path::Path;

use quoris_tests::client::{RespConnection, query_text, text};
use quoris_tests::node::Node;
use quoris_tests::subprocess::{ProcessOutput, cli, run};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/development-build");
const SNAPSHOT: &str = "data/snapshots/00000000000000000010-00000000000000000001.rdb";
const ADVICE: &str = "cluster-cli restore --replace FILE";

fn copy_fixture(name: &str, dir: &Path) -> String {
    fs::create_dir_all(dir).unwrap();
    let dir = dir.to_str().unwrap();
    run("cp", &["-r", &format!("{FIXTURES}/{name}/."), dir], "").success();
    dir.to_owned()
}

fn assert_unchanged(name: &str, dir: &str) {
    run("diff", &["-r", &format!("{FIXTURES}/{name}"), dir], "").success();
}

fn assert_refused(output: &ProcessOutput, advice: &str) {
    assert!(output.code.is_some_and(|code| code != 0), "{output:#?}");
    assert!(
        output.stderr.contains("development build") && output.stderr.contains(advice),
        "{output:#?}"
    );
}

fn assert_has_data(node: &Node) {
    let mut connection = RespConnection::connect(node.address()).unwrap();
    for (command, expected) in [
        ("GET string", "value"),
        ("PEXPIRETIME string", "32503680000000"),
        ("HGET hash field", "value"),
        ("SCARD set", "3"),
        ("XLEN stream", "1"),
        ("LINDEX list 1", "b"),
        ("FCALL answer 0", "42"),
        ("SELECT 1", "OK"),
        ("GETDEL other", "value"),
    ] {
        let reply = connection.call(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!(text(&reply), expected, "{command}");
    }
}

fn carry_over(file: &str, target: &Node) {
    let (file, address) = (format!("{FIXTURES}/{file}"), target.address().to_string());
    cli(&["restore", "--replace", "--yes", &file, &address]).success();
    assert_has_data(target);
}

#[test]
fn data_directory_is_refused_and_its_snapshot_is_restored() {
    let mut node = Node::prepare(&[], &[]);
    let dir = copy_fixture("data", &node.data_dir());
    // The ports of two nodes must not overlap, although the refusal precedes listening.
    node.set_ports([node.address().port(), node.address().port() + 2]);
    for arguments in [&[][..], &["--nodes", "2"], &["--persistence", "none"]] {
        node.set_arguments(arguments);
        assert_refused(&node.run_until_exit(), ADVICE);
    }
    assert_refused(&cli(&["repair", "--accept-loss", &dir]), ADVICE);
    assert_unchanged("data", &dir);
    carry_over(SNAPSHOT, &Node::start(&[]));
}

#[test]
fn backup_is_refused_and_its_files_are_restored() {
    let node = Node::start(&[]);
    let (repository, address) = (node.dir().join("repository"), node.address().to_string());
    let dir = copy_fixture("backup", &repository.join("backups/000001-20261231T120000Z-00000000"));
    assert_refused(&cli(&["restore", "--yes", &dir, &address]), ADVICE);
    assert_refused(&cli(&["backup", "verify", &dir]), ADVICE);
    assert_refused(&cli(&["backup", "push", repository.to_str().unwrap(), &address]), ADVICE);
    assert_eq!(fs::read_dir(repository.join("backups")).unwrap().count(), 1);
    assert_unchanged("backup", &dir);
    // The file of a second shard finds the keys and functions of the first.
    for _ in 0..2 {
        carry_over("backup/shard-d74160a97ca0-index-10.rdb", &node);
    }
}

#[test]
fn log_and_archive_are_refused() {
    for dir in ["data", "archive/d74160a97ca0173b5215554a39e0ec3a5c097a3a"] {
        assert_refused(&cli(&["log", "print", &format!("{FIXTURES}/{dir}")]), "restore --until");
    }
}

/// The file records engine version 14. A node that adopted it could not apply its own writes.
#[test]
fn snapshot_is_imported_without_its_engine_version() {
    let mut node = Node::prepare(&[], &[]);
    fs::copy(format!("{FIXTURES}/{SNAPSHOT}"), node.data_dir().join("dump.rdb")).unwrap();
    node.restart();
    assert_has_data(&node);
}

#[test]
fn node_is_refused_before_it_is_recorded() {
    let node = Node::start(&[]);
    let (id, unversioned_key) = ("f".repeat(40), "B".repeat(42) + "A=");
    let invite = format!("CLUSTER INVITE {id} 127.0.0.1 1 2 KEY {unversioned_key}");
    let reply = query_text(node.address(), &invite);
    assert!(reply.contains("development build"), "{reply}");
    assert!(!query_text(node.address(), "CLUSTER NODES").contains(&id));
}
