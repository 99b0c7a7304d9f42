//! Membership changes and node failures under write load.

use quoris_consensus::DesiredMembership;
use quoris_types::RaftId;
use tokio::time::Instant;

use crate::common::cluster::Cluster;
use crate::common::{ClusterSetup, NodeConfig, TIMEOUT, run};

/// Reconciles the membership on the current leader, with writes between the steps, until the group
/// has these voters.
async fn converge_to(cluster: &Cluster, voters: &[RaftId], write_count: &mut usize) {
    let desired = DesiredMembership {
        voters: voters.iter().copied().collect(),
        ..DesiredMembership::default()
    };
    let converged = async {
        loop {
            let leader = cluster.leader().await;
            if desired.is_satisfied_by(&leader.group.watch().borrow()) {
                return;
            }
            // The leader may have changed or a change may be in progress. The loop retries.
            let _ = leader.group.reconcile_membership(&desired, Instant::now()).await;
            cluster.write(format!("{write_count}")).await;
            *write_count += 1;
        }
    };
    let converged = tokio::time::timeout(TIMEOUT, converged).await;
    converged.unwrap_or_else(|_| panic!("the group did not converge to {voters:?}"));
}

#[test]
fn membership_can_grow_replace_a_dead_node_and_shrink_under_writes() {
    run(async {
        let setup = ClusterSetup { snapshot_log_bytes: 20_000, ..ClusterSetup::default() };
        let mut cluster = Cluster::start(1, setup.clone()).await;
        let mut write_count = 0;
        for id in 2..=6 {
            let config = NodeConfig::new(id, &cluster.address_book, &setup);
            cluster.configs.insert(id, config);
        }
        // `restart` also starts a node that has never run.
        for id in 2..=3 {
            cluster.restart(id).await;
        }
        converge_to(&cluster, &[1, 2, 3], &mut write_count).await;
        let dead = cluster.leader().await.id;
        cluster.power_fail(dead).await;
        cluster.restart(4).await;
        let alive: Vec<RaftId> = (1..=4).filter(|id| *id != dead).collect();
        converge_to(&cluster, &alive, &mut write_count).await;
        for id in 5..=6 {
            cluster.restart(id).await;
        }
        let five_voters: Vec<RaftId> = (1..=6).filter(|id| *id != dead).collect();
        converge_to(&cluster, &five_voters, &mut write_count).await;
        // The current leader is removed too.
        let leader = cluster.leader().await.id;
        let sole_voter = five_voters.iter().copied().find(|id| *id != leader).unwrap();
        converge_to(&cluster, &[sole_voter], &mut write_count).await;
        for id in five_voters.into_iter().filter(|id| *id != sole_voter) {
            cluster.power_fail(id).await;
        }
        cluster.write("last").await;
        let entries = cluster.wait_for_agreement(write_count + 1).await;
        let expected = (0..write_count).map(|number| number.to_string());
        assert!(entries.iter().zip(expected).all(|(entry, number)| *entry == number));
    });
}

/// A leader can learn of a member before it learns its address. A retry without a delay would
/// never let another task run.
#[test]
fn learner_with_an_unknown_address_catches_up_once_it_is_known() {
    run(async {
        let setup = ClusterSetup::default();
        let mut cluster = Cluster::start(1, setup.clone()).await;
        cluster.nodes[&1].group.add_learner(2).await.unwrap();
        cluster.write_many("before", 10).await;
        cluster.configs.insert(2, NodeConfig::new(2, &cluster.address_book, &setup));
        cluster.restart(2).await;
        cluster.nodes[&2].wait_for_applied(10).await;
    });
}
