//! Who leads what, from three sources: this node's own shard group, what other
//! leaders announce, and the topology, which all of it ends up in.
//!
//! A new leader tells everybody at once, because clients wait; and it proposes
//! [`Change::SetLeader`] until that is recorded, because whoever was not there
//! to hear must learn it too. Either may arrive late: every account carries the
//! term, and an older one is ignored.

use std::rc::Rc;

use futures::future::join_all;
use quoris_consensus::{Announcement, GroupHandle, Role, Standing};
use quoris_topology::format::Liveness;
use quoris_topology::{Change, NodeId, ShardId, Term};
use tokio::time::timeout;

use super::{Cluster, Turn};

/// Follows the shard's own group for as long as the node runs.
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
    /// What this node's own shard group says. A leader that is only just elected
    /// counts: its clients wait for the moment that it takes to get ready.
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

    /// Somebody says that `leader` leads `shard` since `term`.
    pub(super) fn note_leader(&self, shard: ShardId, leader: NodeId, term: Term) {
        self.hint(|hints| hints.note(shard, leader, term));
    }

    /// Tells everybody that this node leads its shard since `term`.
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
                    tracing::debug!("announce leadership to node {node}: {error}");
                }
            });
        }
        let change = Change::SetLeader { shard, node: me, term: Term(term) };
        let is_wanted = || group.is_leader() && group.term() == term;
        // A cluster that is only just being formed has no record yet to take it.
        let mut changes = self.changes();
        while !self.is_formed() && changes.changed().await.is_ok() {}
        self.insist(&change, is_wanted).await;
    }

    /// Sees to it that everybody who answers knows who leads this node's shard now. For a node that is
    /// about to go: clients ask others where to turn to, and must not be sent back here.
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

    /// A peer announces a leader. Nodes and shards that are not known yet are
    /// ignored: the topology will tell.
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
