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
use quoris_topology::{LeaderHints, NodeId, better_leader};
use tokio::time::{Instant, sleep};

use super::Cluster;

const LOOK: Duration = Duration::from_secs(1);

/// The length of the quiet period, in multiples of the failure timeout.
const CALM: u32 = 10;

/// The inputs to leader balancing. Any change restarts the quiet period.
#[derive(PartialEq)]
struct Situation {
    leaders: LeaderHints,
    /// Nodes that are reachable and not drained.
    fit: BTreeSet<NodeId>,
}

/// Background task that transfers this shard's leadership when that improves the balance.
pub(super) async fn keep_balance(cluster: Rc<Cluster>, group: GroupHandle) {
    let mut last = (cluster.situation(), Instant::now());
    loop {
        sleep(LOOK).await;
        let now = cluster.situation();
        if now != last.0 {
            last = (now, Instant::now());
        }
        let options = cluster.options();
        let is_calm = last.1.elapsed() >= cluster.timing().failure_timeout() * CALM;
        if !options.balances_leaders || !is_calm || !group.is_leader() {
            continue;
        }
        let Some(heir) = cluster.better_leader(&last.0) else { continue };
        let skew = group.clock_skew(cluster.clock.unix_ms());
        if skew.is_some_and(|skew| skew.is_outlier(heir.raft_id())) {
            // A leader with a skewed clock would transfer leadership back immediately.
            continue;
        }
        tracing::info!(to = %heir, "transferring leadership to a machine with fewer leaders");
        if let Err(error) = group.transfer_leader(heir.raft_id()).await {
            tracing::info!(to = %heir, %error, "failed to transfer leadership");
        }
        last.1 = Instant::now();
    }
}

impl Cluster {
    fn situation(&self) -> Situation {
        let (health, now) = (self.health.borrow(), Instant::now());
        let is_fit = |node: &NodeId| {
            health.silent_for(*node, now).is_zero() && self.may_lead(node.raft_id())
        };
        let mut fit: BTreeSet<NodeId> = self.others().into_iter().filter(is_fit).collect();
        if !self.is_drained() {
            fit.insert(self.formation.me());
        }
        Situation { leaders: self.hints.borrow().clone(), fit }
    }

    /// Returns the new leader if the next transfer in the cluster concerns this node's shard.
    fn better_leader(&self, situation: &Situation) -> Option<NodeId> {
        let leader_of = |shard: &_| situation.leaders.leader_of(shard);
        let may_lead = |node| situation.fit.contains(&node);
        let (shard, heir) = better_leader(&self.topology(), leader_of, may_lead)?;
        (shard == self.formation.shard().id).then_some(heir)
    }
}
