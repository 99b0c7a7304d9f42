//! Cluster membership from one node's point of view: the local copy of the topology, peer addresses
//! and health, and shard leaders.
//!
//! # Bootstrap and membership changes
//!
//! A new node is a single-node cluster. `CLUSTER FORM` gives it a bootstrap *plan* (the initial
//! nodes, shards and slots), which it stores in a file and adopts by restarting in place
//! (`bootstrap_config`). The first node of the plan and the first member of each shard bootstrap
//! the Raft groups (`bootstrap`). `cluster-cli create` only has to deliver the same plan to every
//! node; the rest follows from the plan, even across crashes.
//!
//! Later, nodes join by invitation and are removed permanently (`invitations`). Both only change
//! the topology. The group leaders then reconcile their Raft configurations with it (`members`),
//! and a removed node learns of its removal (`removal`). If a group has lost its quorum for good, an
//! operator declares the missing nodes lost (`recovery`).
//!
//! # Sources of cluster state
//!
//! The *topology* is replicated to all nodes by the topology group (`state_machine`). Any node can
//! propose a change, which is forwarded to that group's leader (`proposals`). Gossip is faster but
//! may be wrong: leaders announce themselves to all nodes (`leaders`), and pings carry addresses
//! (`pings`, `discovery`). Gossip only decides where a client or a message is sent next. Whether a
//! node may *serve* a request is decided by its own Raft group.
//!
//! Each node persists the last topology it has seen. After a full restart, nodes therefore find
//! each other even if all their addresses have changed since the cluster was formed.
//!
//! # Queries
//!
//! The crate provides redirects (`routes`) and the data behind `CLUSTER …`, `HELLO`, `ROLE` and
//! `INFO` (`status`). The gateway implements the commands themselves; this crate has no access to
//! sessions, the engine or the data.

mod accept_plan;
mod addresses;
mod admin;
mod balance;
mod bootstrap;
mod bootstrap_config;
mod bus;
mod copies;
mod digests;
mod discovery;
mod drain;
mod events;
#[cfg(test)]
pub mod fixture;
mod health;
mod identity;
mod invitations;
mod joining;
mod leaders;
mod members;
mod memory;
mod migrations;
mod options;
mod own_address;
mod pings;
mod probe;
mod proposals;
mod pubsub;
mod recovery;
mod redis_replicas;
mod removal;
mod routes;
mod state_machine;
mod status;
mod tasks;
mod users;
mod versions;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_consensus::{
    self as consensus, Backoff, CompactionLimits, GroupError, GroupHandle, GroupId, GroupOptions,
    LogKind, RaftId, Timing, Transport,
};
use quoris_env::event_log::{Event, EventLog};
use quoris_env::{Clock, Env, StopHandle};
use quoris_storage::{Disk, Meta, MetaError};
use quoris_topology::{
    ClusterId, Epoch, JobId, LeaderHints, NodeId, Plan, PlanKey, ShardId, Topology,
};
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::accept_plan::{AcceptPlanError, PlanCheckResult};
pub use self::addresses::Addresses;
pub use self::admin::ClusterAdmin;
pub use self::bootstrap_config::{
    BootstrapConfig, BootstrapConfigError, RotationError, RotationStep,
};
pub use self::bus::BusListeners;
pub use self::digests::DigestComparison;
use self::digests::DigestReports;
use self::health::Timestamp;
pub use self::identity::{Identity, raft_id};
pub use self::invitations::{ForgetError, ShardChoice};
pub use self::joining::JoinState;
pub use self::memory::{ProcessMemory, VoterMemory};
pub use self::migrations::MigrationProgress;
pub use self::options::{ClusterOptions, LocalAddress};
use self::own_address::OwnAddress;
pub use self::recovery::RecoveryError;
use self::removal::Removal;
pub use self::routes::Route;
use self::state_machine::{PendingProposals, TopologyMachine};
pub use self::status::{Primary, Replica};
use self::tasks::Tasks;
use self::versions::Versions;

/// The topology group's log is compacted when it has grown by this much.
const SNAPSHOT_LOG_BYTES: u64 = 1 << 20;

