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
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct DrainState {
    /// Whether this node is drained.
    local: watch::Sender<bool>,
    /// Peers that have reported being drained.
    peers: RefCell<BTreeSet<NodeId>>,
}

impl Cluster {
    pub fn is_drained(&self) -> bool {
        *self.drain_state.local.borrow()
    }

    /// Sets or clears the drain flag, and notifies all peers if it changed.
    pub fn set_drained(self: &Rc<Self>, is_drained: bool) {
        if self.drain_state.local.send_replace(is_drained) == is_drained {
            return;
        }
        for node in self.peer_ids() {
            self.tasks.spawn(pings::ping(Rc::clone(self), node));
        }
    }

    /// Records the drain flag from a peer's ping.
    pub(super) fn set_peer_drained(&self, node: NodeId, is_drained: bool) {
        let mut drained_peers = self.drain_state.peers.borrow_mut();
        if is_drained {
            drained_peers.insert(node);
        } else {
            drained_peers.remove(&node);
        }
    }

    /// Whether a peer is eligible for a leadership transfer, that is, has not reported being
    /// drained.
    pub fn may_lead(&self, node: RaftId) -> bool {
        let drained_peers = self.drain_state.peers.borrow();
        !drained_peers.iter().any(|drained| drained.raft_id() == node)
    }

    /// Transfers leadership of both groups, where this node holds it. A drained peer is chosen only
    /// as a last resort.
    pub async fn transfer_all_leadership(&self) {
        for group in self.shard_group().into_iter().chain(self.topology_group()) {
            if !group.is_leader() || !group.has_other_voters() {
                continue;
            }
            let mut result = group.transfer_to_best_voter(|node| self.may_lead(node)).await;
            if result.is_err() && group.is_leader() {
                result = group.transfer_to_best_voter(|_| true).await;
            }
            if let Err(error) = result {
                tracing::warn!(group = %group.group(), %error, "failed to transfer leadership");
            }
        }
    }
}

/// Background task that keeps a drained node from leading `group`.
pub(super) async fn enforce_drain(cluster: Rc<Cluster>, group: GroupHandle) {
    let mut drain_flag = cluster.drain_state.local.subscribe();
    // A drained node *abstains* (does not campaign) while the group has had a leader recently.
    let (mut leader_seen_at, mut is_abstaining) = (Instant::now(), false);
    let leaderless_timeout = cluster.timing().leaderless_timeout();
    let mut has_logged_failure = false;
    loop {
        let is_drained = *drain_flag.borrow_and_update();
        // `group.leader()` does not prove contact: a follower remembers a dead leader until an
        // election.
        let leader_contact =
            if group.is_leader() { Some(Instant::now()) } else { group.last_leader_contact() };
        leader_seen_at =
            leader_contact.map_or(leader_seen_at, |contact_at| contact_at.max(leader_seen_at));
        let should_abstain = is_drained && leader_seen_at.elapsed() < leaderless_timeout;
        if should_abstain != is_abstaining && !cluster.is_removed() {
            group.set_campaign_disabled(should_abstain);
            is_abstaining = should_abstain;
        }
        if !is_drained {
            // The sender lives in `cluster`, so the channel cannot close.
            let _ = drain_flag.changed().await;
            leader_seen_at = Instant::now();
            continue;
        }
        if group.is_leader()
            && group.has_other_voters()
            && let Err(error) = group.transfer_to_best_voter(|node| cluster.may_lead(node)).await
            && !std::mem::replace(&mut has_logged_failure, true)
        {
            tracing::info!(group = %group.group(), %error, "drained node could not transfer leadership");
        }
        has_logged_failure &= group.is_leader();
        sleep(CHECK_INTERVAL).await;
    }
}
