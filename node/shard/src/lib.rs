//! One replica of one shard: the engine that holds the data, the Raft group that replicates the
//! log, and the replica's background tasks.
//!
//! # Structure
//!
//! [`Shard`] holds the engine and the [group](Shard::group). The group passes
//! committed entries to [`ShardMachine`], which applies them to the engine. [`Shard::spawn_tasks`]
//! starts the background tasks, each in its own module:
//!
//! - `expiry` and `eviction` remove keys;
//! - `saves` takes requested snapshots;
//! - `verify` compares the state with the other replicas;
//! - `settings` and [`functions`] replicate the leader's configuration and the cluster's function
//!   libraries;
//! - `migration` migrates slots to other shards;
//! - `time` monitors clock skew;
//! - `poison` ends safe mode.
//!
//! # Changing the state
//!
//! The state changes only by applying log entries. The leader calls [`Shard::propose`] with
//! RESP-encoded commands and a [tag](tags), a node-local proposal ID that identifies the entry when
//! it is applied. The entry's header (its *stamp*) holds the shard's replicated time and a random
//! seed, which are the only time and randomness that its commands see. A batch with scripts is
//! the exception: the leader executes it first and proposes its writes (`speculation`). Reads
//! borrow the engine through [`EngineCell`], which hides uncommitted
//! writes. Long-running work is split into steps with [`Shard::step`], because one thread serves
//! all clients.
//!
//! # Clients
//!
//! This crate has no access to sockets, sessions or users. Requests arrive through [`Service`],
//! which implements [`quoris_shard_api`]. The replica gets its configuration and the memory usage
//! of the process from its [`Host`].

mod admission;
mod budget;
mod clients;
mod engine_cell;
mod eviction;
mod expiry;
mod full_resync;
pub mod functions;
mod host;
mod import;
mod inspect;
mod lazy_free;
mod loading;
mod machine;
mod migration;
mod poison;
mod saves;
mod sequencer;
mod service;
mod settings;
mod speculation;
pub mod tags;
pub mod testing;
mod time;
mod verify;

use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::rc::{Rc, Weak};

use quoris_cluster::Cluster;
use quoris_consensus::{GroupHandle, GroupStatus};
use quoris_engine::{Engine, Rng};
use quoris_env::event_log::EventLog;
use quoris_env::{Clock, Entropy, MigrationLimits, StopHandle};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::clients::Clients;
use self::engine_cell::EngineCell;
use self::eviction::Eviction;
use self::expiry::Expiry;
use self::functions::FunctionChanges;
use self::migration::MigrationState;
use self::sequencer::Sequencer;
use self::speculation::SpeculationState;
use self::time::ShardTime;
use self::verify::ReplicaVerifier;

pub use quoris_engine::VERSION as ENGINE_VERSION;

pub use self::budget::{BackgroundStats, BackgroundTask, StepStats};
pub use self::engine_cell::KeyCount;
pub use self::full_resync::ResyncSnapshot;
pub use self::host::{Host, MemoryLimit, ShardOptions};
pub use self::import::{ImportError, RedisFiles, ReplicationImporter, import_redis_data};
pub use self::inspect::{DefragStep, EngineStats, ReloadError};
pub use self::lazy_free::LazyFree;
pub use self::loading::{Loading, LoadingStatus, bytes_on_disk};
pub use self::machine::{ShardMachine, empty_engine};
pub use self::migration::{ShardMigrationHandler, SlotRecoveryError};
pub use self::poison::ApplyMonitor;
pub use self::saves::{SaveJob, SaveKind, SaveState, SaveStats};
pub use self::service::{CommandSet, REQUEST_BYTES_MAX, Service};
pub use self::settings::PendingSettings;
pub use self::time::ResetTimeError;
pub use quoris_cluster::ProcessMemory;

/// The wall clock is read again after this many milliseconds, and extrapolated from the monotonic
/// clock in between.
const CLOCK_CACHE_MS: u128 = 100;

