//! A follower of a scripted leader: assumptions about openraft, and requests that are stale or
//! invalid.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use prost::Message as _;
use quoris_bus::TrafficClass;
use quoris_consensus::{MUTED_LOG_TARGETS, NOISY_LOG_TARGETS};
use quoris_proto::raft as wire;
use quoris_storage::{SnapshotMeta, Snapshots};
use quoris_types::{LogIndex, RaftId, Term};

use crate::common::{CLUSTER, ClusterSetup, Node, NodeConfig, TestAddressBook, run, stamp_of};

/// It has no address, so the follower cannot call it.
const LEADER: RaftId = 77;

/// Starts a node with entries 0 to 4 of term 1, of which the first two are applied.
async fn start_follower() -> (NodeConfig, Node) {
    let config = NodeConfig::new(1, &TestAddressBook::default(), &ClusterSetup::default());
    let node = config.start().await;
    let commit = Some(wire::LogId { term: 1, index: 1 });
    assert!(is_accepted(&node, wire::AppendRequest { commit, ..request(1, None, 0..5) }).await);
    while node.group.status().applied.is_none_or(|applied| applied.index < LogIndex(1)) {
        tokio::task::yield_now().await;
    }
    (config, node)
}

/// Appends entries of `term` after the entry of term 1 at index `previous`.
fn request(term: u64, previous: Option<u64>, indexes: Range<u64>) -> wire::AppendRequest {
    let stamp = stamp_of(b"x");
    let entry = |index| wire::Entry {
        term,
        index,
        kind: wire::entry::Kind::Batch.into(),
        now_ms: stamp.now_ms,
        seed: stamp.seed,
        engine_version: stamp.engine_version,
        payload: "x".into(),
        ..Default::default()
    };
    wire::AppendRequest {
        route: Some(wire::Route {
            cluster_id: CLUSTER.to_owned(),
            group_id: "shard".to_owned(),
            from: LEADER,
            to: 1,
            is_in_memory: false,
        }),
        vote: Some(wire::Vote { term, node: LEADER, committed: true }),
        prev: previous.map(|index| wire::LogId { term: 1, index }),
        entries: indexes.map(entry).collect(),
        ..Default::default()
    }
}

async fn is_accepted(node: &Node, request: wire::AppendRequest) -> bool {
    let mut client = node.peers.raft_client(node.id, TrafficClass::Entries).unwrap();
    let mut replies = client.append_stream(tokio_stream::once(request)).await.unwrap().into_inner();
    let result = replies.message().await.ok().flatten().and_then(|reply| reply.result);
    matches!(result, Some(wire::append_reply::Result::Matched(_)))
}

#[test]
fn entries_after_a_gap_are_refused_without_stopping_the_group() {
    run(async {
        let (_config, node) = start_follower().await;
        assert!(!is_accepted(&node, request(1, Some(4), 6..8)).await);
        assert!(is_accepted(&node, request(1, Some(4), 5..8)).await);
    });
}

#[test]
fn leader_that_contradicts_an_applied_entry_stops_the_follower() {
    run(async {
        let (_config, node) = start_follower().await;
        assert!(is_accepted(&node, request(2, Some(1), 2..3)).await, "entry 2 is not committed");
        assert!(!is_accepted(&node, request(3, Some(0), 1..3)).await);
        node.wait_for_state("has stopped", |state| state.fault.is_some()).await;
    });
}

#[test]
fn start_discards_a_log_that_a_received_snapshot_supersedes() {
    run(async {
        let (config, node) = start_follower().await;
        assert!(is_accepted(&node, request(2, None, 0..0)).await);
        node.power_fail(&config).await;
        let membership = Some(wire::Membership::default());
        let header = wire::SnapshotHeader { membership, ..Default::default() };
        let meta = SnapshotMeta {
            group: "shard".to_owned(),
            index: LogIndex(3),
            term: Term(2),
            membership: header.encode_to_vec().into(),
        };
        let snapshots = Snapshots::open(config.disk.mount(), Path::new("snapshots"), "shard");
        snapshots.unwrap().begin_write(&meta).unwrap().finish().unwrap();

        let node = config.start().await;
        let last = node.group.log_end_and_voters().await.unwrap().0.unwrap();
        assert_eq!((last.term, last.index), (meta.term, meta.index));
    });
}

#[test]
fn forced_membership_commits_the_whole_log_without_a_restart() {
    run(async {
        let (_config, node) = start_follower().await;
        node.group.force_membership(Term(100), BTreeSet::new()).await.unwrap();
        node.wait_for_state("leads", |state| state.is_ready_leader).await;
        assert_eq!(node.machine.borrow().entries.len(), 5);
    });
}

/// Such requests may have been sent before the follower started.
#[test]
fn commit_indexes_in_append_requests_do_not_end_the_catch_up() {
    run(async {
        let (_config, node) = start_follower().await;
        for index in [2, 4, 4] {
            let commit = Some(wire::LogId { term: 1, index });
            let heartbeat = wire::AppendRequest { commit, ..request(1, Some(4), 0..0) };
            assert!(is_accepted(&node, heartbeat).await);
            node.wait_for_applied(index as usize + 1).await;
            assert!(node.group.is_catching_up());
        }
    });
}

/// Cargo only warns if openraft asks for a version that the patch does not provide.
#[test]
fn openraft_uses_the_histogram_stub() {
    let packages = include_str!("../../../../Cargo.lock").split("[[");
    let found: Vec<_> = packages.filter(|it| it.contains("name = \"base2histogram\"")).collect();
    let is_stub = |it: &str| it.starts_with("package") && !it.contains("source =");
    assert!(matches!(found[..], [package] if is_stub(package)), "{found:?}");
}

/// `tracing` names each log statement `event <file>:<line>`, and its target is the module's path.
#[test]
fn filtered_log_targets_are_openraft_modules_that_log() {
    let program = std::fs::read(std::env::current_exe().unwrap()).unwrap();
    let program = String::from_utf8_lossy(&program);
    let files = program.split("event ").filter_map(|rest| rest.split(':').next());
    let files: Vec<_> =
        files.filter_map(|file| file.rsplit_once("/openraft")?.1.split_once("/src/")).collect();
    for target in NOISY_LOG_TARGETS.into_iter().chain(MUTED_LOG_TARGETS) {
        let module = target.strip_prefix("openraft::").unwrap().replace("::", "/");
        assert!(files.iter().any(|(_, file)| file.starts_with(&module)), "{target} does not log");
    }
}
