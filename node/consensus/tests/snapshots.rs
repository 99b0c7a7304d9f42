//! Snapshots that cannot be written, and snapshots that cannot be read.

#[path = "common/cluster.rs"]
mod cluster;
mod common;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use cluster::Cluster;
use common::{Node, NodeConfig, RecordingMachine, Setup, TestAddressBook, run};
use quoris_consensus::{GroupError, GroupHandle};
use quoris_storage::disk::Fault;
use quoris_storage::{OpenMode, read_file};

/// Starts a single-node group and waits until the node leads.
async fn start_single_node(kept: u64) -> (NodeConfig, Node) {
    let home = NodeConfig::new(1, &TestAddressBook::default(), &Setup { kept, ..Setup::default() });
    let node = home.start().await;
    node.group.initialize(BTreeSet::from([1])).await.unwrap();
    node.wait_for_state("leads", |standing| standing.is_ready).await;
    (home, node)
}

/// Takes a snapshot and waits for it. With `kept == 0`, also waits for the purge.
async fn save(node: &Node, kept: u64) {
    let applied = node.group.status().applied;
    node.group.trigger_snapshot().await.unwrap();
    while node.group.status().snapshot < applied
        || kept == 0 && node.group.status().purged < applied
    {
        tokio::task::yield_now().await;
    }
}

/// Creates a stopped node with two snapshots, one entry before each and one after both.
async fn with_two_snapshots(kept: u64) -> NodeConfig {
    let (home, node) = start_single_node(kept).await;
    for entry in ["one", "two"] {
        node.propose(entry).await.unwrap();
        save(&node, kept).await;
    }
    node.propose("three").await.unwrap();
    node.kill(&home).await;
    home
}

fn files(home: &NodeConfig) -> Vec<PathBuf> {
    let dir = Path::new("snapshots");
    let names = home.disk.mount().list(dir).unwrap();
    names.iter().map(|name| dir.join(name)).collect()
}

/// Flips a bit of the state in the newest snapshot.
fn damage(home: &NodeConfig) -> PathBuf {
    let newest = files(home).pop().unwrap();
    let file = home.disk.mount().open(&newest, OpenMode::Read).unwrap();
    home.disk.corrupt(&newest, file.len().unwrap() - 10, 1).unwrap();
    newest
}

#[test]
fn corrupt_snapshot_falls_back_to_previous_if_log_reaches_back() {
    run(async {
        let home = with_two_snapshots(u64::MAX).await;
        let damaged = damage(&home);
        let node = home.start().await;
        node.applied(3).await;
        assert_eq!(node.machine.borrow().entries, ["one", "two", "three"]);
        assert!(!files(&home).contains(&damaged));
        assert!(files(&home).contains(&damaged.with_extension("rdb.damaged")));
    });
}

#[test]
fn startup_fails_if_log_does_not_reach_previous_snapshot() {
    run(async {
        let home = with_two_snapshots(0).await;
        let damaged = damage(&home);
        let before = files(&home);
        // Trying again changes nothing.
        for _ in 0..2 {
            let ledger = Rc::new(RefCell::new(RecordingMachine::default()));
            let outcomes = Arc::new(|_, _| {});
            let started = GroupHandle::start(home.options(), ledger, outcomes, &home.env()).await;
            let Err(GroupError::Gap(error)) = started else { panic!("the group must not start") };
            assert!(error.starts_with(&damaged.display().to_string()), "{error}");
            assert!(error.contains("does not reach back"), "{error}");
            assert_eq!(files(&home), before);
        }
        // Flipping the bit again repairs the file, and the node starts.
        damage(&home);
        home.start().await.applied(3).await;
    });
}

#[test]
fn snapshot_copied_from_a_peer_replaces_a_corrupt_one() {
    run(async {
        let mut cluster = Cluster::start(3, Setup::default()).await;
        cluster.write("one").await;
        cluster.agrees_on(1).await;
        let follower = 1 + cluster.leader().await.id % 3;
        save(&cluster.nodes[&follower], 0).await;
        cluster.kill(follower).await;
        damage(&cluster.configs[&follower]);

        cluster.write("two").await;
        let helper = cluster.leader().await;
        save(helper, 1).await;
        let helper = &cluster.configs[&helper.id];
        let newest = files(helper).pop().unwrap();
        let bytes = read_file(&*helper.disk.mount(), &newest).unwrap();
        let disk = cluster.configs[&follower].disk.mount();
        let copy = disk.open(&newest, OpenMode::CreateNew).unwrap();
        copy.write_all_at(&bytes, 0).unwrap();

        cluster.restart(follower).await;
        cluster.write("three").await;
        cluster.agrees_on(3).await;
    });
}

#[test]
fn full_disk_fails_only_the_snapshot() {
    run(async {
        let (home, node) = start_single_node(0).await;
        node.propose("one").await.unwrap();
        home.disk.fail_writes(Fault::NoSpace, 1);
        node.group.trigger_snapshot().await.unwrap();
        while node.group.snapshot_status().failures == 0 {
            tokio::task::yield_now().await;
        }
        assert!(node.group.snapshot_status().is_failing);
        assert_eq!(files(&home), Vec::<PathBuf>::new(), "the partial file must be removed");
        node.propose("two").await.unwrap();
        // An explicit request skips the retry backoff.
        save(&node, 0).await;
        assert!(!node.group.snapshot_status().is_failing);
        node.kill(&home).await;
        home.start().await.applied(2).await;
    });
}