/// One replica of one shard. Confined to the node thread.
pub struct Shard {
    engine: EngineCell,
    stats: ShardStats,
    background_stats: BackgroundStats,
    lazy_free: LazyFree,
    expiry: Expiry,
    eviction: Eviction,
    saves: SaveState,
    loading: Loading,
    /// State of replica verification.
    verifier: ReplicaVerifier,
    /// Shard settings from this node's configuration that have not been replicated yet.
    pending_settings: PendingSettings,
    started_ms: u64,
    group: RefCell<Option<GroupHandle>>,
    sequencer: Sequencer,
    speculation: SpeculationState,
    cluster: Rc<Cluster>,
    /// The highest engine version seen in an applied entry, and at least the baseline.
    logged_version: Cell<u32>,
    host: OnceCell<Weak<dyn Host>>,
    clients: OnceCell<Weak<dyn Clients>>,
    function_changes: FunctionChanges,
    migration: MigrationState,
    apply_monitor: ApplyMonitor,
    /// Whether a snapshot for the full resync of a Redis replica is being written.
    is_writing_full_resync: Cell<bool>,
    /// Whether the keys have been discarded to make room for a snapshot from the leader.
    is_installing_snapshot: Cell<bool>,
    time: ShardTime,
    /// The error of the last failed entry that a [`ReplicationImporter`] proposed.
    replay_error: Cell<Option<String>>,
    rng: RefCell<Rng>,
    clock: Rc<dyn Clock>,
    event_log: Rc<dyn EventLog>,
    stop: StopHandle,
    /// The last reading of the wall clock: when it was taken, and its Unix time in milliseconds.
    clock_anchor: Cell<(Instant, u64)>,
}

/// Arguments of [`Shard::new`].
pub struct ShardParts {
    /// An empty engine.
    pub engine: Engine,
    /// The cluster that the shard belongs to.
    pub cluster: Rc<Cluster>,
    /// See [`Shard::lazy_free`].
    pub lazy_free: LazyFree,
    /// Shard settings from this node's configuration, which it proposes once it leads.
    pub pending_settings: PendingSettings,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    pub event_log: Rc<dyn EventLog>,
    /// Stops the node.
    pub stop: StopHandle,
    pub migration_limits: MigrationLimits,
    pub apply_monitor: ApplyMonitor,
}

/// Statistics of a replica.
#[derive(Debug, Default)]
pub struct ShardStats {
    pub entries_proposed: Cell<u64>,
    /// Changes to the data since startup.
    pub changes: Cell<u64>,
    pub expired_keys: Cell<u64>,
    /// Expired hash fields.
    pub expired_fields: Cell<u64>,
    pub evicted_keys: Cell<u64>,
}

impl ShardStats {
    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        let removed = [&self.expired_keys, &self.expired_fields, &self.evicted_keys];
        for counter in removed.into_iter().chain([&self.entries_proposed]) {
            counter.set(0);
        }
    }
}

impl Shard {
    /// Creates a replica without a group. [`Shard::set_group`] attaches one.
    pub fn new(parts: ShardParts) -> Rc<Self> {
        let ShardParts {
            engine,
            cluster,
            lazy_free: reclaim,
            pending_settings,
            clock,
            entropy,
            event_log,
            stop,
            migration_limits,
            apply_monitor,
        } = parts;
        let now_ms = clock.unix_ms();
        Rc::new(Shard {
            engine: EngineCell::new(engine),
            sequencer: Sequencer::default(),
            speculation: SpeculationState::default(),
            stats: ShardStats::default(),
            background_stats: BackgroundStats::default(),
            lazy_free: reclaim,
            expiry: Expiry::default(),
            eviction: Eviction::default(),
            saves: SaveState::new(now_ms),
            loading: Loading::new(),
            verifier: ReplicaVerifier::default(),
            pending_settings,
            started_ms: now_ms,
            group: RefCell::default(),
            cluster,
            logged_version: Cell::new(quoris_engine::version::STAMPED_VERSION_MIN),
            host: OnceCell::new(),
            clients: OnceCell::new(),
            function_changes: FunctionChanges::default(),
            is_writing_full_resync: Cell::new(false),
            is_installing_snapshot: Cell::new(false),
            migration: MigrationState::new(migration_limits),
            apply_monitor,
            time: ShardTime::default(),
            replay_error: Cell::default(),
            rng: RefCell::new(Rng::new(entropy.next_u64())),
            clock,
            event_log,
            stop,
            clock_anchor: Cell::new((Instant::now(), now_ms)),
        })
    }