/// Which input to command routing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingChange {
    /// The topology (slots, nodes, addresses) or the node's membership state.
    Topology,
    /// The leader hints.
    Leaders,
}

/// This node's view of its cluster. Confined to the node thread.
pub struct Cluster {
    bootstrap_config: BootstrapConfig,
    options: RefCell<Rc<ClusterOptions>>,
    clock: Rc<dyn Clock>,
    meta: Arc<dyn Meta>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Decrypts plans sent to this node. Regenerated at every start.
    plan_key: PlanKey,
    /// The plan that takes effect at the next start.
    accepted_plan: RefCell<Option<Plan>>,
    /// The latest applied topology or, until the group applies one, the stored copy or the plan.
    topology: RefCell<Rc<Topology>>,
    /// Whether the topology group has applied the plan on this node since it started.
    is_formed: Cell<bool>,
    /// Whether all commands get `CLUSTERDOWN`; see [`Cluster::update_coverage`].
    is_down: Cell<bool>,
    removal: Removal,
    recovery: recovery::RecoveryState,
    copies: copies::CopyDetector,
    /// The cluster that expects a member at this node's address; see [`joining`].
    claimed_by: Cell<Option<ClusterId>>,
    /// Derived from [`Cluster::join_state`], because every batch of commands checks it.
    awaits_join: Cell<bool>,
    own_address: RefCell<OwnAddress>,
    hints: RefCell<LeaderHints>,
    health: RefCell<health::FailureDetector>,
    /// The epoch at which the topology voters were last found to be optimal.
    voters_checked_epoch: Cell<Option<Epoch>>,
    /// The voters of each shard, as reported by its leader.
    shard_voters: RefCell<BTreeMap<ShardId, BTreeSet<RaftId>>>,
    versions: Versions,
    /// The ACL version that each peer last reported.
    peer_user_versions: RefCell<BTreeMap<NodeId, u64>>,
    /// The latest state digest of each replica of this shard.
    digests: RefCell<DigestReports>,
    /// The progress of each slot migration.
    progress: RefCell<BTreeMap<JobId, MigrationProgress>>,
    addresses: Addresses,
    address_searches: RefCell<discovery::AddressSearches>,
    /// The peers that were unreachable when the current round of pings began.
    unreachable: RefCell<Vec<RaftId>>,
    drain_state: drain::DrainState,
    memory_reports: memory::MemoryReports,
    redis_replicas: redis_replicas::RedisReplicaState,
    /// Failed peers, tracked for the event log.
    failed_peers: RefCell<events::FailedPeers>,
    /// Whether the last ping round found this node leading its shard, and the topology group,
    /// without a quorum.
    was_quorum_lost: [Cell<bool>; 2],
    event_log: Rc<dyn EventLog>,
    pending_proposals: PendingProposals,
    peers: consensus::Peers,
    registry: consensus::Registry,
    stop: StopHandle,
    groups: RefCell<Option<Groups>>,
    /// Signals changes of the topology or the cluster configuration.
    changes: watch::Sender<()>,
    on_routing_change: OnceCell<Box<dyn Fn(RoutingChange)>>,
    tasks: Tasks,
}

/// The two Raft groups that every node is a member of.
#[derive(Clone)]
struct Groups {
    shard: GroupHandle,
    topology: GroupHandle,
}

