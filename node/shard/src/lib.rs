//! One replica of one shard: the engine with the shard's data, the Raft group that keeps its log, and
//! everything that a replica does whether it has clients or not.
//!
//! # What it consists of
//!
//! [`Shard`] holds the [engine](Shard::engine) and the [group](Shard::group). The log comes back from the
//! group to [`ShardMachine`], which has it applied. Beside that, a replica has duties of its own, each a
//! module with a task that runs as long as the node: removing keys whose time has come ([`expiry`]),
//! taking snapshots ([`saves`]), comparing its state with the others' ([`verify`]), and seeing to it that the
//! shard has the settings of its leader's file ([`settings`]) and the functions that the cluster has agreed
//! upon ([`functions`]), and moving slots to other shards ([`migration`]). [`Shard::tasks`] starts them.
//!
//! # How anything changes
//!
//! By an entry of the log, and in no other way. Who leads calls [`Shard::propose`] with commands as
//! RESP and a [tag](tags) by which the entry is known when it comes back; it is stamped with the shard's
//! time and a seed, the only time and randomness that its commands will see. To read, borrow the
//! engine. Whatever may take long goes step by step through [`Shard::step`], because one thread serves
//! all clients.
//!
//! # Clients
//!
//! This crate knows no sockets, sessions or connections. Requests of clients are gathered by those who
//! have their sessions, and come as an entry like any other. The other way round, a replica sees them
//! through [`Frontend`]: it hands over each committed entry that was proposed for clients, and what
//! entries have done to keys that somebody may wait for. That is one call for an entry, never one for a
//! command, so the wall costs nothing where it would be felt.

mod admission;
mod budget;
mod copying;
mod dump;
mod eviction;
mod expiry;
mod frontend;
pub mod functions;
mod loading;
mod machine;
mod migration;
mod reclaim;
mod saves;
mod settings;
pub mod tags;
mod time;
mod verify;

use std::cell::{Cell, Ref, RefCell};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use quoris_cluster::Cluster;
use quoris_consensus::{GroupHandle, GroupStatus, Proposal};
pub use quoris_engine::VERSION as ENGINE_VERSION;
use quoris_engine::{Engine, Interests, Rng};
use quoris_world::journal::Journal;
use quoris_world::{Clock, Entropy, Stop};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use self::admission::Admission;
pub use self::budget::{Budget, Chore, Spent};
pub use self::copying::Copied;
pub use self::dump::{Intake, NotTakenIn, RedisFiles, take_in};
pub use self::eviction::Eviction;
pub use self::expiry::Expiry;
pub use self::frontend::{Frontend, MemoryLimit, ShardOptions};
use self::functions::Adopted;
pub use self::loading::{Load, Loading, bytes_on_disk};
pub use self::machine::{ShardMachine, empty_engine};
use self::migration::Migrating;
pub use self::migration::ShardArrivals;
pub use self::reclaim::Reclaim;
pub use self::saves::{Job, Purpose, Record, Saves};
pub use self::settings::PendingSettings;
pub use self::time::ResetTimeError;
use self::time::ShardTime;
pub use self::verify::Verifying;

/// The time of day is asked for again after this long; between, it is counted.
const CLOCK_TRUST_MS: u128 = 100;

/// One replica of one shard. Lives on the node's thread, so everything is a `Cell`.
pub struct Shard {
    /// The data.
    pub engine: RefCell<Engine>,
    /// Which effects of entries somebody waits for.
    pub interests: Cell<Interests>,
    /// What has been done.
    pub counts: Counts,
    /// What its chores have taken from the node thread.
    pub budget: Budget,
    /// Where big values are dropped.
    pub reclaim: Reclaim,
    /// The search for keys whose time has come.
    pub expiry: Expiry,
    /// Room for new data.
    pub eviction: Eviction,
    /// Snapshots.
    pub saves: Saves,
    /// How far the data has been read after the start.
    pub loading: Loading,
    /// The comparison of replicas.
    pub verifying: Verifying,
    /// What this node's file says about the shard, and the shard does not know yet.
    pub pending_settings: PendingSettings,
    /// When it started, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    group: RefCell<Option<GroupHandle>>,
    cluster: Rc<Cluster>,
    /// The newest revision that an entry of the log has asked for, as far as was seen.
    asked_version: Cell<u32>,
    frontend: RefCell<Option<Weak<dyn Frontend>>>,
    adopted: Adopted,
    migrating: Migrating,
    is_copying: Cell<bool>,
    time: ShardTime,
    /// Why the last entry that an [`Intake`] proposed has failed.
    replay_error: Cell<Option<String>>,
    rng: RefCell<Rng>,
    clock: Rc<dyn Clock>,
    journal: Rc<dyn Journal>,
    stop: Stop,
    anchor: Cell<(Instant, u64)>,
}

