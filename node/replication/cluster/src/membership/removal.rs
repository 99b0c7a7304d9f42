//! How a node learns that it was removed from its cluster.
//!
//! The node may apply the entry that removes it. If it misses that entry, because it was down or
//! was dropped from the topology group first, the reply to its next ping tells it; the topology
//! remembers removed nodes forever. From then on the node serves no data, and it persists that
//! fact.
//!
//! A removed node keeps voting, because shrinking a group of two to one needs both members. Ping
//! replies therefore also say whether any Raft group still has the node as a member, and
//! `CLUSTER RESET` waits until none does.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use quoris_topology::{NodeId, ShardId};
use quoris_types::RaftId;
use serde::{Deserialize, Serialize};

use super::Membership;
use crate::local::bootstrap_config::{self, BootstrapConfigError};
use crate::topology::view::RoutingChange;

/// Tells a removed node about its removal, in the reply to its ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovalNotice {
    /// One of the sender's Raft groups may still have the removed node as a member.
    is_counted: bool,
    /// The removed node's whole shard has left the cluster, so its vote is no longer needed there.
    is_disbanded: bool,
}

/// This node's knowledge of its own removal.
#[derive(Debug, Default)]
pub(crate) struct Removal {
    is_removed: Cell<bool>,
    /// The latest notice from each peer. One that counts this node is kept only while the peer
    /// responds.
    notices: RefCell<BTreeMap<NodeId, RemovalNotice>>,
}

impl Removal {
    /// Restores the state from the persisted flag.
    pub(crate) fn new(is_removed: bool) -> Self {
        Self { is_removed: Cell::new(is_removed), notices: RefCell::default() }
    }

    /// A node that has left the topology is no longer pinged, so only its release stays valid.
    fn current_notices(
        &self,
        is_peer: impl Fn(&NodeId) -> bool,
    ) -> BTreeMap<NodeId, RemovalNotice> {
        let mut notices = self.notices.borrow().clone();
        notices.retain(|node, notice| is_peer(node) || !notice.is_counted);
        notices
    }
}

impl Membership {
    /// Whether this node knows that it was removed. A removed node serves no data.
    pub fn is_removed(&self) -> bool {
        self.removal.is_removed.get()
    }

    /// Whether this node may discard its Raft state: it was removed, and no responsive peer still
    /// counts it as a member. If its shard still exists and has other voters, one of them must
    /// confirm that, because other nodes do not know the shard's configuration.
    pub fn can_reset(&self) -> bool {
        let peers = self.view.peer_ids();
        let notices = self.removal.current_notices(|node| peers.contains(node));
        let is_shard_peer = |node: &NodeId| {
            self.groups.shard_group().is_some_and(|group| group.has_member(node.raft_id()))
        };
        let is_shard_removed = notices.values().any(|notice| notice.is_disbanded);
        let is_still_member = notices
            .iter()
            .any(|(node, notice)| notice.is_counted && !(is_shard_removed && is_shard_peer(node)));
        let has_peers = self.groups.shard_group().is_some_and(|group| group.has_other_voters());
        let is_confirmed = is_shard_removed || !has_peers || notices.keys().any(is_shard_peer);
        self.is_fenced()
            || self.is_removed() && !notices.is_empty() && !is_still_member && is_confirmed
    }

    /// Marks the node to be wiped and given a new ID at its next start.
    ///
    /// # Errors
    /// Returns an error if the bootstrap configuration file cannot be written. The reset may or may
    /// not happen then.
    pub fn schedule_reset(&self) -> Result<(), BootstrapConfigError> {
        bootstrap_config::schedule_reset(
            &*self.disk,
            &self.dir,
            self.view.bootstrap_config().plan(),
        )
    }

    /// Builds the notice for a removed node that has sent a ping.
    ///
    /// Returns `None` if this node would count it but has been released itself. Its groups then
    /// receive no more membership changes, so the notice would block the other node forever.
    pub(crate) fn removal_notice_for(
        &self,
        node: RaftId,
        shard: Option<ShardId>,
    ) -> Option<RemovalNotice> {
        let is_disbanded = shard.is_some_and(|shard| self.view.topology().shard(shard).is_none());
        let is_counted = self.groups.may_have_member(node);
        (!is_counted || !self.can_reset()).then_some(RemovalNotice { is_counted, is_disbanded })
    }

    /// Records the removal notice, or its absence, in a peer's reply.
    pub(crate) fn on_removal_notice(&self, from: NodeId, notice: Option<RemovalNotice>) {
        let Some(notice) = notice else {
            // The peer does not know of the removal, possibly because it was removed too.
            self.removal.notices.borrow_mut().remove(&from);
            return;
        };
        self.removal.notices.borrow_mut().insert(from, notice);
        self.on_removed();
    }

    /// Discards the notice of a peer that has stopped responding, unless it has released this node.
    /// A release is final, and the peer may never respond again, as after a secret rotation.
    pub(crate) fn expire_removal_notice(&self, peer: NodeId) {
        let mut notices = self.removal.notices.borrow_mut();
        notices.retain(|node, notice| *node != peer || !notice.is_counted);
    }

    pub(crate) fn on_removed(&self) {
        if self.removal.is_removed.replace(true) {
            return;
        }
        let (me, cluster) = (self.view.local_id(), self.view.cluster_id());
        tracing::warn!(node = %me, %cluster, "this node was removed from its cluster and no longer serves data; run CLUSTER RESET to reuse it");
        if let Err(error) = bootstrap_config::store_removal(&self.meta) {
            tracing::error!(%error, "failed to store the node's removal");
        }
        self.groups.stop_campaigning();
        self.view.notify_change();
        self.view.notify_routing_change(RoutingChange::Topology);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_member_does_not_keep_a_removed_node_from_being_reset() {
        let [peer, counting, releasing] = [1, 2, 3].map(|byte| NodeId::new([byte; 20]));
        let removal = Removal::new(true);
        for node in [peer, counting, releasing] {
            let notice = RemovalNotice { is_counted: node != releasing, is_disbanded: false };
            removal.notices.borrow_mut().insert(node, notice);
        }
        assert!(removal.current_notices(|node| *node == peer).into_keys().eq([peer, releasing]));
    }
}