impl Cluster {
    /// Builds the initial state from the data directory, without contacting any peer. `addresses`
    /// is the address book that `peers` uses.
    ///
    /// # Errors
    /// Returns an error if the metadata cannot be read or written.
    pub fn new<T: Transport>(
        bootstrap_config: BootstrapConfig,
        options: ClusterOptions,
        (addresses, peers): (Addresses, consensus::Peers),
        stop: StopHandle,
        env: &Env<T>,
    ) -> Result<Rc<Self>, MetaError> {
        let meta = Arc::clone(&env.meta);
        let topology = bootstrap_config.initial_topology(&*meta)?;
        let own_address = OwnAddress::load(&*meta, &options.address)?;
        let removal = Removal::new(bootstrap_config::was_removed(&*meta)?);
        addresses.record(&topology);
        let versions = Versions::load(env.engine_version, &*meta)?;
        versions.negotiate(bootstrap_config.node_id(), &topology);
        let recovery = recovery::RecoveryState::load(&*meta)?;
        let claimed_by = bootstrap_config::stored_claim(&*meta)?;
        if let Some(path) = bootstrap_config.preserved_writes() {
            env.event_log.record(Event::WritesLost { path: path.display().to_string() });
        }
        let cluster = Rc::new(Self {
            bootstrap_config,
            options: RefCell::new(Rc::new(options)),
            clock: Rc::clone(&env.clock),
            meta,
            disk: Arc::clone(&env.disk),
            dir: env.data.path().to_owned(),
            plan_key: PlanKey::new(env.entropy.next_key()),
            accepted_plan: RefCell::default(),
            topology: RefCell::new(Rc::new(topology)),
            is_formed: Cell::new(false),
            is_down: Cell::new(false),
            removal,
            recovery,
            copies: copies::CopyDetector::new(env.entropy.next_u64()),
            claimed_by: Cell::new(claimed_by),
            awaits_join: Cell::new(false),
            own_address: RefCell::new(own_address),
            hints: RefCell::default(),
            health: RefCell::default(),
            voters_checked_epoch: Cell::default(),
            shard_voters: RefCell::default(),
            versions,
            peer_user_versions: RefCell::default(),
            digests: RefCell::default(),
            progress: RefCell::default(),
            addresses,
            address_searches: RefCell::default(),
            unreachable: RefCell::default(),
            drain_state: drain::DrainState::default(),
            was_quorum_lost: Default::default(),
            memory_reports: memory::MemoryReports::default(),
            redis_replicas: redis_replicas::RedisReplicaState::default(),
            failed_peers: RefCell::default(),
            event_log: Rc::clone(&env.event_log),
            pending_proposals: PendingProposals::default(),
            peers,
            registry: consensus::Registry::new(),
            stop,
            groups: RefCell::new(None),
            changes: watch::channel(()).0,
            on_routing_change: OnceCell::new(),
            tasks: Tasks::default(),
        });
        cluster.refresh_join_state();
        cluster.enforce_fence();
        if cluster.is_fenced() {
            cluster.on_removed();
        }
        Ok(cluster)
    }

    /// Starts the topology group, bootstraps the groups that the plan assigns to this node, and
    /// spawns the background tasks. `on_routing_change` is called whenever an input to command
    /// routing changes.
    ///
    /// # Errors
    /// Returns an error if the topology group cannot start or a group cannot be bootstrapped.
    pub async fn start(
        self: &Rc<Self>,
        shard: GroupHandle,
        timing: Timing,
        env: &consensus::GroupEnv,
        on_routing_change: impl Fn(RoutingChange) + 'static,
    ) -> Result<(), GroupError> {
        assert!(
            self.on_routing_change.set(Box::new(on_routing_change)).is_ok(),
            "a cluster is started once"
        );
        let weak_self = Rc::downgrade(self);
        let machine = TopologyMachine::new(self.pending_proposals.clone(), move |topology| {
            if let Some(cluster) = weak_self.upgrade() {
                cluster.on_topology_applied(topology);
            }
        });
        let machine = Rc::new(RefCell::new(machine));
        let outcomes = self.pending_proposals.outcome_callback();
        let options = self.group_options(timing);
        let topology = GroupHandle::start(options, machine, outcomes, env).await?;
        *self.groups.borrow_mut() = Some(Groups { shard: shard.clone(), topology });
        self.update_suspension();
        self.bootstrap_groups(&shard).await?;
        if self.is_removed() {
            self.stop_campaigning();
        }
        self.tasks.spawn(members::maintain_topology(Rc::clone(self)));
        self.tasks.spawn(members::reconcile_topology_members(Rc::clone(self)));
        self.tasks.spawn(members::reconcile_shard_members(Rc::clone(self), shard.clone()));
        self.tasks.spawn(leaders::watch_shard_leader(Rc::clone(self), shard.clone()));
        self.tasks.spawn(balance::balance_leaders(Rc::clone(self), shard));
        for group in self.shard_group().into_iter().chain(self.topology_group()) {
            self.tasks.spawn(events::record_integrity_events(Rc::clone(self), group.clone()));
            self.tasks.spawn(drain::enforce_drain(Rc::clone(self), group));
        }
        self.tasks.spawn(own_address::sync_recorded_address(Rc::clone(self)));
        self.tasks.spawn(discovery::contact_seeds(Rc::clone(self)));
        self.tasks.spawn(recovery::contact_lost_nodes(Rc::clone(self)));
        self.tasks.spawn(pings::ping_loop(Rc::clone(self)));
        Ok(())
    }

