//! The two Raft groups that every node is a member of.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_bus::Timing;
use quoris_consensus::{GroupEnv, GroupHandle};
use quoris_types::RaftId;
use serde::{Deserialize, Serialize};

use crate::topology::view::ClusterView;

/// The groups that a node leads without a quorum. Pings carry this, because such a leader keeps
/// sending heartbeats and the members that receive them cannot tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumLoss {
    pub(crate) shard: bool,
    pub(crate) topology: bool,
}

/// This node's handles of its shard's group and the topology group.
pub struct Groups {
    view: Rc<ClusterView>,
    running: RefCell<Option<Running>>,
}

#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) shard: GroupHandle,
    pub(crate) topology: GroupHandle,
    /// Kept to restart the topology group, like `env`.
    pub(crate) timing: Timing,
    pub(crate) env: GroupEnv,
}

impl Groups {
    pub(crate) fn new(view: Rc<ClusterView>) -> Self {
        Self { view, running: RefCell::default() }
    }

    /// Returns the shard's group, or `None` before the node has started and after it has stopped.
    pub fn shard_group(&self) -> Option<GroupHandle> {
        self.running.borrow().as_ref().map(|running| running.shard.clone())
    }

    /// Returns the topology group, or `None` before the node has started and after it has stopped.
    pub fn topology_group(&self) -> Option<GroupHandle> {
        self.running.borrow().as_ref().map(|running| running.topology.clone())
    }

    /// The shard's group and the topology group, in that order, if they are running.
    pub(crate) fn both(&self) -> impl Iterator<Item = GroupHandle> + use<> {
        self.shard_group().into_iter().chain(self.topology_group())
    }

    /// The voters of both groups.
    pub fn voters(&self) -> BTreeSet<RaftId> {
        self.both().flat_map(|group| group.watch().borrow().voters.clone()).collect()
    }

    pub(crate) fn set_running(&self, running: Running) {
        self.running.replace(Some(running));
    }

    pub(crate) fn running(&self) -> Option<Running> {
        self.running.borrow().clone()
    }

    /// Stops the topology group, and releases the shard's group for its owner to stop.
    pub(crate) async fn shut_down(&self) {
        if let Some(running) = self.running.take() {
            running.topology.shutdown().await;
        }
    }

    /// Whether this node has lost state in one of its two groups and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        self.both().any(|group| group.is_recovering())
    }

    /// Whether this node has its role in the shard: it votes, or is a standby that has caught up since
    /// it started. Any other learner may have only part of the data.
    pub fn is_established(&self) -> bool {
        let is_standby = |shard: &GroupHandle| {
            !shard.is_catching_up() && !shard.is_recovering() && self.view.is_standby()
        };
        let running = self.running.borrow();
        running.as_ref().is_some_and(|it| it.shard.is_voter() || is_standby(&it.shard))
    }

    /// Returns the offset reported to peers and clients. It is 0 until this replica has caught up
    /// and [has its role](Groups::is_established), and while its disk is hung.
    pub(crate) fn advertised_offset(&self) -> u64 {
        let serves_reads = |Running { shard, env, .. }: &Running| {
            self.is_established() && !shard.is_catching_up() && !env.disk_health.is_hung()
        };
        if self.running.borrow().as_ref().is_some_and(serves_reads) { self.offset() } else { 0 }
    }

    /// Returns the shard's applied index plus one, or 0 if nothing is applied, as in
    /// `CLUSTER SHARDS`.
    pub(crate) fn offset(&self) -> u64 {
        let applied = self.shard_group().and_then(|group| group.status().applied);
        applied.map_or(0, |position| position.index.next().0)
    }

    /// Whether this node is the leader of its shard.
    pub fn is_leader(&self) -> bool {
        self.shard_group().is_some_and(|group| group.is_leader())
    }

    /// Starts an election in this node's shard. The shard must have lost its leader.
    pub async fn campaign(&self) {
        if let Some(group) = self.shard_group() {
            group.campaign().await;
        }
    }

    /// Whether one of this node's two Raft groups may still have `node` as a member.
    pub fn may_have_member(&self, node: RaftId) -> bool {
        let mut groups = self.both();
        // A node that is new in a group cannot tell yet.
        groups.any(|group: GroupHandle| group.has_member(node) || !group.has_members())
    }

    /// Stops this node from campaigning in either group, unless no other member can lead.
    pub(crate) fn stop_campaigning(&self) {
        for group in self.both() {
            group.set_campaign_disabled(true);
        }
    }

    pub(crate) fn quorum_loss(&self) -> QuorumLoss {
        let has_lost_quorum = |group: GroupHandle| group.is_leader() && !group.has_quorum();
        QuorumLoss {
            shard: self.shard_group().is_some_and(has_lost_quorum),
            topology: self.topology_group().is_some_and(has_lost_quorum),
        }
    }
}
