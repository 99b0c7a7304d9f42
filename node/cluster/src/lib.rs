//! Cluster membership from one node's point of view: the local copy of the topology, peer addresses
//! and health, and shard leaders.
//!
//! # Bootstrap and membership changes
//!
//! A new node is a single-node cluster. `CLUSTER FORM` gives it a plan, which it stores in a file
//! and adopts by restarting in place (`formation`). The first node of the plan and the first member
//! of each shard bootstrap the Raft groups (`bootstrap`). `cluster-cli create` only has to deliver
//! the same plan to every node; the rest follows from the plan, even across crashes.
//!
//! Later, nodes join by invitation and are removed permanently (`invitations`). Both only change
//! the topology. The group leaders then reconcile their Raft configurations with it (`members`),
//! and a removed node learns of its removal (`removal`).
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

mod acceptance;
mod addresses;
mod admin;
mod balance;
mod bus;
mod chronicle;
mod discovery;
mod drain;
mod facts;
#[cfg(test)]
pub mod fixture;
mod followed;
mod formation;
mod founding;
mod health;
mod identity;
mod invitations;
mod joining;
mod leaders;
mod machine;
mod members;
mod messages;
mod migrations;
mod options;
mod own_address;
mod pings;
mod probe;
mod proposals;
mod removal;
mod reports;
mod routes;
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
    self as consensus, Backoff, GroupError, GroupHandle, GroupId, GroupOptions, LogKind, RaftId,
    Sizes, Timing, Transport,
};
use quoris_storage::{Disk, Meta, MetaError};
use quoris_topology::{
    ClusterId, Epoch, JobId, LeaderHints, NodeId, Plan, PlanKey, ShardId, Topology,
};
use quoris_world::journal::{Event, Journal};
use quoris_world::{Clock, World};
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::acceptance::{NotTaken, PlanState};
pub use self::addresses::Addresses;
pub use self::admin::ClusterAdmin;
pub use self::bus::OpenBus;
pub use self::facts::{Primary, Replica};
pub use self::formation::{Formation, FormationError};
use self::health::Moment;
pub use self::identity::{Identity, raft_id};
pub use self::invitations::{NotForgotten, Place};
pub use self::joining::JoinState;
use self::machine::{TopologyMachine, Waiting};
pub use self::migrations::Progress;
pub use self::options::{ClusterOptions, LocalAddress};
use self::own_address::OwnAddress;
use self::removal::Removal;
pub use self::reports::Comparison;
use self::reports::Reports;
pub use self::routes::Route;
use self::tasks::Tasks;
use self::versions::Versions;

/// The topology group's log is compacted when it has grown by this much.
const SNAPSHOT_LOG_BYTES: u64 = 1 << 20;

/// Which input to command routing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The topology (slots, nodes, addresses) or the node's membership state.
    Topology,
    /// The leader hints.
    Leaders,
}

/// This node's view of its cluster. Confined to the node thread.
pub struct Cluster {
    formation: Formation,
    options: RefCell<Rc<ClusterOptions>>,
    clock: Rc<dyn Clock>,
    meta: Arc<dyn Meta>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Decrypts plans sent to this node. Regenerated at every start.
    plan_key: PlanKey,
    /// The plan that takes effect at the next start.
    accepted: RefCell<Option<Plan>>,
    /// The latest applied topology or, until the group applies one, the stored copy or the plan.
    topology: RefCell<Rc<Topology>>,
    is_formed: Cell<bool>,
    /// See [`Cluster::update_coverage`].
    is_down: Cell<bool>,
    removal: Removal,
    /// The cluster that expects a member at this node's address; see [`joining`].
    claim: Cell<Option<ClusterId>>,
    /// Derived from [`Cluster::join_state`], because every batch of commands checks it.
    awaits_join: Cell<bool>,
    own_address: RefCell<OwnAddress>,
    hints: RefCell<LeaderHints>,
    health: RefCell<health::Peers>,
    /// The epoch at which the topology voters were last found to be optimal.
    weighed: Cell<Option<Epoch>>,
    /// The voters of each shard, as reported by its leader.
    voters: RefCell<BTreeMap<ShardId, BTreeSet<RaftId>>>,
    versions: Versions,
    /// The ACL version that each peer last reported.
    heard_users: RefCell<BTreeMap<NodeId, u64>>,
    reports: RefCell<Reports>,
    /// The progress of each slot migration.
    progress: RefCell<BTreeMap<JobId, Progress>>,
    addresses: Addresses,
    searches: RefCell<discovery::Searches>,
    /// The peers that were unreachable when the current round of pings began.
    unreachable: RefCell<Vec<RaftId>>,
    drained: drain::Drained,
    followed: followed::Followed,
    /// Failed peers, tracked for the event log.
    missing: RefCell<chronicle::Missing>,
    journal: Rc<dyn Journal>,
    waiting: Waiting,
    peers: consensus::Peers,
    groups: RefCell<Option<Groups>>,
    changes: watch::Sender<()>,
    turned: OnceCell<Box<dyn Fn(Turn)>>,
    tasks: Tasks,
}

