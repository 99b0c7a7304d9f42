//! Tracks shard leaders from three sources: the local shard group, announcements by other leaders,
//! and the topology. The first two yield *hints*, which are kept outside the replicated state.
//!
//! A new leader notifies all nodes immediately, because clients are waiting. It also proposes
//! [`Change::SetLeader`] until that commits, for the nodes that missed the announcement. Either can
//! arrive late, so both carry the term, and older terms are ignored.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures::future::join_all;
use quoris_bus::{Announcement, Peers};
use quoris_consensus::{GroupHandle, RaftState, Role};
use quoris_env::event_log::{Event, EventLog, EventNode};
use quoris_topology::format::Liveness;
use quoris_topology::{Address, Change, LeaderHints, NodeId, Shard, ShardId, Term, Topology};
use quoris_types::RaftId;
use tokio::time::{Instant, timeout};

use crate::peers::addresses::display_address;
use crate::peers::monitor::PeerMonitor;
use crate::peers::own_address::OwnAddress;
use crate::tasks::Tasks;
use crate::topology::groups::Groups;
use crate::topology::proposals::Proposer;
use crate::topology::view::{ClusterView, RoutingChange};

/// Background task that tracks the local shard's leader and announces this node's elections.
pub(crate) async fn watch_shard_leader(
    leaders: Rc<Leaders>,
    own_address: Rc<OwnAddress>,
    group: GroupHandle,
) {
    let mut raft_states = group.watch();
    let mut announced_term = None;
    loop {
        let raft_state = raft_states.borrow_and_update().clone();
        leaders.on_raft_state(&raft_state);
        if raft_state.is_ready_leader && announced_term != Some(raft_state.term) {
            announced_term = Some(raft_state.term);
            leaders.record_election(&group, raft_state.term, &own_address.address());
            let task = Rc::clone(&leaders).announce(group.clone(), raft_state.term);
            leaders.tasks.spawn(task);
        }
        if raft_states.changed().await.is_err() {
            return;
        }
    }
}

/// The last known leader and voters of each shard.
pub struct Leaders {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    peers: Peers,
    proposer: Rc<Proposer>,
    monitor: Rc<PeerMonitor>,
    event_log: Rc<dyn EventLog>,
    tasks: Rc<Tasks>,
    hints: RefCell<LeaderHints>,
    /// The voters of each shard, as reported by its leader.
    shard_voters: RefCell<BTreeMap<ShardId, BTreeSet<RaftId>>>,
}

impl Leaders {
    pub(crate) fn new(
        view: Rc<ClusterView>,
        groups: Rc<Groups>,
        peers: Peers,
        proposer: Rc<Proposer>,
        monitor: Rc<PeerMonitor>,
        event_log: Rc<dyn EventLog>,
        tasks: Rc<Tasks>,
    ) -> Self {
        Self {
            view,
            groups,
            peers,
            proposer,
            monitor,
            event_log,
            tasks,
            hints: RefCell::default(),
            shard_voters: RefCell::default(),
        }
    }

    /// Logs that this node has been elected and is ready to serve its shard.
    pub(crate) fn record_election(&self, group: &GroupHandle, term: Term, address: &Address) {
        let me = self.view.local_id();
        let last_contact = group.last_leader_contact();
        tracing::info!(group = %group.group(), term = term.0, "elected leader");
        self.event_log.record(Event::LeaderElected {
            node: EventNode { id: me.to_string(), address: display_address(address) },
            shard: self.view.shard_id(),
            term,
            leaderless_ms: last_contact.map(|at| (Instant::now() - at).as_millis() as u64),
        });
    }

    /// Returns the leader of this node's shard, if known.
    pub fn leader(&self) -> Option<NodeId> {
        if self.groups.is_leader() {
            return Some(self.view.local_id());
        }
        let topology = self.view.topology();
        let shard = topology.shard_of_node(self.view.local_id())?;
        self.hints.borrow().leader_of(shard)
    }

    /// Asks the leader of this node's shard to make this node the leader.
    ///
    /// # Errors
    /// Returns an error if the leader is unreachable or rejects the request.
    pub async fn request_leadership(&self, leader: NodeId) -> std::io::Result<()> {
        let (cluster_id, group) =
            (self.view.cluster_id(), self.view.bootstrap_config().shard_group());
        self.peers
            .request_leader_transfer(leader.raft_id(), &cluster_id, &group, self.view.raft_id())
            .await
    }