/// What [`Shard::new`] is made of.
pub struct Parts {
    /// An engine with nothing in it.
    pub engine: Engine,
    /// The cluster that the shard belongs to.
    pub cluster: Rc<Cluster>,
    /// See [`Shard::reclaim`].
    pub reclaim: Reclaim,
    /// See [`Shard::pending_settings`].
    pub pending_settings: PendingSettings,
    /// The time of day.
    pub clock: Rc<dyn Clock>,
    /// Randomness.
    pub entropy: Rc<dyn Entropy>,
    /// What an operator looks back on.
    pub journal: Rc<dyn Journal>,
    /// Stops the node.
    pub stop: Stop,
}

/// What a replica counts.
#[derive(Debug, Default)]
pub struct Counts {
    /// Entries proposed.
    pub entries_proposed: Cell<u64>,
    /// Changes to the data since the start.
    pub changes: Cell<u64>,
    /// Keys removed because their time had come.
    pub expired_keys: Cell<u64>,
    /// Fields of hashes removed because their time had come.
    pub expired_fields: Cell<u64>,
    /// Keys removed to make room for others.
    pub evicted_keys: Cell<u64>,
}

impl Counts {
    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        let removed = [&self.expired_keys, &self.expired_fields, &self.evicted_keys];
        for counter in removed.into_iter().chain([&self.entries_proposed]) {
            counter.set(0);
        }
    }
}

impl Shard {
    /// A replica without a group, which has to be [joined](Shard::join).
    pub fn new(parts: Parts) -> Rc<Self> {
        let Parts { engine, cluster, reclaim, pending_settings, clock, entropy, journal, stop } =
            parts;
        let now_ms = clock.unix_ms();
        Rc::new(Shard {
            engine: RefCell::new(engine),
            interests: Cell::default(),
            counts: Counts::default(),
            budget: Budget::default(),
            reclaim,
            expiry: Expiry::default(),
            eviction: Eviction::default(),
            saves: Saves::new(now_ms),
            loading: Loading::new(),
            verifying: Verifying::default(),
            pending_settings,
            started_ms: now_ms,
            group: RefCell::default(),
            cluster,
            asked_version: Cell::new(0),
            frontend: RefCell::default(),
            adopted: Adopted::default(),
            is_copying: Cell::new(false),
            migrating: Migrating::default(),
            time: ShardTime::default(),
            replay_error: Cell::default(),
            rng: RefCell::new(Rng::new(entropy.next_u64())),
            clock,
            journal,
            stop,
            anchor: Cell::new((Instant::now(), now_ms)),
        })
    }

    /// Tells it who talks to clients; to be called before anything else.
    pub fn serve(&self, frontend: Weak<dyn Frontend>) {
        *self.frontend.borrow_mut() = Some(frontend);
    }

    /// Its group has started.
    pub fn join(&self, group: GroupHandle) {
        *self.group.borrow_mut() = Some(group);
        loading::snapshot_is_read(self);
    }

    /// Takes the group out, to be shut down.
    pub fn leave(&self) -> Option<GroupHandle> {
        self.group.take()
    }

