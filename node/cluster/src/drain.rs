//! Draining: a node gives up leadership and avoids elections, so that its machine can be taken down
//! for maintenance.
//!
//! The drain flag is not persisted. Pings carry it to the other nodes, which then do not transfer
//! leadership to this node. A drained node still votes and replicates.
//!
//! Draining is best-effort. If no other member can be elected because their logs are incomplete, a
//! drained leader is better than none. A drained node therefore campaigns after a period without a
//! leader, and transfers leadership as soon as another member has caught up.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupHandle, RaftId};
use quoris_topology::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Cluster, pings};

/// How often a drained node checks whether it has become leader.
const LOOK: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Drained {
    /// Whether this node is drained.
    is_on: watch::Sender<bool>,
    /// Peers that have reported being drained.
    others: RefCell<BTreeSet<NodeId>>,
}

impl Cluster {
    pub fn is_drained(&self) -> bool {
        *self.drained.is_on.borrow()
    }

    /// Sets or clears the drain flag, and notifies all peers if it changed.
    pub fn set_drained(self: &Rc<Self>, is_on: bool) {
        if self.drained.is_on.send_replace(is_on) == is_on {
            return;
        }
        for node in self.others() {
            self.tasks.spawn(pings::ping(Rc::clone(self), node));
        }
    }

    /// Records the drain flag from a peer's ping.
    pub(super) fn hear_drained(&self, node: NodeId, is_on: bool) {
        let mut others = self.drained.others.borrow_mut();
        if is_on {
            others.insert(node);
        } else {
            others.remove(&node);
        }
    }

    /// Whether a peer is eligible for a leadership transfer, that is, has not reported being
    /// drained.
    pub fn may_lead(&self, node: RaftId) -> bool {
        let others = self.drained.others.borrow();
        !others.iter().any(|drained| drained.raft_id() == node)
    }

    /// Transfers leadership of both groups, where this node holds it. A drained peer is chosen only
    /// as a last resort.
    pub async fn hand_over_all(&self) {
        for group in self.shard_group().into_iter().chain(self.topology_group()) {
            if !group.is_leader() || !group.has_other_voters() {
                continue;
            }
            let mut handed_over = group.hand_over(|node| self.may_lead(node)).await;
            if handed_over.is_err() && group.is_leader() {
                handed_over = group.hand_over(|_| true).await;
            }
            if let Err(error) = handed_over {
                tracing::warn!(group = %group.group(), %error, "failed to transfer leadership");
            }
        }
    }
}

/// Background task that keeps a drained node from leading `group`.
pub(super) async fn keep_drained(cluster: Rc<Cluster>, group: GroupHandle) {
    let mut orders = cluster.drained.is_on.subscribe();
    let (mut led_at, mut is_back) = (Instant::now(), false);
    let leaderless_max = cluster.timing().leaderless_timeout();
    let mut has_reported = false;
    loop {
        let is_drained = *orders.borrow_and_update();
        // `group.leader()` is no evidence: a follower remembers a dead leader until an election.
        let evidence = if group.is_leader() { Some(Instant::now()) } else { group.heard_leader() };
        led_at = evidence.map_or(led_at, |at| at.max(led_at));
        let stands_back = is_drained && led_at.elapsed() < leaderless_max;
        if stands_back != is_back && !cluster.is_removed() {
            group.stand_back(stands_back);
            is_back = stands_back;
        }
        if !is_drained {
            // The sender lives in `cluster`, so the channel cannot close.
            let _ = orders.changed().await;
            led_at = Instant::now();
            continue;
        }
        if group.is_leader()
            && group.has_other_voters()
            && let Err(error) = group.hand_over(|node| cluster.may_lead(node)).await
            && !std::mem::replace(&mut has_reported, true)
        {
            tracing::info!(group = %group.group(), %error, "drained node could not transfer leadership");
        }
        has_reported &= group.is_leader();
        sleep(LOOK).await;
    }
}