    fn group_options(&self, timing: Timing) -> GroupOptions {
        GroupOptions {
            group: GroupId::topology(),
            cluster_id: self.cluster_id(),
            raft_id: self.raft_id(),
            timing,
            durability: consensus::Durability::Always,
            log: LogKind::Meta,
            data_dir: self.dir.clone(),
            has_replicas: !self.is_single_node(),
            // Keep a log tail so that slightly lagging nodes need no snapshot.
            compaction: CompactionLimits {
                snapshot_after: SNAPSHOT_LOG_BYTES,
                retained: SNAPSHOT_LOG_BYTES / 16,
            },
        }
    }

    /// Stops the background tasks and the topology group. The caller stops the shard's group.
    pub async fn stop(&self) {
        self.tasks.stop().await;
        let groups = self.groups.take();
        if let Some(groups) = groups {
            groups.topology.shutdown().await;
        }
    }

    /// Returns the registry through which the cluster bus finds this node's Raft groups.
    pub fn registry(&self) -> consensus::Registry {
        self.registry.clone()
    }

    /// Returns the key that decrypts plans sent to this node.
    pub fn plan_key(&self) -> &PlanKey {
        &self.plan_key
    }

    /// Returns the node's identity and the plan by which it joined its cluster.
    pub fn bootstrap_config(&self) -> &BootstrapConfig {
        &self.bootstrap_config
    }

    /// Returns the current cluster configuration, including `CONFIG SET` changes.
    pub fn options(&self) -> Rc<ClusterOptions> {
        Rc::clone(&self.options.borrow())
    }

    /// Replaces the cluster configuration after `CONFIG SET`.
    pub fn configure(&self, options: ClusterOptions) {
        let result = self.own_address.borrow_mut().track_changes(&*self.meta, &options.address);
        if let Err(error) = result {
            tracing::warn!(%error, "failed to store the node's address");
        }
        *self.options.borrow_mut() = Rc::new(options);
        self.refresh_join_state();
        self.update_coverage();
        self.changes.send_replace(());
        self.notify_routing_change(RoutingChange::Topology);
    }

    /// Whether the topology contains exactly one node.
    pub fn is_single_node(&self) -> bool {
        self.topology.borrow().nodes().len() == 1
    }