    /// Starts everything that it does on its own account. Its group has started.
    pub fn tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(expiry::run(Rc::clone(self)));
        tasks.spawn_local(time::run(Rc::clone(self)));
        tasks.spawn_local(eviction::run(Rc::clone(self)));
        tasks.spawn_local(settings::run(Rc::clone(self)));
        tasks.spawn_local(functions::run(Rc::clone(self)));
        tasks.spawn_local(migration::run(Rc::clone(self)));
        tasks.spawn_local(migration::purge(Rc::clone(self)));
        tasks.spawn_local(saves::run(Rc::clone(self)));
        tasks.spawn_local(verify::digest(Rc::clone(self)));
        tasks.spawn_local(verify::run(Rc::clone(self)));
    }

    /// Whoever talks to clients.
    ///
    /// # Panics
    /// After the node has gone away, which stops its group before.
    fn frontend(&self) -> Rc<dyn Frontend> {
        let frontend = self.frontend.borrow();
        let frontend = frontend.as_ref().and_then(Weak::upgrade);
        frontend.expect("the node stops its group before it goes away")
    }

    fn has_frontend(&self) -> bool {
        self.frontend.borrow().as_ref().is_some_and(|frontend| frontend.strong_count() > 0)
    }

    /// The cluster that it belongs to.
    pub fn cluster(&self) -> &Rc<Cluster> {
        &self.cluster
    }

    /// Its group.
    ///
    /// # Panics
    /// Before the group has started. Until then clients can only run what [`Loading`] lets through,
    /// and that asks [`Shard::leads`] and [`Shard::status`].
    pub fn group(&self) -> GroupHandle {
        self.group.borrow().clone().expect("the group starts before whoever needs it")
    }

    /// The same, once it has started, without another handle.
    #[inline]
    pub fn joined(&self) -> Option<Ref<'_, GroupHandle>> {
        Ref::filter_map(self.group.borrow(), Option::as_ref).ok()
    }

    /// Whether this node leads its shard.
    pub fn leads(&self) -> bool {
        self.joined().is_some_and(|group| group.is_leader())
    }

    /// Whether this node has lost state and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        self.joined().is_some_and(|group| group.is_recovering())
    }

    /// Whether entries have to reach other nodes before they commit.
    pub fn has_followers(&self) -> bool {
        self.joined().is_some_and(|group| group.has_other_voters())
    }

    /// Whether its leader may serve clients: the shard has the settings that it was to have, the state
    /// is not known to be wrong, and this node has joined its cluster and was not removed.
    #[inline]
    pub fn is_fit(&self) -> bool {
        self.pending_settings.are_settled()
            && !self.verifying.is_wrong()
            && self.cluster.refusal().is_none()
    }

    /// Bytes of the log that are in memory.
    pub fn log_memory_bytes(&self) -> usize {
        self.joined().map_or(0, |group| group.log_memory_bytes())
    }

    /// What there is to tell of the group.
    pub fn status(&self) -> GroupStatus {
        self.joined().map(|group| group.status()).unwrap_or_default()
    }

    /// Keys over all databases.
    pub fn key_count(&self) -> usize {
        let engine = self.engine.borrow();
        let keyspace = engine.keyspace();
        (0..keyspace.database_count()).map(|number| keyspace.database(number).len()).sum()
    }

    /// The time of day at `now`, in milliseconds since the Unix epoch.
    #[inline]
    pub fn unix_ms(&self, now: Instant) -> u64 {
        let (at, unix_ms) = self.anchor.get();
        let passed = now.saturating_duration_since(at).as_millis();
        if passed < CLOCK_TRUST_MS {
            return unix_ms + passed as u64;
        }
        let unix_ms = self.clock.unix_ms();
        self.anchor.set((now, unix_ms));
        unix_ms
    }

    /// The revision that entries are stamped with: whatever changes what a command does on its
    /// replicas has to ask for it. All members of the shard know it, since they say so, or since it
    /// is in the log already, which is how a leader knows that was started while others are away.
    pub fn engine_version(&self) -> u32 {
        if let Ok(engine) = self.engine.try_borrow() {
            let asked = engine.last_stamp().engine_version;
            self.asked_version.set(self.asked_version.get().max(asked));
        }
        self.cluster.engine_version().max(self.asked_version.get())
    }

    /// Proposes an entry: commands as RESP, to be known by a [tag](tags).
    pub fn propose(&self, tag: u64, payload: Bytes) {
        self.propose_at(tag, payload, self.now_ms());
    }

    /// The same with a time that [`Shard::now_ms`] has returned a moment ago.
    pub fn propose_at(&self, tag: u64, payload: Bytes, now_ms: u64) {
        self.time.stamped(now_ms);
        let seed = self.rng.borrow_mut().next_u64();
        let engine_version = self.engine_version();
        let stamp = quoris_consensus::Stamp { now_ms, seed, engine_version };
        self.counts.entries_proposed.set(self.counts.entries_proposed.get() + 1);
        if let Some(group) = self.joined() {
            group.propose(Proposal { tag, stamp, payload });
        }
    }

    /// What was proposed under `tag` has not been applied, or nobody knows what has become of it.
    pub fn proposal_failed(&self, tag: u64) {
        self.expiry.settled(Some(tag));
        migration::lost(self, tag);
        self.eviction.settled(Some(tag));
    }
}
