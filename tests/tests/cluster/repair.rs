//! `cluster-cli repair` rebuilds a node with a corrupt snapshot or log from its peers.

use std::fs;
use std::path::{Path, PathBuf};

use quoris_tests::cluster::Cluster;
use quoris_tests::tool::cli;

use super::snapshot::FORGETFUL;
use super::writer::Writer;

/// Returns the newest file with this extension.
fn newest(dir: &Path, extension: &str) -> PathBuf {
    let files =
        fs::read_dir(dir).expect("it exists").map(|it| it.expect("read file").path());
    let files = files.filter(|path| path.extension().is_some_and(|it| it == extension));
    files.max().expect("there is one")
}

fn flip_a_bit(path: &Path, at: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(path).expect("read file");
    let at = at(bytes.len());
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("write file");
}

/// Corrupts a stopped follower, asserts that it refuses to start, repairs it, and returns the
/// output of `repair`.
fn comes_back(cluster: &mut Cluster, damage: impl Fn(&Path)) -> String {
    let leader = cluster.leaders()[0];
    let follower = (leader + 1) % 3;
    let writer = Writer::start(cluster, "a disk fails");
    super::snapshot::make_snapshots(cluster);
    cluster.nodes[follower].kill();
    let data = cluster.nodes[follower].data();
    damage(&data);
    let refused = cluster.nodes[follower].run_to_end();
    assert!(refused.stderr.contains("cluster-cli repair"), "{refused:?}");
    let (dir, others) = (data.to_str().expect("valid UTF-8"), cluster.addresses());
    let running = cli(&["repair", dir, &others[follower].to_string()]);
    assert_ne!(running.code, Some(0), "the follower itself is down: {running:?}");
    let said = cli(&["repair", dir, &others[leader].to_string()]).success();
    cluster.nodes[follower].restart();
    // The repaired node must count toward the quorum again.
    cluster.nodes[3 - leader - follower].kill();
    writer.wait_for_rounds(1);
    cluster.nodes[3 - leader - follower].restart();
    cluster.wait_until_whole();
    writer.finish().is_all_there(cluster);
    let busy = cli(&["repair", dir, &others[leader].to_string()]);
    assert!(busy.stderr.contains("locked by a running node"), "{busy:?}");
    said
}

#[test]
fn a_node_with_a_damaged_snapshot_is_repaired() {
    FORGETFUL.lend(|cluster| {
        let said = comes_back(cluster, |data| {
            flip_a_bit(&newest(&data.join("snapshots"), "rdb"), |len| len / 2);
        });
        assert!(!said.contains("damaged"), "{said}");
    });
}

#[test]
fn a_node_with_a_damaged_log_is_repaired() {
    FORGETFUL.lend(|cluster| {
        let said = comes_back(cluster, |data| {
            // Corrupt the first record, so that it cannot be mistaken for a torn tail.
            flip_a_bit(&newest(&data.join("aof"), "aof"), |_| 110);
        });
        assert!(said.contains("aof.damaged-"), "{said}");
    });
}
