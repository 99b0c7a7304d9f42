//! This node as a member of its cluster: who the others are, where they are,
//! who leads what, and how that is agreed upon.
//!
//! # From alone to together
//!
//! A fresh node is a cluster of its own. `CLUSTER FORM` hands it a plan, which
//! it keeps in a file and obeys from its next start on, which follows at once
//! ([`formation`]). The first node of the plan and the first member of each
//! shard found the groups ([`founding`]). `cluster-cli create` only has to see
//! that every node has got the same plan; whatever crashes meanwhile, the rest
//! follows from the plan.
//!
//! Later, nodes come by invitation and go for good ([`invitations`]). Both are
//! changes of the record only; that the groups follow it is up to their leaders
//! ([`members`]), and a node that was removed finds out ([`removal`]).
//!
//! # What a node knows
//!
//! The *topology* is agreed upon in a Raft group that all nodes listen to
//! ([`machine`]). Every node may propose changes; they go to whoever leads that
//! group ([`proposals`]). Beside it there is hearsay, which is faster and may be
//! wrong: leaders announce themselves to everybody ([`leaders`]), and pings
//! carry addresses ([`pings`], [`discovery`]). Hearsay only ever decides where a
//! client or a message is sent next. Whether a node may *serve* is a matter of
//! its own Raft group.
//!
//! The last topology that a node has seen is kept for its next start, so that
//! nodes which have all moved since the cluster was formed still find each
//! other after all of them were down.
//!
//! # What is answered from it
//!
//! Redirections ([`routes`]), and the facts that `CLUSTER …`, `HELLO`, `ROLE` and
//! `INFO` tell ([`facts`]). The commands themselves are the business of those who
//! know clients: this crate knows neither sessions nor the engine, and nothing of
//! the data.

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

/// What has changed, for those who wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The topology: slots, nodes, addresses.
    Topology,
    /// What is heard about leaders.
    Leaders,
}

/// This node's cluster. Lives on the node's thread.
pub struct Cluster {
    formation: Formation,
    options: RefCell<Rc<ClusterOptions>>,
    clock: Rc<dyn Clock>,
    meta: Arc<dyn Meta>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// What a plan for this node may be sealed with, until its next start.
    plan_key: PlanKey,
    /// The plan that takes effect at the next start.
    accepted: RefCell<Option<Plan>>,
    /// The record, or what stands in for it until the group has told it.
    topology: RefCell<Rc<Topology>>,
    is_formed: Cell<bool>,
    /// See [`Cluster::judge_coverage`].
    is_down: Cell<bool>,
    removal: Removal,
    /// The cluster that expects a member at this node's address; see [`joining`].
    claim: Cell<Option<ClusterId>>,
    /// Derived from [`Cluster::join_state`], because every batch of commands checks it.
    awaits_join: Cell<bool>,
    own_address: RefCell<OwnAddress>,
    hints: RefCell<LeaderHints>,
    health: RefCell<health::Peers>,
    /// As of which epoch those who vote in the topology are known to be the best.
    weighed: Cell<Option<Epoch>>,
    /// Who votes in other shards, as their leaders say.
    voters: RefCell<BTreeMap<ShardId, BTreeSet<RaftId>>>,
    versions: Versions,
    /// Which users the others have.
    heard_users: RefCell<BTreeMap<NodeId, u64>>,
    reports: RefCell<Reports>,
    /// How far jobs are that move slots.
    progress: RefCell<BTreeMap<JobId, Progress>>,
    addresses: Addresses,
    searches: RefCell<discovery::Searches>,
    /// The peers that were unreachable when the current round of pings began.
    unreachable: RefCell<Vec<RaftId>>,
    drained: drain::Drained,
    followed: followed::Followed,
    /// Who does not answer, as it is noted in the journal.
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
    /// What the node knows before it has talked to anybody. `addresses` is the
    /// book that `peers` looks nodes up in, and `engine_version` the newest
    /// revision of the engine's behaviour that this node knows.
    ///
    /// # Errors
    /// If the metadata cannot be read.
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