    /// Must be called once, and a [`Service`] created, before the group starts.
    pub fn set_host(&self, host: Weak<dyn Host>) {
        assert!(self.host.set(host).is_ok(), "the shard already has a host");
    }

    fn set_clients(&self, clients: Weak<dyn Clients>) {
        assert!(self.clients.set(clients).is_ok(), "the shard already has a service");
    }

    /// # Panics
    /// Panics if the host has been dropped. The node stops its group before that.
    fn host(&self) -> Rc<dyn Host> {
        self.host.get().and_then(Weak::upgrade).expect("the host outlives the shard's group")
    }

    /// # Panics
    /// Like [`Shard::host`].
    fn clients(&self) -> Rc<dyn Clients> {
        self.clients.get().and_then(Weak::upgrade).expect("the service outlives the shard's group")
    }

    /// Whether the host still exists.
    fn is_attached(&self) -> bool {
        self.host.get().is_some_and(|host| host.strong_count() > 0)
    }

    /// Attaches the Raft group once it has started.
    pub fn set_group(&self, group: GroupHandle) {
        *self.group.borrow_mut() = Some(group);
        loading::on_snapshot_loaded(self);
        self.check_for_poison();
    }

    /// Detaches the group, so that the caller can shut it down.
    pub fn take_group(&self) -> Option<GroupHandle> {
        self.group.take()
    }

