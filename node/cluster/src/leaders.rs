//! Tracks shard leaders from three sources: the local shard group, announcements by other leaders,
//! and the topology. The first two yield *hints*, which are kept outside the replicated state.
//!
//! A new leader notifies all nodes immediately, because clients are waiting. It also proposes
//! [`Change::SetLeader`] until that commits, for the nodes that missed the announcement. Either can
//! arrive late, so both carry the term, and older terms are ignored.

use std::rc::Rc;

use futures::future::join_all;
use quoris_consensus::{Announcement, GroupHandle, RaftState, Role};
use quoris_topology::format::Liveness;
use quoris_topology::{Change, NodeId, ShardId, Term};
use tokio::time::timeout;

use super::{Cluster, RoutingChange};

/// Background task that tracks the local shard's leader and announces this node's elections.
pub(super) async fn watch_shard_leader(cluster: Rc<Cluster>, group: GroupHandle) {
    let mut raft_states = group.watch();
    let mut announced_term = None;
    loop {
        let raft_state = raft_states.borrow_and_update().clone();
        cluster.on_raft_state(&raft_state);
        if raft_state.is_ready_leader && announced_term != Some(raft_state.term) {
            announced_term = Some(raft_state.term);
            cluster.record_election(&group, raft_state.term);
            let task = Rc::clone(&cluster).announce(group.clone(), raft_state.term);
            cluster.tasks.spawn(task);
        }
        if raft_states.changed().await.is_err() {
            return;
        }
    }
}

impl Cluster {
    /// Updates the leader hint from the local shard group. A newly elected leader counts even
    /// before it is ready; its clients wait for that.
    fn on_raft_state(&self, raft_state: &RaftState) {
        let shard = self.bootstrap_config().shard().id;
        let term = Term(raft_state.term);
        let leader = match raft_state.role {
            Role::Leader => Some(self.bootstrap_config().node_id()),
            _ => raft_state.leader.and_then(|leader| self.node_id(leader)),
        };
        match leader {
            Some(leader) => self.record_leader_hint(shard, leader, term),
            None => self.update_hints(|hints| hints.record_no_leader(shard, term)),
        }
    }

    /// Records a hint that `leader` leads `shard` in `term`.
    pub(super) fn record_leader_hint(&self, shard: ShardId, leader: NodeId, term: Term) {
        self.update_hints(|hints| hints.record_leader(shard, leader, term));
    }

    /// Announces to all peers, and records in the topology, that this node leads its shard in
    /// `term`.
    async fn announce(self: Rc<Self>, group: GroupHandle, term: u64) {
        let shard = self.bootstrap_config().shard().id;
        let me = self.bootstrap_config().node_id();
        for node in self.peer_ids() {
            let shard = group.group().clone();
            let announcement = Announcement { shard, leader: me.raft_id(), term };
            let cluster = Rc::clone(&self);
            self.tasks.spawn(async move {
                let cluster_id = cluster.cluster_id();
                let request = cluster.peers().announce(node.raft_id(), &cluster_id, announcement);
                // A node that misses the announcement learns the leader from the next ping.
                if let Ok(Err(error)) = timeout(cluster.timing().rpc_timeout(), request).await {
                    tracing::debug!(%node, %error, "failed to announce leadership");
                }
            });
        }
        let change = Change::SetLeader { shard, node: me, term: Term(term) };
        let should_retry = || group.is_leader() && group.term() == term;
        // The topology rejects the change until the cluster is formed.
        let mut changes = self.changes();
        while !self.is_formed() && changes.changed().await.is_ok() {}
        self.propose_with_retry(&change, should_retry).await;
    }

    /// Announces the shard's new leader to all live peers. Called before shutdown, so that peers do
    /// not redirect clients back to this node.
    pub async fn announce_successor(&self) {
        let Some(group) = self.shard_group() else { return };
        let raft_state = group.watch().borrow().clone();
        let successor = raft_state.leader.filter(|leader| *leader != self.raft_id());
        let Some(leader) = successor else { return };
        let announcement =
            Announcement { shard: group.group().clone(), leader, term: raft_state.term };
        let (peers, cluster_id) = (self.peers(), self.cluster_id());
        let is_reachable = |node: &NodeId| self.health_of(*node).liveness != Liveness::Failed;
        let requests = self.peer_ids().into_iter().filter(is_reachable).map(|node| {
            let announcement = announcement.clone();
            timeout(
                self.timing().shutdown_timeout(),
                peers.announce(node.raft_id(), &cluster_id, announcement),
            )
        });
        join_all(requests).await;
    }

    /// Handles a leader announcement. Unknown nodes are ignored; the topology will supply the
    /// leader later.
    pub(super) fn on_announcement(&self, announcement: &Announcement) {
        let Announcement { shard, leader, term } = announcement;
        if let (Ok(shard), Some(leader)) = (shard.0.parse(), self.node_id(*leader)) {
            self.record_leader_hint(shard, leader, Term(*term));
        }
    }

    fn update_hints(&self, change: impl FnOnce(&mut quoris_topology::LeaderHints) -> bool) {
        let is_current = change(&mut self.hints.borrow_mut());
        if is_current {
            self.notify_routing_change(RoutingChange::Leaders);
        }
    }
}
