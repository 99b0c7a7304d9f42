//! Snapshots that cannot be written, cannot be read, or are not needed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use quoris_consensus::{GroupError, GroupHandle};
use quoris_proto::raft as wire;
use quoris_proto::raft::raft_client::RaftClient;
use quoris_storage::disk::Fault;
use quoris_storage::{OpenMode, read_file};
use tonic::Request;
use tonic::transport::Endpoint;

use crate::common::cluster::Cluster;
use crate::common::{
    CLUSTER, ClusterSetup, Node, NodeConfig, RecordingMachine, SECRET, TestAddressBook, run,
};

/// Starts a single-node group and waits until the node leads.
async fn start_single_node(retained_bytes: u64) -> (NodeConfig, Node) {
    let config = NodeConfig::new(
        1,
        &TestAddressBook::default(),
        &ClusterSetup { retained_bytes, ..ClusterSetup::default() },
    );
    let node = config.start().await;
    node.group.initialize(BTreeSet::from([1])).await.unwrap();
    node.wait_for_state("leads", |state| state.is_ready_leader).await;
    (config, node)
}

/// Takes a snapshot and waits for it. With `retained_bytes == 0`, also waits for the purge.
async fn take_snapshot(node: &Node, retained_bytes: u64) {
    let applied = node.group.status().applied;
    node.group.trigger_snapshot().await.unwrap();
    while node.group.status().snapshot < applied
        || retained_bytes == 0 && node.group.status().purged < applied
    {
        tokio::task::yield_now().await;
    }
}

/// Creates a stopped node with two snapshots, one entry before each and one after both.
async fn stopped_node_with_two_snapshots(retained_bytes: u64) -> NodeConfig {
    let (config, node) = start_single_node(retained_bytes).await;
    for entry in ["one", "two"] {
        node.propose(entry).await.unwrap();
        take_snapshot(&node, retained_bytes).await;
    }
    node.propose("three").await.unwrap();
    node.power_fail(&config).await;
    config
}

fn snapshot_files(config: &NodeConfig) -> Vec<PathBuf> {
    let dir = Path::new("snapshots");
    let names = config.disk.mount().list(dir).unwrap();
    names.iter().map(|name| dir.join(name)).collect()
}

/// Flips a bit of the state in the newest snapshot.
fn corrupt_newest_snapshot(config: &NodeConfig) -> PathBuf {
    let newest = snapshot_files(config).pop().unwrap();
    let file = config.disk.mount().open(&newest, OpenMode::Read).unwrap();
    config.disk.corrupt(&newest, file.len().unwrap() - 10, 1).unwrap();
    newest
}

#[test]
fn corrupt_snapshot_falls_back_to_previous_if_log_reaches_back() {
    run(async {
        let config = stopped_node_with_two_snapshots(u64::MAX).await;
        let corrupt_path = corrupt_newest_snapshot(&config);
        let node = config.start().await;
        node.wait_for_applied(3).await;
        assert_eq!(node.machine.borrow().entries, ["one", "two", "three"]);
        assert!(!snapshot_files(&config).contains(&corrupt_path));
        assert!(snapshot_files(&config).contains(&corrupt_path.with_extension("rdb.damaged")));
    });
}

#[test]
fn startup_fails_if_log_does_not_reach_previous_snapshot() {
    run(async {
        let config = stopped_node_with_two_snapshots(0).await;
        let corrupt_path = corrupt_newest_snapshot(&config);
        let before = snapshot_files(&config);
        // Trying again changes nothing.
        for _ in 0..2 {
            let machine = Rc::new(RefCell::new(RecordingMachine::default()));
            let on_outcome = Arc::new(|_, _| {});
            let result =
                GroupHandle::start(config.options(), machine, on_outcome, &config.env()).await;
            let Err(GroupError::Gap(error)) = result else { panic!("the group must not start") };
            assert!(error.starts_with(&corrupt_path.display().to_string()), "{error}");
            assert!(error.contains("does not reach back"), "{error}");
            assert_eq!(snapshot_files(&config), before);
        }
        // Flipping the bit again repairs the file, and the node starts.
        corrupt_newest_snapshot(&config);
        config.start().await.wait_for_applied(3).await;
    });
}

#[test]
fn snapshot_copied_from_a_peer_replaces_a_corrupt_one() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("one").await;
        cluster.wait_for_agreement(1).await;
        let follower = 1 + cluster.leader().await.id % 3;
        take_snapshot(&cluster.nodes[&follower], 0).await;
        cluster.power_fail(follower).await;
        corrupt_newest_snapshot(&cluster.configs[&follower]);

        cluster.write("two").await;
        let donor = cluster.leader().await;
        take_snapshot(donor, 1).await;
        let donor = &cluster.configs[&donor.id];
        let newest = snapshot_files(donor).pop().unwrap();
        let bytes = read_file(&*donor.disk.mount(), &newest).unwrap();
        let disk = cluster.configs[&follower].disk.mount();
        let copy = disk.open(&newest, OpenMode::CreateNew).unwrap();
        copy.write_all_at(&bytes, 0).unwrap();

        cluster.restart(follower).await;
        cluster.write("three").await;
        cluster.wait_for_agreement(3).await;
    });
}

#[test]
fn full_disk_fails_only_the_snapshot() {
    run(async {
        let (config, node) = start_single_node(0).await;
        node.propose("one").await.unwrap();
        config.disk.fail_writes(Fault::NoSpace, 1);
        node.group.trigger_snapshot().await.unwrap();
        while node.group.snapshot_status().failures == 0 {
            tokio::task::yield_now().await;
        }
        assert!(node.group.snapshot_status().is_failing);
        assert_eq!(
            snapshot_files(&config),
            Vec::<PathBuf>::new(),
            "the partial file must be removed"
        );
        node.propose("two").await.unwrap();
        // An explicit request skips the retry backoff.
        take_snapshot(&node, 0).await;
        assert!(!node.group.snapshot_status().is_failing);
        node.power_fail(&config).await;
        config.start().await.wait_for_applied(2).await;
    });
}

/// The stream has no data, so an attempt to install the snapshot would fail.
#[test]
fn follower_skips_a_snapshot_whose_entries_it_has() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let last = cluster.write("one").await;
        cluster.wait_for_agreement(1).await;
        let leader = cluster.leader().await.id;
        let follower = cluster.nodes.values().find(|node| node.id != leader).unwrap();
        let term = follower.group.status().raft_state.term.0;
        let header = wire::SnapshotHeader {
            route: Some(wire::Route {
                cluster_id: CLUSTER.to_owned(),
                group_id: "shard".to_owned(),
                from: leader,
                to: follower.id,
                is_in_memory: false,
            }),
            // A later term is accepted even if there has been an election meanwhile.
            vote: Some(wire::Vote { term: term + 100, node: leader, committed: true }),
            last: Some(wire::LogId { term: last.term.0, index: last.index.0 }),
            membership: Some(wire::Membership::default()),
            total_bytes: 100,
            ..Default::default()
        };
        let (vote, part) = (header.vote, Some(wire::snapshot_chunk::Part::Header(header)));
        let mut request = Request::new(futures::stream::iter([wire::SnapshotChunk { part }]));
        request.metadata_mut().insert("quoris-cluster-secret", SECRET.parse().unwrap());
        let address = cluster.address_book.0.lock().unwrap()[&follower.id];
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let mut client = RaftClient::new(endpoint.connect().await.unwrap());
        assert_eq!(client.install_snapshot(request).await.unwrap().into_inner().vote, vote);
        assert_eq!(follower.machine.borrow().restore_count, 0);
    });
}