#[derive(Clone)]
struct Groups {
    shard: GroupHandle,
    topology: GroupHandle,
}

impl Cluster {
    /// Builds the initial state from the data directory, without contacting any peer. `addresses`
    /// is the address book that `peers` uses, and `engine_version` is the newest engine version
    /// that this node supports.
    ///
    /// # Errors
    /// Returns an error if the metadata cannot be read or written.
    pub fn new<T: Transport>(
        formation: Formation,
        options: ClusterOptions,
        (addresses, peers): (Addresses, consensus::Peers),
        engine_version: u32,
        world: &World<T>,
    ) -> Result<Rc<Self>, MetaError> {
        let meta = Arc::clone(&world.meta);
        let topology = formation.first_topology(&*meta)?;
        let own_address = OwnAddress::load(&*meta, &options.address)?;
        let removal = Removal::known(formation::was_removed(&*meta)?);
        addresses.record(&topology);
        let versions = Versions::load(engine_version, &*meta)?;
        versions.judge(formation.me(), &topology);
        let claim = formation::stored_claim(&*meta)?;
        if let Some(path) = formation.preserved_writes() {
            world.journal.note(Event::WritesLost { path: path.display().to_string() });
        }
        let cluster = Rc::new(Self {
            formation,
            options: RefCell::new(Rc::new(options)),
            clock: Rc::clone(&world.clock),
            meta,
            disk: Arc::clone(&world.disk),
            dir: world.data.path().to_owned(),
            plan_key: PlanKey::new(world.entropy.next_key()),
            accepted: RefCell::default(),
            topology: RefCell::new(Rc::new(topology)),
            is_formed: Cell::new(false),
            is_down: Cell::new(false),
            removal,
            claim: Cell::new(claim),
            awaits_join: Cell::new(false),
            own_address: RefCell::new(own_address),
            hints: RefCell::default(),
            health: RefCell::default(),
            weighed: Cell::default(),
            voters: RefCell::default(),
            versions,
            heard_users: RefCell::default(),
            reports: RefCell::default(),
            progress: RefCell::default(),
            addresses,
            searches: RefCell::default(),
            unreachable: RefCell::default(),
            drained: drain::Drained::default(),
            followed: followed::Followed::default(),
            missing: RefCell::default(),
            journal: Rc::clone(&world.journal),
            waiting: Waiting::default(),
            peers,
            groups: RefCell::new(None),
            changes: watch::channel(()).0,
            turned: OnceCell::new(),
            tasks: Tasks::default(),
        });
        cluster.refresh_join_state();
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
        world: &consensus::World,
        turned: impl Fn(Turn) + 'static,
    ) -> Result<(), GroupError> {
        assert!(self.turned.set(Box::new(turned)).is_ok(), "a cluster is started once");
        let weak = Rc::downgrade(self);
        let machine = TopologyMachine::new(self.waiting.clone(), move |topology| {
            if let Some(cluster) = weak.upgrade() {
                cluster.agreed(topology);
            }
        });
        let machine = Rc::new(RefCell::new(machine));
        let outcomes = self.waiting.outcomes();
        let options = self.group_options(timing);
        let topology = GroupHandle::start(options, machine, outcomes, world).await?;
        *self.groups.borrow_mut() = Some(Groups { shard: shard.clone(), topology });
        self.found(&shard).await?;
        if self.is_removed() {
            self.retire();
        }
        self.tasks.spawn(members::keep_record(Rc::clone(self)));
        self.tasks.spawn(members::keep_topology(Rc::clone(self)));
        self.tasks.spawn(members::keep_shard(Rc::clone(self), shard.clone()));
        self.tasks.spawn(leaders::follow_shard(Rc::clone(self), shard.clone()));
        self.tasks.spawn(balance::keep_balance(Rc::clone(self), shard));
        for group in self.shard_group().into_iter().chain(self.topology_group()) {
            self.tasks.spawn(chronicle::note_integrity(Rc::clone(self), group.clone()));
            self.tasks.spawn(drain::keep_drained(Rc::clone(self), group));
        }
        self.tasks.spawn(own_address::keep_recorded(Rc::clone(self)));
        self.tasks.spawn(pings::ping_all(Rc::clone(self)));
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
            has_replicas: !self.is_alone(),
            // Keep a log tail so that slightly lagging nodes need no snapshot.
            sizes: Sizes { snapshot_after: SNAPSHOT_LOG_BYTES, kept: SNAPSHOT_LOG_BYTES / 16 },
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

    /// Returns the key that decrypts plans sent to this node.
    pub fn plan_key(&self) -> &PlanKey {
        &self.plan_key
    }

    /// Returns the node's identity and the plan by which it joined its cluster.
    pub fn formation(&self) -> &Formation {
        &self.formation
    }

    /// Returns the current cluster configuration, including `CONFIG SET` changes.
    pub fn options(&self) -> Rc<ClusterOptions> {
        Rc::clone(&self.options.borrow())
    }

    /// Replaces the cluster configuration after `CONFIG SET`.
    pub fn configure(&self, options: ClusterOptions) {
        let tracked = self.own_address.borrow_mut().track_changes(&*self.meta, &options.address);
        if let Err(error) = tracked {
            tracing::warn!(%error, "failed to store the node's address");
        }
        *self.options.borrow_mut() = Rc::new(options);
        self.refresh_join_state();
        self.judge_coverage();
        self.changes.send_replace(());
        self.turn(Turn::Topology);
    }

    /// Whether the topology contains exactly one node.
    pub fn is_alone(&self) -> bool {
        self.topology.borrow().nodes().len() == 1
    }

    /// Whether this node has lost state in one of its two groups and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        let groups = self.groups.borrow();
        groups.as_ref().is_some_and(|it| it.shard.is_recovering() || it.topology.is_recovering())
    }

