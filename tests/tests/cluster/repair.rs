//! `cluster-cli repair` rebuilds a node with a corrupt snapshot or log from its peers.

use std::fs;
use std::path::{Path, PathBuf};

use quoris_tests::client::info;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

use super::snapshot::{newest_segment_start, short_log_cluster};
use super::writer::Writer;

/// Returns the newest file with this extension.
fn newest_file(dir: &Path, extension: &str) -> Option<PathBuf> {
    let files = fs::read_dir(dir)
        .ok()?
        .map(|entry| entry.expect("failed to read a directory entry").path());
    let files = files.filter(|path| path.extension().is_some_and(|actual| actual == extension));
    files.max()
}

fn flip_a_bit(path: &Path, offset_for: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(path).expect("failed to read the file");
    let offset = offset_for(bytes.len());
    bytes[offset] ^= 1;
    fs::write(path, bytes).expect("failed to write the file");
}

/// Kills a node at a moment when it has a snapshot, and several records in its newest segment.
/// Requires ongoing writes.
fn kill_with_snapshot_and_records(node: &mut Node) {
    wait::until("the node has files to corrupt", || {
        newest_file(&node.data_dir().join("snapshots"), "rdb")?;
        let applied: u64 = info(node.address(), "quoris_applied_index")?;
        node.signal("-STOP");
        let has_records = applied >= newest_segment_start(node) + 10;
        if !has_records {
            node.signal("-CONT");
        }
        has_records.then_some(())
    });
    node.kill();
}

/// Corrupts a stopped follower, asserts that it refuses to start, repairs it, and returns the
/// output of `repair`.
fn corrupt_and_repair(cluster: &mut Cluster, damage: impl Fn(&Path)) -> String {
    let leader = cluster.leaders()[0];
    let follower = (leader + 1) % 3;
    let writer = Writer::start_paced(cluster, "a disk fails");
    super::snapshot::make_snapshots(cluster);
    kill_with_snapshot_and_records(&mut cluster.nodes[follower]);
    let data = cluster.nodes[follower].data_dir();
    damage(&data);
    let failed_start = cluster.nodes[follower].run_until_exit();
    assert!(failed_start.stderr.contains("cluster-cli repair"), "{failed_start:?}");
    let (dir, addresses) = (data.to_str().expect("the text is UTF-8"), cluster.addresses());
    let repair_from_itself = cli(&["repair", dir, &addresses[follower].to_string()]);
    assert_ne!(
        repair_from_itself.code,
        Some(0),
        "the follower itself is down: {repair_from_itself:?}"
    );
    let output = cli(&["repair", dir, &addresses[leader].to_string()]).success();
    cluster.nodes[follower].restart();
    // The repaired node must count toward the quorum again.
    cluster.nodes[3 - leader - follower].kill();
    writer.wait_for_rounds(1);
    cluster.nodes[3 - leader - follower].restart();
    cluster.wait_until_healthy();
    writer.finish().assert_present(cluster);
    let repair_while_running = cli(&["repair", dir, &addresses[leader].to_string()]);
    assert!(
        repair_while_running.stderr.contains("locked by a running node"),
        "{repair_while_running:?}"
    );
    output
}

#[test]
fn repairs_corrupt_snapshot() {
    let cluster = &mut short_log_cluster();
    let output = corrupt_and_repair(cluster, |data| {
        flip_a_bit(
            &newest_file(&data.join("snapshots"), "rdb").expect("there is a snapshot"),
            |len| len / 2,
        );
    });
    assert!(!output.contains("damaged"), "{output}");
}

#[test]
fn repairs_corrupt_log() {
    let cluster = &mut short_log_cluster();
    let output = corrupt_and_repair(cluster, |data| {
        // Corrupt the first record, so that it cannot be mistaken for a torn tail.
        flip_a_bit(&newest_file(&data.join("aof"), "aof").expect("there is a segment"), |_| 110);
    });
    assert!(output.contains("aof.damaged-"), "{output}");
}