    /// Starts the topology group beside the shard's, founds both if that is up
    /// to this node, and takes part in the cluster from then on. `turned` is
    /// called whenever something has changed that decides where commands go.
    ///
    /// # Errors
    /// If the topology group cannot start, or a group cannot be founded.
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
            // For nodes that are a little behind.
            sizes: Sizes { snapshot_after: SNAPSHOT_LOG_BYTES, kept: SNAPSHOT_LOG_BYTES / 16 },
        }
    }

    /// Takes part no longer. The shard's group is left to whoever started it.
    pub async fn stop(&self) {
        self.tasks.stop().await;
        let groups = self.groups.take();
        if let Some(groups) = groups {
            groups.topology.shutdown().await;
        }
    }

    /// What this node opens its plan with.
    pub fn plan_key(&self) -> &PlanKey {
        &self.plan_key
    }

    /// Which cluster it is, and how it was formed.
    pub fn formation(&self) -> &Formation {
        &self.formation
    }

    /// What this node was told about its part.
    pub fn options(&self) -> Rc<ClusterOptions> {
        Rc::clone(&self.options.borrow())
    }

    /// Replaces what this node was told, after `CONFIG SET`.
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

    /// Whether there is no other node.
    pub fn is_alone(&self) -> bool {
        self.topology.borrow().nodes().len() == 1
    }

    /// Whether this node has lost state in one of its two groups and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        let groups = self.groups.borrow();
        groups.as_ref().is_some_and(|it| it.shard.is_recovering() || it.topology.is_recovering())
    }

    /// What all nodes agree on, as far as this one knows.
    pub fn topology(&self) -> Rc<Topology> {
        Rc::clone(&self.topology.borrow())
    }

    /// This node's name in Raft.
    pub fn raft_id(&self) -> RaftId {
        self.formation.raft_id()
    }

    /// The group that keeps the topology, while the node runs.
    pub fn topology_group(&self) -> Option<GroupHandle> {
        self.groups.borrow().as_ref().map(|groups| groups.topology.clone())
    }

    fn shard_group(&self) -> Option<GroupHandle> {
        self.groups.borrow().as_ref().map(|groups| groups.shard.clone())
    }

    fn cluster_id(&self) -> String {
        self.formation.cluster_id()
    }

    /// Has this node talk to the others that way from now on.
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

    /// Whether the plan has become the topology group's first entry.
    fn is_formed(&self) -> bool {
        self.is_formed.get()
    }

    /// Every other node, by id.
    fn others(&self) -> Vec<NodeId> {
        let me = self.formation.me();
        self.topology().nodes().map(|node| node.id).filter(|node| *node != me).collect()
    }

    fn node_id(&self, raft_id: RaftId) -> Option<NodeId> {
        self.topology().node_by_raft_id(raft_id).map(|node| node.id)
    }

    /// Changes whenever the topology does.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn now(&self) -> Moment {
        Moment { at: Instant::now(), unix_ms: self.clock.unix_ms() }
    }

    /// The same as others are told: a node that has yet to catch up has nothing that is of use.
    fn shown_offset(&self) -> u64 {
        if self.shard_group().is_some_and(|group| group.votes()) { self.offset() } else { 0 }
    }

    /// How far the shard's log is applied here, as `CLUSTER SHARDS` counts it:
    /// 0 for nothing.
    fn offset(&self) -> u64 {
        let applied = self.shard_group().and_then(|group| group.status().applied);
        applied.map_or(0, |position| position.index + 1)
    }

    /// Whether a record is older than the one that this node knows. The group tells its past again at
    /// every start, and to whoever joins. To believe that would be to let removed users in, and to forget
    /// where the very nodes are that have to agree on the rest.
    fn is_history(&self, told: &Topology) -> bool {
        let age = |it: &Topology| (it.epoch(), it.user_version(), it.function_version());
        let knows_me = told.node(self.formation.me()).is_some() || told.was_removed(self.raft_id());
        !knows_me || age(told) < age(&self.topology())
    }

    /// The topology group has told a new record.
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
            tracing::warn!("keep the topology for the next start: {error}");
        }
        let before = self.topology.replace(Rc::new(topology.clone()));
        self.refresh_join_state();
        // What has changed while this node was down is no news to the others.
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