    /// Returns the local, possibly stale, copy of the topology.
    pub fn topology(&self) -> Rc<Topology> {
        Rc::clone(&self.topology.borrow())
    }

    pub fn raft_id(&self) -> RaftId {
        self.formation.raft_id()
    }

    /// Returns the topology group, or `None` before `start` and after `stop`.
    pub fn topology_group(&self) -> Option<GroupHandle> {
        self.groups.borrow().as_ref().map(|groups| groups.topology.clone())
    }

    fn shard_group(&self) -> Option<GroupHandle> {
        self.groups.borrow().as_ref().map(|groups| groups.shard.clone())
    }

    fn cluster_id(&self) -> String {
        self.formation.cluster_id()
    }

    /// Sets the encryption mode of the cluster bus.
    pub fn protect_bus(&self, encryption: consensus::Encryption) {
        self.peers.tls().set(encryption);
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
        Backoff::new(initial, max, self.peers.seed())
    }

    fn peers(&self) -> &consensus::Peers {
        &self.peers
    }

    /// Whether the topology group has applied the plan on this node since it started.
    fn is_formed(&self) -> bool {
        self.is_formed.get()
    }

    fn others(&self) -> Vec<NodeId> {
        let me = self.formation.me();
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

    fn now(&self) -> Moment {
        Moment { at: Instant::now(), unix_ms: self.clock.unix_ms() }
    }

    /// Returns the offset reported to peers and clients. It is 0 until this replica has caught up
    /// and votes.
    fn shown_offset(&self) -> u64 {
        if self.shard_group().is_some_and(|group| group.votes()) { self.offset() } else { 0 }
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
    fn is_history(&self, told: &Topology) -> bool {
        let age = |it: &Topology| (it.epoch(), it.user_version(), it.function_version());
        let knows_me = told.node(self.formation.me()).is_some() || told.was_removed(self.raft_id());
        !knows_me || age(told) < age(&self.topology())
    }

    /// Adopts a topology that the topology group has applied.
    fn agreed(&self, topology: &Topology) {
        if self.is_history(topology) {
            return;
        }
        let was_formed = self.is_formed.replace(true);
        self.addresses.record(topology);
        self.hints.borrow_mut().retain_known(topology);
        self.health.borrow_mut().retain(|node| topology.node(node).is_some());
        self.voters.borrow_mut().retain(|shard, _| topology.shard(*shard).is_some());
        self.heard_users.borrow_mut().retain(|node, _| topology.node(*node).is_some());
        self.versions.judge(self.formation.me(), topology);
        if let Err(error) = formation::remember_topology(&*self.meta, topology) {
            tracing::warn!(%error, "failed to store the topology for the next start");
        }
        let before = self.topology.replace(Rc::new(topology.clone()));
        self.refresh_join_state();
        // Do not log changes made while this node was down; the other nodes have logged them.
        if was_formed {
            self.note_changes(&before, topology);
        }
        self.judge_coverage();
        if topology.was_removed(self.raft_id()) {
            self.learn_of_removal();
        }
        self.changes.send_replace(());
        self.turn(Turn::Topology);
    }

    fn turn(&self, what: Turn) {
        if let Some(turned) = self.turned.get() {
            turned(what);
        }
    }
}
