//! `cluster-cli repair` rebuilds a node with a corrupt snapshot or log from its peers.

use std::fs;
use std::path::{Path, PathBuf};

use quoris_tests::cluster::Cluster;
use quoris_tests::subprocess::cli;

use super::snapshot::short_log_cluster;
use super::writer::Writer;

/// Returns the newest file with this extension.
fn newest(dir: &Path, extension: &str) -> PathBuf {
    let files =
        fs::read_dir(dir).expect("list directory").map(|entry| entry.expect("read file").path());
    let files = files.filter(|path| path.extension().is_some_and(|actual| actual == extension));
    files.max().expect("a file has this extension")
}

fn flip_a_bit(path: &Path, offset_for: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(path).expect("read file");
    let offset = offset_for(bytes.len());
    bytes[offset] ^= 1;
    fs::write(path, bytes).expect("write file");
}

/// Corrupts a stopped follower, asserts that it refuses to start, repairs it, and returns the
/// output of `repair`.
fn corrupt_and_repair(cluster: &mut Cluster, damage: impl Fn(&Path)) -> String {
    let leader = cluster.leaders()[0];
    let follower = (leader + 1) % 3;
    let writer = Writer::start(cluster, "a disk fails");
    super::snapshot::make_snapshots(cluster);
    cluster.nodes[follower].kill();
    let data = cluster.nodes[follower].data_dir();
    damage(&data);
    let refused = cluster.nodes[follower].run_until_exit();
    assert!(refused.stderr.contains("cluster-cli repair"), "{refused:?}");
    let (dir, others) = (data.to_str().expect("valid UTF-8"), cluster.addresses());
    let running = cli(&["repair", dir, &others[follower].to_string()]);
    assert_ne!(running.code, Some(0), "the follower itself is down: {running:?}");
    let output = cli(&["repair", dir, &others[leader].to_string()]).success();
    cluster.nodes[follower].restart();
    // The repaired node must count toward the quorum again.
    cluster.nodes[3 - leader - follower].kill();
    writer.wait_for_rounds(1);
    cluster.nodes[3 - leader - follower].restart();
    cluster.wait_until_healthy();
    writer.finish().assert_present(cluster);
    let busy = cli(&["repair", dir, &others[leader].to_string()]);
    assert!(busy.stderr.contains("locked by a running node"), "{busy:?}");
    output
}

#[test]
fn repairs_corrupt_snapshot() {
    let cluster = &mut short_log_cluster();
    let output = corrupt_and_repair(cluster, |data| {
        flip_a_bit(&newest(&data.join("snapshots"), "rdb"), |len| len / 2);
    });
    assert!(!output.contains("damaged"), "{output}");
}

#[test]
fn repairs_corrupt_log() {
    let cluster = &mut short_log_cluster();
    let output = corrupt_and_repair(cluster, |data| {
        // Corrupt the first record, so that it cannot be mistaken for a torn tail.
        flip_a_bit(&newest(&data.join("aof"), "aof"), |_| 110);
    });
    assert!(output.contains("aof.damaged-"), "{output}");
}
