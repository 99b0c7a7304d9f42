//! Tracks shard leaders from three sources: the local shard group, announcements by other leaders,
//! and the topology.
//!
//! A new leader notifies all nodes immediately, because clients are waiting. It also proposes
//! [`Change::SetLeader`] until that commits, for the nodes that missed the announcement. Either can
//! arrive late, so both carry the term, and older terms are ignored.

use std::rc::Rc;

use futures::future::join_all;
use quoris_consensus::{Announcement, GroupHandle, Role, Standing};
use quoris_topology::format::Liveness;
use quoris_topology::{Change, NodeId, ShardId, Term};
use tokio::time::timeout;

use super::{Cluster, Turn};

/// Background task that tracks the local shard's leader and announces this node's elections.
pub(super) async fn follow_shard(cluster: Rc<Cluster>, group: GroupHandle) {
    let mut standings = group.watch();
    let mut announced = None;
    loop {
        let standing = standings.borrow_and_update().clone();
        cluster.note_standing(&standing);
        if standing.is_ready && announced != Some(standing.term) {
            announced = Some(standing.term);
            cluster.note_election(&group, standing.term);
            let announcing = Rc::clone(&cluster).announce(group.clone(), standing.term);
            cluster.tasks.spawn(announcing);
        }
        if standings.changed().await.is_err() {
            return;
        }
    }
}

impl Cluster {
    /// Updates the leader hint from the local shard group. A newly elected leader counts even
    /// before it is ready; its clients wait for that.
    fn note_standing(&self, standing: &Standing) {
        let shard = self.formation().shard().id;
        let term = Term(standing.term);
        let leader = match standing.role {
            Role::Leader => Some(self.formation().me()),
            _ => standing.leader.and_then(|leader| self.node_id(leader)),
        };
        match leader {
            Some(leader) => self.note_leader(shard, leader, term),
            None => self.hint(|hints| hints.lost(shard, term)),
        }
    }

    /// Records a hint that `leader` leads `shard` in `term`.
    pub(super) fn note_leader(&self, shard: ShardId, leader: NodeId, term: Term) {
        self.hint(|hints| hints.note(shard, leader, term));
    }

    /// Announces to all peers, and records in the topology, that this node leads its shard in
    /// `term`.
    async fn announce(self: Rc<Self>, group: GroupHandle, term: u64) {
        let shard = self.formation().shard().id;
        let me = self.formation().me();
        for node in self.others() {
            let shard = group.group().clone();
            let news = Announcement { shard, leader: me.raft_id(), term };
            let cluster = Rc::clone(&self);
            self.tasks.spawn(async move {
                let cluster_id = cluster.cluster_id();
                let told = cluster.peers().announce(node.raft_id(), &cluster_id, news);
                // A node that misses the announcement learns the leader from the next ping.
                if let Ok(Err(error)) = timeout(cluster.timing().rpc_timeout(), told).await {
                    tracing::debug!(%node, %error, "failed to announce leadership");
                }
            });
        }
        let change = Change::SetLeader { shard, node: me, term: Term(term) };
        let is_wanted = || group.is_leader() && group.term() == term;
        // The topology rejects the change until the cluster is formed.
        let mut changes = self.changes();
        while !self.is_formed() && changes.changed().await.is_ok() {}
        self.insist(&change, is_wanted).await;
    }

    /// Announces the shard's new leader to all live peers. Called before shutdown, so that peers do
    /// not redirect clients back to this node.
    pub async fn name_successor(&self) {
        let Some(group) = self.shard_group() else { return };
        let standing = group.watch().borrow().clone();
        let successor = standing.leader.filter(|leader| *leader != self.raft_id());
        let Some(leader) = successor else { return };
        let news = Announcement { shard: group.group().clone(), leader, term: standing.term };
        let (peers, cluster_id) = (self.peers(), self.cluster_id());
        let is_reachable = |node: &NodeId| self.health_of(*node).liveness != Liveness::Failed;
        let told = self.others().into_iter().filter(is_reachable).map(|node| {
            let news = news.clone();
            timeout(
                self.timing().shutdown_timeout(),
                peers.announce(node.raft_id(), &cluster_id, news),
            )
        });
        join_all(told).await;
    }

    /// Handles a leader announcement. Unknown nodes are ignored; the topology will supply the
    /// leader later.
    pub(super) fn heard(&self, announcement: &Announcement) {
        let Announcement { shard, leader, term } = announcement;
        if let (Ok(shard), Some(leader)) = (shard.0.parse(), self.node_id(*leader)) {
            self.note_leader(shard, leader, Term(*term));
        }
    }

    fn hint(&self, change: impl FnOnce(&mut quoris_topology::LeaderHints) -> bool) {
        let is_news = change(&mut self.hints.borrow_mut());
        if is_news {
            self.turn(Turn::Leaders);
        }
    }
}
