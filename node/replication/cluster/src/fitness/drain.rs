//! Draining: a node gives up leadership and avoids elections, so that its machine can be taken down
//! for maintenance.
//!
//! The drain flag is not persisted. Pings carry it to the other nodes, which then do not transfer
//! leadership to this node. A drained node still votes and replicates.
//! [`crate::fitness`] acts on the flag.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_consensus::{GroupError, GroupHandle};
use quoris_topology::NodeId;
use quoris_types::RaftId;

use crate::fitness::placement::Placement;
use crate::topology::groups::Groups;

/// Which nodes are drained.
pub struct Drain {
    groups: Rc<Groups>,
    placement: Rc<Placement>,
    /// Whether this node is drained.
    local: Cell<bool>,
    /// Peers that have reported being drained.
    drained_peers: RefCell<BTreeSet<NodeId>>,
}

impl Drain {
    pub(crate) fn new(groups: Rc<Groups>, placement: Rc<Placement>) -> Self {
        Self { groups, placement, local: Cell::default(), drained_peers: RefCell::default() }
    }

    /// Sets the drain flag and returns whether it changed.
    pub(crate) fn set_local(&self, is_drained: bool) -> bool {
        self.local.replace(is_drained) != is_drained
    }

    pub fn is_drained(&self) -> bool {
        self.local.get()
    }

    /// Records the drain flag from a peer's ping.
    pub(crate) fn set_peer_drained(&self, node: NodeId, is_drained: bool) {
        let mut drained_peers = self.drained_peers.borrow_mut();
        if is_drained {
            drained_peers.insert(node);
        } else {
            drained_peers.remove(&node);
        }
    }

    /// Whether a peer is eligible for a leadership transfer: it is neither drained nor a standby, and
    /// its priority is not 0.
    pub fn may_lead(&self, node: RaftId) -> bool {
        !self.is_peer_drained(node)
            && self.placement.priority(node) != 0
            && !self.placement.is_standby(node)
    }

    fn is_peer_drained(&self, node: RaftId) -> bool {
        self.drained_peers.borrow().iter().any(|drained| drained.raft_id() == node)
    }

    /// Transfers leadership of both groups, where this node holds it. A drained peer is chosen only
    /// as a last resort.
    pub async fn transfer_all_leadership(&self) {
        for group in self.groups.both() {
            if !group.is_leader() || !group.has_other_voters() {
                continue;
            }
            if let Err(error) = self.transfer_leadership(&group).await {
                tracing::warn!(group = %group.group(), %error, "failed to transfer leadership");
            }
        }
    }

    /// A peer with priority 0 is chosen only as a last resort.
    pub(crate) async fn transfer_to_undrained(
        &self,
        group: &GroupHandle,
    ) -> Result<(), GroupError> {
        let is_last_resort =
            |node| self.placement.priority(node) == 0 && !self.is_peer_drained(node);
        match group.transfer_to_best_voter(|node| self.may_lead(node)).await {
            Err(error) if group.is_leader() => {
                group.transfer_to_best_voter(is_last_resort).await.map_err(|_| error)
            }
            result => result,
        }
    }

    pub(crate) async fn transfer_leadership(&self, group: &GroupHandle) -> Result<(), GroupError> {
        match self.transfer_to_undrained(group).await {
            Err(_) if group.is_leader() => group.transfer_to_best_voter(|_| true).await,
            result => result,
        }
    }
}
