//! The permanent loss of a majority of one or all shards, and its repair by the procedure of
//! `cluster-cli recover`.
//!
//! In each shard the node with the most recent log survives, so no acknowledged write may be lost
//! and all invariants still hold. The topology group gets no such care: it may lose its quorum and
//! its latest entries. The operator interrupts the procedure at random and runs it again.

use std::rc::Rc;
use std::time::Duration;

use quoris_recovery::{Error, Recovery, Transport};
use quoris_resp::Reply;
use quoris_topology::Node;
use tokio::time::{sleep, timeout};

use super::{Fault, pick_index};
use crate::client::query;
use crate::harness::Harness;
use crate::nodes::{Nodes, shard_of};
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::trace::Trace;

const STEP_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct LoseMajority {
    /// The position of the affected shard in the topology, or `None` for all shards.
    shard: Option<usize>,
    /// Chooses the times at which the operator interrupts the procedure.
    seed: u64,
}

pub fn lose_majority(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let shard = rng.percent(50).then(|| pick_index(rng, spec.shards));
    Rc::new(LoseMajority { shard, seed: rng.next_u64() })
}

impl Fault for LoseMajority {
    fn begin(&self, harness: &mut Harness) {
        let Some(topology) = harness.nodes.topology() else { return };
        // The log of a node that is down cannot be compared.
        if harness.is_recovering.get() || harness.nodes.members().count() < topology.nodes().len() {
            return;
        }
        let shards = topology.shards().iter().enumerate();
        let shards = shards.filter(|(index, _)| self.shard.is_none_or(|shard| shard == *index));
        let victims: Vec<usize> = shards
            .flat_map(|(_, shard)| majority_of(&harness.nodes, &shard.id.to_string()))
            .collect();
        if victims.is_empty() {
            return;
        }
        harness.log(&format!("nodes {victims:?} are lost"));
        let survivors = harness.nodes.members().map(|(node, _)| node);
        let survivors: Vec<usize> = survivors.filter(|node| !victims.contains(node)).collect();
        victims.iter().for_each(|node| harness.nodes.lose(&mut harness.sim, *node));

        let (is_recovering, trace) = (Rc::clone(&harness.is_recovering), harness.trace.clone());
        let rng = Random::new(self.seed);
        is_recovering.set(true);
        harness.spawn_admin_task(async move |admin| {
            let addresses: Vec<String> =
                survivors.iter().map(|node| admin.address(*node)).collect();
            recover_with_interruptions(&addresses, &Connections(trace), rng).await;
            is_recovering.set(false);
        });
    }
}

/// Returns enough members of the shard to break its quorum, and spares those with the most recent
/// logs. Returns none unless all members are voters.
fn majority_of(nodes: &Nodes, shard: &str) -> Vec<usize> {
    let members: Vec<_> = nodes.members().filter(|(_, node)| shard_of(node) == shard).collect();
    let statuses = members.iter().map(|(index, node)| (*index, node.shard.status()));
    let mut statuses: Vec<_> = statuses.collect();
    let is_stable = statuses.iter().all(|(_, status)| {
        status.raft_state.voters.len() == members.len() && !status.raft_state.is_joint
    });
    // A leader that has committed an entry of the newest term has all acknowledged writes.
    let term = statuses.iter().map(|(_, status)| status.raft_state.term).max();
    let is_leader = |status: &quoris_consensus::GroupStatus| {
        status.raft_state.is_ready_leader && Some(status.raft_state.term) == term
    };
    let Some((_, leader)) = statuses.iter().find(|(_, status)| is_leader(status)) else {
        return Vec::new();
    };
    // So does a follower that has matched its whole log. It is preferred, as the harder case.
    let complete = |node: usize| {
        let id = members.iter().find(|(index, _)| *index == node)?.1.cluster().raft_id();
        leader.replicated.get(&id)?.filter(|matched| Some(matched.index) == leader.last_index)
    };
    let survivor = statuses.iter().find(|(node, _)| complete(*node).is_some());
    let survivor =
        survivor.or(statuses.iter().find(|(_, status)| is_leader(status))).map(|it| it.0);
    statuses.retain(|(node, _)| Some(*node) != survivor);
    let count = if is_stable { members.len().div_ceil(2) } else { 0 };
    statuses.into_iter().take(count).map(|(node, _)| node).collect()
}

async fn recover_with_interruptions(
    addresses: &[String],
    transport: &Connections,
    mut rng: Random,
) {
    loop {
        let limit = if rng.percent(50) { rng.millis(1, 1500) } else { Duration::MAX };
        let outcome = match timeout(limit, recover(addresses, transport, rng.next_u64())).await {
            Ok(Ok(()) | Err(Error::NothingToRecover)) => return transport.report("done"),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "interrupted".to_owned(),
        };
        transport.report(&outcome);
        sleep(RETRY_DELAY).await;
    }
}

async fn recover(addresses: &[String], transport: &Connections, run: u64) -> Result<(), Error> {
    let mut recovery = Recovery::diagnose(transport, addresses, run, STEP_TIMEOUT).await?;
    recovery.plan().steps.iter().for_each(|step| transport.report(step));
    recovery.restore_quorums().await?;
    let ownership = recovery.reconcile_slots().await?;
    assert!(
        ownership.as_ref().is_none_or(|it| it.missing.is_empty() && it.outdated.is_empty()),
        "the shards have lost nothing, but the recovery finds {ownership:?}"
    );
    recovery.complete(ownership).await
}

struct Connections(Trace);

impl Transport for &Connections {
    async fn call(&self, address: &str, request: &str) -> Result<Vec<u8>, String> {
        match query(address, &["CLUSTER", "RECOVER", request], STEP_TIMEOUT).await {
            Ok(Reply::Bulk(reply)) => Ok(reply),
            reply => Err(format!("{address}: {reply:?}")),
        }
    }

    fn address_of(&self, node: &Node) -> String {
        format!("{}:{}", node.host, node.port)
    }

    fn report(&self, step: &str) {
        self.0.add_line(turmoil::sim_elapsed().unwrap_or_default(), &format!("recover: {step}"));
    }
}