    /// Returns a shard's last known leader.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        let topology = self.view.topology();
        let shard = topology.shard(shard)?;
        self.hints.borrow().leader_of(shard)
    }

    /// Returns a shard's voters according to the local Raft group or the shard's leader. Falls back
    /// to all members.
    pub fn voters_of(&self, shard: &Shard) -> Vec<NodeId> {
        let local_group = self.groups.shard_group().filter(|_| shard.id == self.view.shard_id());
        let voters = match local_group {
            Some(group) => Some(group.watch().borrow().voters.clone()),
            None => self.shard_voters.borrow().get(&shard.id).cloned(),
        };
        // A node that has lost its log knows no voters.
        match voters.filter(|voters| !voters.is_empty()) {
            Some(voters) => shard.replicas().filter(|it| voters.contains(&it.raft_id())).collect(),
            None => shard.members.clone(),
        }
    }

    pub(crate) fn hints(&self) -> Ref<'_, LeaderHints> {
        self.hints.borrow()
    }

    /// Records the voters that a shard's leader has reported.
    pub(crate) fn record_voters(&self, shard: ShardId, voters: BTreeSet<RaftId>) {
        self.shard_voters.borrow_mut().insert(shard, voters);
    }

    /// Forgets the shards and nodes that are not in `topology`.
    pub(crate) fn retain_known(&self, topology: &Topology) {
        self.hints.borrow_mut().retain_known(topology);
        self.shard_voters.borrow_mut().retain(|shard, _| topology.shard(*shard).is_some());
    }

    /// Updates the leader hint from the local shard group. A newly elected leader counts even
    /// before it is ready; its clients wait for that.
    fn on_raft_state(&self, raft_state: &RaftState) {
        let shard = self.view.shard_id();
        let term = raft_state.term;
        let leader = match raft_state.role {
            Role::Leader => Some(self.view.local_id()),
            _ => raft_state.leader.and_then(|leader| self.view.node_id(leader)),
        };
        match leader {
            Some(leader) => self.record_leader_hint(shard, leader, term),
            None => self.update_hints(|hints| hints.record_no_leader(shard, term)),
        }
    }

    /// Records a hint that `leader` leads `shard` in `term`.
    pub(crate) fn record_leader_hint(&self, shard: ShardId, leader: NodeId, term: Term) {
        self.update_hints(|hints| hints.record_leader(shard, leader, term));
    }

    /// Announces to the reachable peers, and records in the topology, that this node leads its shard in
    /// `term`.
    async fn announce(self: Rc<Self>, group: GroupHandle, term: Term) {
        let shard = self.view.shard_id();
        let me = self.view.local_id();
        // The others would each need a new connection. They learn the leader from their first ping.
        let contacted = self
            .view
            .peer_ids()
            .into_iter()
            .filter(|node| self.monitor.detector().is_reachable(*node));
        for node in contacted {
            let shard = group.group().clone();
            let announcement = Announcement { shard, leader: me.raft_id(), term };
            let leaders = Rc::clone(&self);
            self.tasks.spawn(async move {
                let cluster_id = leaders.view.cluster_id();
                let request = leaders.peers.announce(node.raft_id(), &cluster_id, announcement);
                // A node that misses the announcement learns the leader from its next ping.
                if let Ok(Err(error)) = timeout(leaders.peers.timing().rpc_timeout(), request).await
                {
                    tracing::debug!(%node, %error, "failed to announce leadership");
                }
            });
        }
        let change = Change::SetLeader { shard, node: me, term };
        let should_retry = || group.is_leader() && group.term() == term;
        // The topology rejects the change until the cluster is formed.
        let mut changes = self.view.changes();
        while !self.view.is_formed() && changes.changed().await.is_ok() {}
        self.proposer.propose_with_retry(&change, should_retry).await;
    }

    /// Announces the shard's new leader to all live peers. Called before shutdown, so that peers do
    /// not redirect clients back to this node.
    pub async fn announce_successor(&self) {
        let Some(group) = self.groups.shard_group() else { return };
        let raft_state = group.watch().borrow().clone();
        let successor = raft_state.leader.filter(|leader| *leader != self.view.raft_id());
        let Some(leader) = successor else { return };
        let announcement =
            Announcement { shard: group.group().clone(), leader, term: raft_state.term };
        let (peers, cluster_id) = (&self.peers, self.view.cluster_id());
        let is_reachable =
            |node: &NodeId| self.monitor.health_of(*node).liveness != Liveness::Failed;
        let requests = self.view.awaited_peers().into_iter().filter(is_reachable).map(|node| {
            let announcement = announcement.clone();
            timeout(
                self.peers.timing().shutdown_timeout(),
                peers.announce(node.raft_id(), &cluster_id, announcement),
            )
        });
        join_all(requests).await;
    }

    /// Handles a leader announcement. Unknown nodes are ignored; the topology will supply the
    /// leader later.
    pub(crate) fn on_announcement(&self, announcement: &Announcement) {
        let Announcement { shard, leader, term } = announcement;
        if let (Ok(shard), Some(leader)) = (shard.0.parse(), self.view.node_id(*leader)) {
            self.record_leader_hint(shard, leader, *term);
        }
    }

    fn update_hints(&self, change: impl FnOnce(&mut quoris_topology::LeaderHints) -> bool) {
        let is_current = change(&mut self.hints.borrow_mut());
        if is_current {
            self.view.notify_routing_change(RoutingChange::Leaders);
        }
    }
}
