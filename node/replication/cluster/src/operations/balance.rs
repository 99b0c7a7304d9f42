//! Rebalances shard leaders across machines while the cluster is stable.
//!
//! When a machine fails, other machines take over its shards and keep them after it returns. Each
//! leader therefore checks periodically whether a transfer would improve the balance. All nodes
//! have the same inputs and compute the same result, so only the leader that
//! [`next_leader_transfer`] selects acts.
//!
//! Any change of a leader or of a node's reachability restarts a quiet period, during which no
//! transfer happens. A transfer is such a change too.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::GroupHandle;
use quoris_env::next_tick;
use quoris_topology::{LeaderHints, NodeId, next_leader_transfer};
use tokio::time::Instant;

use crate::cluster::Cluster;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The length of the quiet period, in multiples of the failure timeout.
const QUIET_PERIOD_FACTOR: u32 = 10;

/// The inputs to leader balancing. Any change restarts the quiet period.
#[derive(PartialEq)]
struct BalanceInputs {
    leaders: LeaderHints,
    /// Nodes that are reachable and not drained for maintenance.
    eligible: BTreeSet<NodeId>,
}

/// Background task that transfers this shard's leadership when that improves the balance.
pub(crate) async fn balance_leaders(cluster: Rc<Cluster>, group: GroupHandle) {
    // The current inputs, and when they last changed.
    let mut stable_since = (cluster.balance_inputs(), Instant::now());
    loop {
        next_tick(CHECK_INTERVAL).await;
        let inputs = cluster.balance_inputs();
        if inputs != stable_since.0 {
            stable_since = (inputs, Instant::now());
        }
        let options = cluster.view.options();
        let is_stable = stable_since.1.elapsed()
            >= cluster.peers.timing().failure_timeout() * QUIET_PERIOD_FACTOR;
        if !options.balances_leaders || !is_stable || !group.is_leader() {
            continue;
        }
        let Some(successor) = cluster.balance_target(&stable_since.0) else { continue };
        let skew = group.clock_skew(cluster.clock.unix_ms());
        if skew.is_some_and(|skew| skew.is_outlier(successor.raft_id())) {
            // A leader with a skewed clock would transfer leadership back immediately.
            continue;
        }
        tracing::info!(to = %successor, "transferring leadership to a machine with fewer leaders");
        if let Err(error) = group.transfer_leader(successor.raft_id()).await {
            tracing::info!(to = %successor, %error, "failed to transfer leadership");
        }
        stable_since.1 = Instant::now();
    }
}

impl Cluster {
    fn balance_inputs(&self) -> BalanceInputs {
        let (health, now) = (self.monitor.detector(), Instant::now());
        let is_eligible = |node: &NodeId| {
            health.unresponsive_for(*node, now).is_zero() && self.drain.may_lead(node.raft_id())
        };
        let mut eligible: BTreeSet<NodeId> =
            self.view.peer_ids().into_iter().filter(is_eligible).collect();
        if !self.drain.is_drained() {
            eligible.insert(self.view.local_id());
        }
        BalanceInputs { leaders: self.leaders.hints().clone(), eligible }
    }

    /// Returns the new leader if the next transfer in the cluster concerns this node's shard.
    fn balance_target(&self, inputs: &BalanceInputs) -> Option<NodeId> {
        let leader_of = |shard: &_| inputs.leaders.leader_of(shard);
        let may_lead = |node| inputs.eligible.contains(&node);
        let (shard, successor) = next_leader_transfer(&self.view.topology(), leader_of, may_lead)?;
        (shard == self.view.shard_id()).then_some(successor)
    }
}
