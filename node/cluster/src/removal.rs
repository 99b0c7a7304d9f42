//! A node that its cluster has removed, and how it finds out.
//!
//! It may see the entry that removes it. If it does not, because it was down or
//! the others were faster to leave it out of their group, it is told in answer to
//! its next ping: they remember for ever who has left. From then on it serves
//! nobody, whatever it holds, and remembers that itself.
//!
//! It goes on voting, though. Whoever is removed from a group of two is needed for
//! the decision that makes it a group of one. So those that answer its pings also
//! say whether a group still counts it as a member, and until none does,
//! `CLUSTER RESET` waits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use quoris_consensus::{GroupHandle, RaftId};
use quoris_topology::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::{Cluster, FormationError, Turn, formation};

/// What a node is told that was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notice {
    /// A group of which the one that answers is a member counts it as one, too.
    is_counted: bool,
    /// Its whole shard has left the cluster, so that nobody needs its vote there.
    #[serde(default)]
    is_disbanded: bool,
}

/// What this node knows of its own removal.
#[derive(Debug, Default)]
pub(super) struct Removal {
    is_known: Cell<bool>,
    /// What each node has said that answers.
    notices: RefCell<BTreeMap<NodeId, Notice>>,
}

impl Removal {
    /// As it was when the node stopped.
    pub(super) fn known(is_known: bool) -> Self {
        Self { is_known: Cell::new(is_known), notices: RefCell::default() }
    }
}

impl Cluster {
    /// Whether the cluster has removed this node, as far as it knows. It then serves nobody.
    pub fn is_removed(&self) -> bool {
        self.removal.is_known.get()
    }

    /// Whether the node can forget what it has promised: it was removed, and nobody counts it any
    /// more who answers. One of those has to be of its shard, as far as it had others and the shard is still
    /// there: the rest of the cluster does not know whom that counts.
    pub fn is_released(&self) -> bool {
        let notices = self.removal.notices.borrow();
        let is_peer = |node: &NodeId| {
            self.shard_group().is_some_and(|group| group.has_member(node.raft_id()))
        };
        let is_disbanded = notices.values().any(|notice| notice.is_disbanded);
        let is_counted = notices
            .iter()
            .any(|(node, notice)| notice.is_counted && !(is_disbanded && is_peer(node)));
        let has_peers = self.shard_group().is_some_and(|group| group.has_other_voters());
        let is_sure = is_disbanded || !has_peers || notices.keys().any(is_peer);
        self.is_removed() && !notices.is_empty() && !is_counted && is_sure
    }

    /// Has the node begin anew with its next start, as one that nobody knows.
    ///
    /// # Errors
    /// The node may or may not begin anew.
    pub fn leave(&self) -> Result<(), FormationError> {
        formation::leave(&*self.disk, &self.dir, self.formation.plan())
    }

    /// What a removed node of a shard is to be told that has sent a ping.
    pub(super) fn notice_for(&self, node: RaftId, shard: Option<ShardId>) -> Notice {
        let is_disbanded = shard.is_some_and(|shard| self.topology().shard(shard).is_none());
        Notice { is_counted: self.may_count_on(node), is_disbanded }
    }

    /// Whether one of this node's two Raft groups may still have `node` as a member.
    pub fn may_count_on(&self, node: RaftId) -> bool {
        let mut groups = self.shard_group().into_iter().chain(self.topology_group());
        // A node that is new in a group cannot tell yet.
        groups.any(|group: GroupHandle| group.has_member(node) || !group.has_members())
    }

    /// What a node has said about this one.
    pub(super) fn take_notice(&self, from: NodeId, notice: Option<Notice>) {
        let Some(notice) = notice else {
            // It has not heard of it, perhaps because it was removed itself.
            return self.forget_notice(from);
        };
        self.removal.notices.borrow_mut().insert(from, notice);
        self.learn_of_removal();
    }

    /// A node does not answer, and so says nothing.
    pub(super) fn forget_notice(&self, of: NodeId) {
        self.removal.notices.borrow_mut().remove(&of);
    }

    pub(super) fn learn_of_removal(&self) {
        if self.removal.is_known.replace(true) {
            return;
        }
        let (me, cluster) = (self.formation.me(), self.cluster_id());
        tracing::warn!(
            "this node, {me}, was removed from cluster {cluster}: it serves nobody any more. CLUSTER \
             RESET empties it, so that it can join a cluster again"
        );
        if let Err(error) = formation::remember_removal(&*self.meta) {
            tracing::error!("remember that this node was removed: {error}");
        }
        self.retire();
        // Wakes the membership tasks, which let this node campaign again if its groups have no leader.
        self.changes.send_replace(());
        self.turn(Turn::Topology);
    }

    /// A node that was removed leads nothing any more, unless nobody else can.
    pub(super) fn retire(&self) {
        for group in self.shard_group().into_iter().chain(self.topology_group()) {
            group.stand_back(true);
        }
    }
}