    /// Whether this node has lost state in one of its two groups and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        let groups = self.groups.borrow();
        groups
            .as_ref()
            .is_some_and(|groups| groups.shard.is_recovering() || groups.topology.is_recovering())
    }

    /// Returns the local, possibly stale, copy of the topology.
    pub fn topology(&self) -> Rc<Topology> {
        Rc::clone(&self.topology.borrow())
    }

    pub fn raft_id(&self) -> RaftId {
        self.bootstrap_config.raft_id()
    }

    /// Returns the topology group, or `None` before `start` and after `stop`.
    pub fn topology_group(&self) -> Option<GroupHandle> {
        self.groups.borrow().as_ref().map(|groups| groups.topology.clone())
    }

    fn shard_group(&self) -> Option<GroupHandle> {
        self.groups.borrow().as_ref().map(|groups| groups.shard.clone())
    }

    fn cluster_id(&self) -> String {
        self.bootstrap_config.cluster_id()
    }

    /// Sets the encryption mode of the cluster bus.
    pub fn set_bus_encryption(&self, encryption: consensus::Encryption) {
        self.peers.tls().set_encryption(encryption);
    }

    /// The node's timeouts.
    pub fn timing(&self) -> Timing {
        self.peers.timing()
    }

    /// A freshly seeded [`Timing::retry_backoff`].
    pub fn retry_backoff(&self) -> Backoff {
        self.peers.retry_backoff()
    }

    /// A freshly seeded [`Timing::background_backoff`].
    pub fn background_backoff(&self) -> Backoff {
        self.peers.background_backoff()
    }

    /// A freshly seeded backoff with other bounds.
    pub fn backoff(&self, initial: Duration, max: Duration) -> Backoff {
        Backoff::new(initial, max, self.peers.next_seed())
    }

    fn peers(&self) -> &consensus::Peers {
        &self.peers
    }

    /// Whether the topology group has applied the plan on this node since it started.
    fn is_formed(&self) -> bool {
        self.is_formed.get()
    }

    fn peer_ids(&self) -> Vec<NodeId> {
        let me = self.bootstrap_config.node_id();
        self.topology().nodes().map(|node| node.id).filter(|node| *node != me).collect()
    }

    fn node_id(&self, raft_id: RaftId) -> Option<NodeId> {
        self.topology().node_by_raft_id(raft_id).map(|node| node.id)
    }

    /// Returns a receiver that is notified when the topology or the node's cluster configuration
    /// changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn now(&self) -> Timestamp {
        Timestamp { at: Instant::now(), unix_ms: self.clock.unix_ms() }
    }

    /// Returns the offset reported to peers and clients. It is 0 until this replica has caught up
    /// and votes.
    fn advertised_offset(&self) -> u64 {
        if self.shard_group().is_some_and(|group| group.is_voter()) { self.offset() } else { 0 }
    }

    /// Returns the shard's applied index plus one, or 0 if nothing is applied, as in
    /// `CLUSTER SHARDS`.
    fn offset(&self) -> u64 {
        let applied = self.shard_group().and_then(|group| group.status().applied);
        applied.map_or(0, |position| position.index + 1)
    }

    /// Whether `applied` is older than the local copy. The group replays its log at every start and
    /// for every joining node. Adopting those old states would readmit deleted users and lose the
    /// current addresses of the peers that are needed for a quorum.
    fn is_stale_topology(&self, applied: &Topology) -> bool {
        let version = |topology: &Topology| {
            (topology.epoch(), topology.user_version(), topology.function_version())
        };
        let has_local_node = applied.node(self.bootstrap_config.node_id()).is_some()
            || applied.was_removed(self.raft_id());
        !has_local_node || version(applied) < version(&self.topology())
    }

    /// Adopts a topology that the topology group has applied.
    fn on_topology_applied(&self, topology: &Topology) {
        if self.is_stale_topology(topology) {
            return;
        }
        let was_formed = self.is_formed.replace(true);
        self.addresses.record(topology);
        self.hints.borrow_mut().retain_known(topology);
        self.health.borrow_mut().retain(|node| topology.node(node).is_some());
        self.shard_voters.borrow_mut().retain(|shard, _| topology.shard(*shard).is_some());
        self.peer_user_versions.borrow_mut().retain(|node, _| topology.node(*node).is_some());
        self.versions.negotiate(self.bootstrap_config.node_id(), topology);
        if let Err(error) = bootstrap_config::store_topology(&*self.meta, topology) {
            tracing::warn!(%error, "failed to store the topology for the next start");
        }
        let previous = self.topology.replace(Rc::new(topology.clone()));
        self.refresh_join_state();
        // Do not log changes made while this node was down; the other nodes have logged them.
        if was_formed {
            self.record_topology_changes(&previous, topology);
        }
        self.update_coverage();
        self.learn_fence(topology.fence());
        if topology.was_removed(self.raft_id()) {
            self.on_removed();
        }
        self.changes.send_replace(());
        self.notify_routing_change(RoutingChange::Topology);
    }

    fn notify_routing_change(&self, change: RoutingChange) {
        if let Some(on_routing_change) = self.on_routing_change.get() {
            on_routing_change(change);
        }
    }
}
