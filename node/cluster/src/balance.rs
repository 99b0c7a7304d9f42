//! Leaders that go back where they are wanted, once all is quiet.
//!
//! After a failure the other machines lead what the one that failed did lead, and nobody changes that of
//! his own accord when it is back. So each leader looks now and then whether the cluster would be better
//! off with another one. All know the same, and so come to the same: whom [`better_leader`] names hands
//! over, and nobody else does anything.
//!
//! There is no hurry. As long as anything changes, a leader or who answers, nothing is moved for a good
//! while; and each move is a change itself.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::GroupHandle;
use quoris_topology::{LeaderHints, NodeId, better_leader};
use tokio::time::{Instant, sleep};

use super::Cluster;

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);

/// For how long all has to be quiet, in the times after which a node has failed.
const CALM: u32 = 10;

/// What leaders are chosen by, and what says that all is quiet.
#[derive(PartialEq)]
struct Situation {
    leaders: LeaderHints,
    /// Those who answer and may lead.
    fit: BTreeSet<NodeId>,
}

/// Gives up the shard's leadership where others need it less, for as long as the node runs.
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
            // It would hand leadership back at once.
            continue;
        }
        tracing::info!("node {heir} is to lead this shard: its machine has fewer leaders");
        if let Err(error) = group.transfer_leader(heir.raft_id()).await {
            tracing::info!("hand leadership over to node {heir}: {error}");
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

    /// Who is to lead this node's shard, if that is the next change to make.
    fn better_leader(&self, situation: &Situation) -> Option<NodeId> {
        let leader_of = |shard: &_| situation.leaders.leader_of(shard);
        let may_lead = |node| situation.fit.contains(&node);
        let (shard, heir) = better_leader(&self.topology(), leader_of, may_lead)?;
        (shard == self.formation.shard().id).then_some(heir)
    }
}
