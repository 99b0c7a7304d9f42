//! This node's identity, its cluster configuration and its copy of the topology.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_topology::{Change, NodeId, SLOT_COUNT, ShardId, Topology};
use quoris_types::{LogIndex, RaftId};
use tokio::sync::watch;

use crate::local::bootstrap_config::BootstrapConfig;
use crate::local::options::ClusterOptions;

/// Which input to command routing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingChange {
    /// The topology (slots, nodes, addresses) or the node's membership state.
    Topology,
    /// The leader hints, or whether this node may serve as a leader.
    Leaders,
}

/// The local state that the other components read: identity, configuration and topology.
pub struct ClusterView {
    bootstrap_config: BootstrapConfig,
    options: RefCell<Rc<ClusterOptions>>,
    /// The latest applied topology or, until the group applies one, the stored copy or the plan.
    topology: RefCell<Rc<Topology>>,
    /// The log index of `topology` if it was polled from a peer, and otherwise 0.
    polled_index: Cell<LogIndex>,
    is_formed: Cell<bool>,
    is_down: Cell<bool>,
    changes: watch::Sender<()>,
    on_routing_change: OnceCell<Box<dyn Fn(RoutingChange)>>,
}

impl ClusterView {
    pub(crate) fn new(
        bootstrap_config: BootstrapConfig,
        options: ClusterOptions,
        topology: Topology,
    ) -> Self {
        Self {
            bootstrap_config,
            options: RefCell::new(Rc::new(options)),
            topology: RefCell::new(Rc::new(topology)),
            polled_index: Cell::default(),
            is_formed: Cell::new(false),
            is_down: Cell::new(false),
            changes: watch::channel(()).0,
            on_routing_change: OnceCell::new(),
        }
    }

    /// Returns the node's identity and the plan by which it joined its cluster.
    pub fn bootstrap_config(&self) -> &BootstrapConfig {
        &self.bootstrap_config
    }

    /// Returns the current cluster configuration, including `CONFIG SET` changes.
    pub fn options(&self) -> Rc<ClusterOptions> {
        Rc::clone(&self.options.borrow())
    }

    /// Whether the topology contains exactly one node.
    pub fn is_single_node(&self) -> bool {
        self.topology.borrow().nodes().len() == 1
    }

    /// Returns the local, possibly stale, copy of the topology.
    pub fn topology(&self) -> Rc<Topology> {
        Rc::clone(&self.topology.borrow())
    }

    pub fn raft_id(&self) -> RaftId {
        self.bootstrap_config.raft_id()
    }

    pub fn cluster_id(&self) -> String {
        self.bootstrap_config.cluster_id()
    }

    /// Whether the topology group has applied the plan on this node since it started.
    pub fn is_formed(&self) -> bool {
        self.is_formed.get()
    }

    pub fn peer_ids(&self) -> Vec<NodeId> {
        let me = self.bootstrap_config.node_id();
        self.topology().nodes().map(|node| node.id).filter(|node| *node != me).collect()
    }

    /// Whether this node is in a standby site.
    pub fn is_standby(&self) -> bool {
        self.topology.borrow().is_standby(self.local_id())
    }

    /// Whether `node` is a standby in another site. No request of this node may wait for it.
    pub fn is_distant(&self, node: RaftId) -> bool {
        let topology = self.topology.borrow();
        topology.node_by_raft_id(node).is_some_and(|it| topology.is_distant(it, self.local_id()))
    }

    /// Whether this node is [distant](Self::is_distant) for `node`.
    pub fn is_distant_for(&self, node: RaftId) -> bool {
        let topology = self.topology.borrow();
        let nodes = topology.node(self.local_id()).zip(topology.node_by_raft_id(node));
        nodes.is_some_and(|(own, other)| topology.is_distant(own, other.id))
    }

    /// The peers that are not [distant](Self::is_distant).
    pub fn awaited_peers(&self) -> Vec<NodeId> {
        let mut peers = self.peer_ids();
        peers.retain(|node| !self.is_distant(node.raft_id()));
        peers
    }

    pub(crate) fn node_id(&self, raft_id: RaftId) -> Option<NodeId> {
        self.topology().node_by_raft_id(raft_id).map(|node| node.id)
    }

