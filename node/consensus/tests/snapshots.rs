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
use common::{Book, Home, Ledger, Node, Setup, run};
use quoris_consensus::{GroupError, GroupHandle};
use quoris_storage::disk::Fault;
use quoris_storage::{OpenMode, read_file};

/// Starts a single-node group and waits until the node leads.
async fn alone(kept: u64) -> (Home, Node) {
    let home = Home::new(1, &Book::default(), &Setup { kept, ..Setup::default() });
    let node = home.start().await;
    node.group.initialize(BTreeSet::from([1])).await.unwrap();
    node.standing("leads", |standing| standing.is_ready).await;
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
async fn with_two_snapshots(kept: u64) -> Home {
    let (home, node) = alone(kept).await;
    for entry in ["one", "two"] {
        node.propose(entry).await.unwrap();
        save(&node, kept).await;
    }
    node.propose("three").await.unwrap();
    node.kill(&home).await;
    home
}

fn files(home: &Home) -> Vec<PathBuf> {
    let dir = Path::new("snapshots");
    let names = home.disk.mount().list(dir).unwrap();
    names.iter().map(|name| dir.join(name)).collect()
}

/// Flips a bit of the state in the newest snapshot.
fn damage(home: &Home) -> PathBuf {
    let newest = files(home).pop().unwrap();
    let file = home.disk.mount().open(&newest, OpenMode::Read).unwrap();
    home.disk.corrupt(&newest, file.len().unwrap() - 10, 1).unwrap();
    newest
}

#[test]
fn a_damaged_snapshot_gives_way_to_the_one_before_if_the_log_reaches_back() {
    run(async {
        let home = with_two_snapshots(u64::MAX).await;
        let damaged = damage(&home);
        let node = home.start().await;
        node.applied(3).await;
        assert_eq!(node.ledger.borrow().entries, ["one", "two", "three"]);
        assert!(!files(&home).contains(&damaged));
        assert!(files(&home).contains(&damaged.with_extension("rdb.damaged")));
    });
}

#[test]
fn a_log_that_does_not_reach_back_is_not_started_from() {
    run(async {
        let home = with_two_snapshots(0).await;
        let damaged = damage(&home);
        let before = files(&home);
        // Trying again changes nothing.
        for _ in 0..2 {
            let ledger = Rc::new(RefCell::new(Ledger::default()));
            let outcomes = Arc::new(|_, _| {});
            let started = GroupHandle::start(home.options(), ledger, outcomes, &home.world()).await;
            let Err(GroupError::Gap(problem)) = started else { panic!("the group must not start") };
            assert!(problem.starts_with(&damaged.display().to_string()), "{problem}");
            assert!(problem.contains("does not reach back"), "{problem}");
            assert_eq!(files(&home), before);
        }
        // Flipping the bit again repairs the file, and the node starts.
        damage(&home);
        home.start().await.applied(3).await;
    });
}

#[test]
fn a_snapshot_of_another_node_brings_a_damaged_one_back() {
    run(async {
        let mut cluster = Cluster::start(3, Setup::default()).await;
        cluster.write("one").await;
        cluster.agrees_on(1).await;
        let follower = 1 + cluster.leader().await.id % 3;
        save(&cluster.nodes[&follower], 0).await;
        cluster.kill(follower).await;
        damage(&cluster.homes[&follower]);

        cluster.write("two").await;
        let helper = cluster.leader().await;
        save(helper, 1).await;
        let helper = &cluster.homes[&helper.id];
        let newest = files(helper).pop().unwrap();
        let bytes = read_file(&*helper.disk.mount(), &newest).unwrap();
        let disk = cluster.homes[&follower].disk.mount();
        let copy = disk.open(&newest, OpenMode::CreateNew).unwrap();
        copy.write_all_at(&bytes, 0).unwrap();

        cluster.restart(follower).await;
        cluster.write("three").await;
        cluster.agrees_on(3).await;
    });
}

#[test]
fn a_full_disk_costs_a_snapshot_and_nothing_else() {
    run(async {
        let (home, node) = alone(0).await;
        node.propose("one").await.unwrap();
        home.disk.fail_writes(Fault::NoSpace, 1);
        node.group.trigger_snapshot().await.unwrap();
        while node.group.saving().failures == 0 {
            tokio::task::yield_now().await;
        }
        assert!(node.group.saving().is_failing);
        assert_eq!(files(&home), Vec::<PathBuf>::new(), "the partial file must be removed");
        node.propose("two").await.unwrap();
        // An explicit request skips the retry backoff.
        save(&node, 0).await;
        assert!(!node.group.saving().is_failing);
        node.kill(&home).await;
        home.start().await.applied(2).await;
    });
}
