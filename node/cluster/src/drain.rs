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

use quoris_bus::Timing;
use quoris_consensus::GroupHandle;
use quoris_topology::NodeId;
use quoris_types::RaftId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::groups::Groups;
use crate::membership::Membership;

/// How often a drained node checks whether it has become leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Which nodes are drained.
pub struct Drain {
    groups: Rc<Groups>,
    membership: Rc<Membership>,
    timing: Timing,
    /// Whether this node is drained.
    local: watch::Sender<bool>,
    /// Peers that have reported being drained.
    drained_peers: RefCell<BTreeSet<NodeId>>,
}

impl Drain {
    pub(crate) fn new(groups: Rc<Groups>, membership: Rc<Membership>, timing: Timing) -> Self {
        Self {
            groups,
            membership,
            timing,
            local: watch::Sender::default(),
            drained_peers: RefCell::default(),
        }
    }

    /// Sets the drain flag and returns whether it changed.
    pub(crate) fn set_local(&self, is_drained: bool) -> bool {
        self.local.send_replace(is_drained) != is_drained
    }

    pub fn is_drained(&self) -> bool {
        *self.local.borrow()
    }

    /// Records the drain flag from a peer's ping.
    pub(super) fn set_peer_drained(&self, node: NodeId, is_drained: bool) {
        let mut drained_peers = self.drained_peers.borrow_mut();
        if is_drained {
            drained_peers.insert(node);
        } else {
            drained_peers.remove(&node);
        }
    }

    /// Whether a peer is eligible for a leadership transfer, that is, has not reported being
    /// drained.
    pub fn may_lead(&self, node: RaftId) -> bool {
        let drained_peers = self.drained_peers.borrow();
        !drained_peers.iter().any(|drained| drained.raft_id() == node)
    }

    /// Transfers leadership of both groups, where this node holds it. A drained peer is chosen only
    /// as a last resort.
    pub async fn transfer_all_leadership(&self) {
        for group in self.groups.both() {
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
pub(super) async fn enforce_drain(drain: Rc<Drain>, group: GroupHandle) {
    let mut drain_flag = drain.local.subscribe();
    // A drained node *abstains* (does not campaign) while the group has had a leader recently.
    let (mut leader_seen_at, mut is_abstaining) = (Instant::now(), false);
    let leaderless_timeout = drain.timing.leaderless_timeout();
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
        if should_abstain != is_abstaining && !drain.membership.is_removed() {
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
            && let Err(error) = group.transfer_to_best_voter(|node| drain.may_lead(node)).await
            && !std::mem::replace(&mut has_logged_failure, true)
        {
            tracing::info!(group = %group.group(), %error, "drained node could not transfer leadership");
        }
        has_logged_failure &= group.is_leader();
        sleep(CHECK_INTERVAL).await;
    }
}
