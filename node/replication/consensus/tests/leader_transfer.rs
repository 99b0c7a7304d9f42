//! Leadership transfer under write load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quoris_consensus::{Activity, GroupError, Role};
use quoris_types::RaftId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::common::cluster::Cluster;
use crate::common::{
    ClusterSetup, RecordingMachine, TIMEOUT, run, run_in_real_time, tolerant_timing,
};

#[test]
fn transfer_waits_for_in_flight_writes() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("before").await;
        let old_leader = cluster.leader().await;
        let target = 1 + old_leader.id % 3;
        let is_idle = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_idle);
        old_leader.group.set_activity_check(move || activity(flag.load(Ordering::Relaxed)));

        let mut transfer = Box::pin(old_leader.group.transfer_leader(target));
        while !old_leader.group.is_transferring_leadership() {
            assert!(futures::poll!(&mut transfer).is_pending());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let second_transfer = old_leader.group.transfer_leader(target).await;
        assert!(
            matches!(second_transfer, Err(GroupError::Refused(_))),
            "only one transfer may run: {second_transfer:?}"
        );
        let result = transfer.await;
        assert!(matches!(result, Err(GroupError::Refused(_))), "{result:?}");
        assert!(!old_leader.group.is_transferring_leadership());
        old_leader.propose("it still leads").await.unwrap();

        is_idle.store(true, Ordering::Relaxed);
        old_leader.group.transfer_leader(target).await.unwrap();
        assert_eq!(old_leader.group.leader(), Some(target));
        cluster.write("after").await;
        cluster.wait_for_agreement(3).await;
    });
}

#[test]
fn writes_held_during_transfers_never_fail() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let in_flight = Arc::new(AtomicUsize::new(0));
        for node in cluster.nodes.values() {
            let in_flight = Arc::clone(&in_flight);
            node.group.set_activity_check(move || activity(in_flight.load(Ordering::Relaxed) == 0));
        }
        let is_done = AtomicBool::new(false);
        let write = async {
            let mut written = 0;
            while !is_done.load(Ordering::Relaxed) {
                let leader = cluster.leader().await;
                if leader.group.is_transferring_leadership() || !leader.group.is_leader() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    continue;
                }
                in_flight.fetch_add(1, Ordering::Relaxed);
                leader.propose(format!("{written}")).await.expect("no transfer was in progress");
                in_flight.fetch_sub(1, Ordering::Relaxed);
                written += 1;
            }
            written
        };
        let transfers = async {
            for _ in 0..6 {
                let leader = cluster.leader().await;
                leader.group.transfer_leader(1 + leader.id % 3).await.unwrap();
            }
            is_done.store(true, Ordering::Relaxed);
        };
        let (written, ()) = tokio::join!(write, transfers);
        cluster.wait_for_agreement(written).await;
    });
}

#[test]
fn transfer_chooses_a_reachable_voter() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("before").await;
        let old_leader = cluster.leader().await.id;
        let (dead, alive) = (1 + old_leader % 3, 1 + (old_leader + 1) % 3);
        cluster.power_fail(dead).await;
        let group = cluster.nodes[&old_leader].group.clone();
        let no_candidate = group.transfer_to_best_voter(|_| false).await;
        assert!(matches!(no_candidate, Err(GroupError::Refused(_))), "{no_candidate:?}");
        group.transfer_to_best_voter(|_| true).await.unwrap();
        assert_eq!(group.leader(), Some(alive));
        let result = cluster.nodes[&alive].group.transfer_leader(dead).await;
        assert!(matches!(result, Err(GroupError::Refused(_))), "{result:?}");
        cluster.write("after").await;
    });
}

/// Restarts a node, which applies nothing until the result is dropped.
async fn restart_paused(cluster: &mut Cluster, id: RaftId) -> oneshot::Sender<()> {
    cluster.power_fail(id).await;
    let (resume, pause) = oneshot::channel();
    let mut machine = RecordingMachine::default();
    machine.pause = Some(pause);
    cluster.nodes.insert(id, cluster.configs[&id].start_with_machine(machine).await);
    resume
}

#[test]
fn transfer_waits_until_the_target_has_applied_its_log() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("before").await;
        let target = 1 + cluster.leader().await.id % 3;
        let resume = restart_paused(&mut cluster, target).await;
        let group = &cluster.leader().await.group;
        while group.probe_replication(TIMEOUT).await.is_none_or(|it| !it.contains(&target)) {}
        let result = group.transfer_leader(target).await;
        assert!(matches!(result, Err(GroupError::Refused(_))), "{result:?}");
        drop(resume);
        cluster.leader().await.group.transfer_leader(target).await.unwrap();
    });
}

#[test]
fn follower_counts_toward_the_quorum_while_it_applies_its_log() {
    run(async {
        let mut cluster = Cluster::start(2, ClusterSetup::default()).await;
        let follower = 1 + cluster.leader().await.id % 2;
        let _resume = restart_paused(&mut cluster, follower).await;
        cluster.nodes[&follower].group.set_campaign_disabled(true);
        cluster.write_many("entry", 3000).await;
    });
}

#[test]
fn leader_that_is_applying_its_log_transfers_leadership() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        let old_leader = cluster.leader().await.id;
        let (paused, other) = (1 + old_leader % 3, 1 + (old_leader + 1) % 3);
        let _resume = restart_paused(&mut cluster, paused).await;
        cluster.power_fail(other).await;
        // The paused node now has the longer log, so only it can be elected.
        cluster.write("before").await;
        cluster.power_fail(old_leader).await;
        cluster.restart(other).await;
        let node = &cluster.nodes[&paused];
        node.wait_for_state("is elected", |state| state.role == Role::Leader).await;
        tokio::select! {
            () = node.group.transfer_while_applying(|_| true) => panic!("the group has stopped"),
            leader = cluster.leader() => assert_eq!(leader.id, other),
        }
    });
}

#[test]
fn time_until_the_first_commit_does_not_count_as_applying() {
    const APPLY_DELAY_MAX: Duration = Duration::from_millis(100);
    run_in_real_time(async {
        let setup = ClusterSetup { timing: tolerant_timing(), ..ClusterSetup::default() };
        let cluster = Cluster::start(3, setup).await;
        cluster.write("before").await;
        cluster.wait_for_agreement(1).await;
        let old_leader = cluster.leader().await;
        let node = &cluster.nodes[&(1 + old_leader.id % 3)];
        let (_resume, pause) = oneshot::channel();
        node.machine.borrow_mut().pause = Some(pause);
        let (attempts, mut attempt) = mpsc::unbounded_channel();
        let record_attempt = |_| attempts.send(Instant::now()).is_err();
        let mut uncommitted_at = Instant::now();
        let delay_commit = async {
            node.wait_for_state("is elected", |state| state.role == Role::Leader).await;
            if node.group.lag_entries() == 0 {
                #[expect(clippy::disallowed_methods, reason = "all nodes run on this thread")]
                std::thread::sleep(APPLY_DELAY_MAX / 2);
                uncommitted_at = Instant::now();
            }
            attempt.recv().await.unwrap()
        };
        let elect = async { tokio::join!(old_leader.group.transfer_leader(node.id), delay_commit) };
        let attempted_at = tokio::select! {
            biased;
            () = node.group.transfer_while_applying(record_attempt) => panic!("the group stopped"),
            (_, attempted_at) = elect => attempted_at,
        };
        assert!(attempted_at >= uncommitted_at + APPLY_DELAY_MAX);
    });
}

fn activity(is_idle: bool) -> Activity {
    if is_idle { Activity::Idle } else { Activity::Writing }
}