    /// Returns a receiver that is notified when the topology or the node's cluster configuration
    /// changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Whether `applied`, the state at the log index `index`, is older than the local copy. The
    /// group replays its log at every start and for every joining node. Adopting those old states
    /// would readmit deleted users and lose the current addresses of the peers that are needed for
    /// a quorum.
    pub(crate) fn is_stale_topology(&self, applied: &Topology, index: LogIndex) -> bool {
        let version = |topology: &Topology| {
            let records = [topology.settings().version(), topology.indexes().version()];
            (topology.epoch(), topology.user_version(), topology.function_version(), records)
        };
        let has_local_node = applied.node(self.bootstrap_config.node_id()).is_some()
            || applied.was_removed(self.raft_id());
        !has_local_node
            || (version(applied), index) < (version(&self.topology()), self.polled_index())
    }

    pub(crate) fn polled_index(&self) -> LogIndex {
        self.polled_index.get()
    }

    pub(crate) fn set_polled_index(&self, index: LogIndex) {
        self.polled_index.set(index);
    }

    pub(crate) fn notify_routing_change(&self, change: RoutingChange) {
        if let Some(on_routing_change) = self.on_routing_change.get() {
            on_routing_change(change);
        }
    }

    /// Caches whether the cluster is down because `cluster-require-full-coverage` is set and a slot
    /// has no owner. Counting slots is too slow to do per request.
    fn update_coverage(&self) {
        let is_complete = usize::from(self.topology.borrow().assigned_slot_count()) == SLOT_COUNT;
        self.is_down.set(self.options().require_full_coverage && !is_complete);
    }

    /// Whether there is one shard, so that commands may have keys of different slots.
    pub fn is_single_shard(&self) -> bool {
        self.topology.borrow().shards().len() == 1
    }

    /// Returns a peer's advertised host and its TLS or plaintext client port. `None` for this node
    /// or an unknown one.
    pub fn client_address(&self, node: RaftId, tls: bool) -> Option<(String, u16)> {
        let topology = self.topology.borrow();
        let node = topology.node_by_raft_id(node)?;
        if node.id == self.bootstrap_config.node_id() {
            return None;
        }
        Some((node.endpoint(self.options().preferred_endpoint).to_owned(), node.client_port(tls)))
    }

    /// Formats Raft IDs as comma-separated node IDs.
    pub fn format_node_ids(&self, nodes: &[RaftId]) -> String {
        let format_id = |id: &RaftId| self.member_name(*id);
        nodes.iter().map(format_id).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn member_name(&self, member: RaftId) -> String {
        self.node_id(member).map_or_else(|| format!("{member:016x}"), |id| id.to_string())
    }

    /// The other nodes of the cluster.
    pub fn pubsub_peers(&self) -> BTreeSet<RaftId> {
        self.peer_ids().iter().map(NodeId::raft_id).collect()
    }

    /// The topology with no slots assigned, as a Redis node reports it before it joins a cluster.
    /// Otherwise cluster clients would send every command here.
    pub(crate) fn topology_without_slots(&self) -> Topology {
        let mut topology = Topology::clone(&self.topology());
        let shard = self.bootstrap_config.shard().id;
        topology.apply(Change::ReleaseSlots { shard, slots: topology.slots_of(shard) });
        topology
    }

    /// This node's ID.
    pub fn local_id(&self) -> NodeId {
        self.bootstrap_config.node_id()
    }

    /// The ID of this node's shard.
    pub fn shard_id(&self) -> ShardId {
        self.bootstrap_config.shard().id
    }

    /// Whether all commands get `CLUSTERDOWN` because a slot has no owner.
    pub(crate) fn is_down(&self) -> bool {
        self.is_down.get()
    }

    pub(crate) fn set_options(&self, options: ClusterOptions) {
        self.options.replace(Rc::new(options));
        self.update_coverage();
    }

    /// Stores a committed topology. Returns the previous local copy.
    pub(crate) fn set_topology(&self, topology: Topology) -> Rc<Topology> {
        let previous = self.topology.replace(Rc::new(topology));
        self.update_coverage();
        self.is_formed.set(true);
        previous
    }

    /// Wakes the receivers of [`Self::changes`].
    pub(crate) fn notify_change(&self) {
        self.changes.send_replace(());
    }

    pub(crate) fn set_routing_callback(&self, callback: Box<dyn Fn(RoutingChange)>) {
        assert!(self.on_routing_change.set(callback).is_ok(), "a cluster is started once");
    }
}