    /// Spawns the background tasks. The group must have started.
    pub fn spawn_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(expiry::run(Rc::clone(self)));
        tasks.spawn_local(time::run(Rc::clone(self)));
        tasks.spawn_local(eviction::run(Rc::clone(self)));
        tasks.spawn_local(settings::run(Rc::clone(self)));
        tasks.spawn_local(functions::run(Rc::clone(self)));
        tasks.spawn_local(migration::run(Rc::clone(self)));
        tasks.spawn_local(migration::purge_dropped_slots(Rc::clone(self)));
        tasks.spawn_local(poison::run(Rc::clone(self)));
        tasks.spawn_local(speculation::reload_on_request(Rc::clone(self)));
        tasks.spawn_local(saves::run(Rc::clone(self)));
        tasks.spawn_local(verify::compute_digests(Rc::clone(self)));
        tasks.spawn_local(verify::run(Rc::clone(self)));
    }

    pub fn stats(&self) -> &ShardStats {
        &self.stats
    }

    /// Time that background tasks have spent on the node thread.
    pub fn background_stats(&self) -> &BackgroundStats {
        &self.background_stats
    }

    /// Frees large values in the background.
    pub fn lazy_free(&self) -> &LazyFree {
        &self.lazy_free
    }

    /// State of `SAVE`, `BGSAVE` and `BGREWRITEAOF`.
    pub fn saves(&self) -> &SaveState {
        &self.saves
    }

    /// Progress of loading the data at startup.
    pub fn loading(&self) -> &Loading {
        &self.loading
    }

    /// Start time in milliseconds since the Unix epoch.
    pub fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Whether replica verification has found that this node's state differs from its shard's.
    pub fn has_diverged(&self) -> bool {
        self.verifier.has_diverged()
    }

    /// Whether settings from this node's configuration have yet to be replicated.
    pub fn has_pending_settings(&self) -> bool {
        !self.pending_settings.is_empty()
    }

    /// `DEBUG SET-ACTIVE-EXPIRE`.
    pub fn set_active_expiry(&self, is_enabled: bool) {
        self.expiry.is_enabled.set(is_enabled);
    }

    pub fn cluster(&self) -> &Rc<Cluster> {
        &self.cluster
    }

    /// Returns the shard's Raft group.
    ///
    /// # Panics
    /// Panics before the group has started. Until then clients can only run the commands that are
    /// allowed while [`Loading`], which use [`Shard::is_leader`] and [`Shard::status`].
    pub fn group(&self) -> GroupHandle {
        self.group.borrow().clone().expect("the group has started")
    }

    /// Borrows the group, or returns `None` before it has started.
    #[inline]
    pub fn try_group(&self) -> Option<Ref<'_, GroupHandle>> {
        Ref::filter_map(self.group.borrow(), Option::as_ref).ok()
    }

    pub fn is_leader(&self) -> bool {
        self.try_group().is_some_and(|group| group.is_leader())
    }

    /// Whether this node has lost state and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        self.try_group().is_some_and(|group| group.is_recovering())
    }

    /// Whether this node has no keys because it is loading a snapshot from the leader.
    pub fn is_installing_snapshot(&self) -> bool {
        self.is_installing_snapshot.get()
    }

    /// Whether the engine holds the state that the applied log describes, so that it may be read
    /// and saved.
    #[inline]
    pub fn has_valid_state(&self) -> bool {
        !self.verifier.has_diverged()
            && !self.is_installing_snapshot.get()
            && !self.engine.is_invalid()
    }

    /// Whether entries have to reach other nodes before they commit.
    pub fn has_followers(&self) -> bool {
        self.try_group().is_some_and(|group| group.has_other_voters())
    }

    /// Whether this node may serve clients as the leader: its settings have been replicated, its
    /// state is valid, and it has joined its cluster and has not been removed.
    #[inline]
    pub fn can_serve(&self) -> bool {
        self.pending_settings.is_empty()
            && !self.verifier.has_diverged()
            && !self.engine.is_invalid()
            && self.cluster.membership.membership_error().is_none()
    }

    /// Bytes of the log that are in memory.
    pub fn log_memory_bytes(&self) -> usize {
        self.try_group().map_or(0, |group| group.log_memory_bytes())
    }

    /// Returns the group's status, or the default before it has started.
    pub fn status(&self) -> GroupStatus {
        self.try_group().map(|group| group.status()).unwrap_or_default()
    }

    /// Keys over all databases.
    pub fn key_count(&self) -> usize {
        self.engine.key_counts().iter().map(|count| count.keys).sum()
    }

    /// The wall clock at `now`, in milliseconds since the Unix epoch.
    #[inline]
    pub fn unix_ms(&self, now: Instant) -> u64 {
        let (anchor, unix_ms) = self.clock_anchor.get();
        let elapsed = now.saturating_duration_since(anchor).as_millis();
        if elapsed < CLOCK_CACHE_MS {
            return unix_ms + elapsed as u64;
        }
        let unix_ms = self.clock.unix_ms();
        self.clock_anchor.set((now, unix_ms));
        unix_ms
    }

    /// The engine version in the header of new entries, which gates changes of behavior. It is the
    /// higher of the version that all members report and the highest version in the log. The latter
    /// lets a leader that restarted while other members are down keep the version. It is never
    /// below [`quoris_engine::version::STAMPED_VERSION_MIN`].
    pub fn engine_version(&self) -> u32 {
        if let Ok(engine) = self.engine.try_borrow_uncommitted() {
            let logged = engine.last_stamp().engine_version;
            self.logged_version.set(self.logged_version.get().max(logged));
        }
        self.cluster.versions.engine_version().max(self.logged_version.get())
    }

    /// Reports that the proposal with `tag` was rejected or that its outcome is unknown.
    pub fn proposal_failed(&self, tag: u64) {
        self.expiry.on_proposal_done(Some(tag));
        migration::on_proposal_lost(self, tag);
        self.eviction.on_proposal_done(Some(tag));
    }
}
