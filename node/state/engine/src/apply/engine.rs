//! The [`Engine`]: applies log entries and executes reads.
//!
//! Every entry carries a [`Stamp`]: the time, random seed and engine version that the leader chose
//! for it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use quoris_resp::Writer;
use quoris_types::Term;

use crate::apply::export::Export;
use crate::apply::polling::EmptyState;
use crate::apply::sessions::SessionTable;
use crate::apply::snapshot::SnapshotWriter;
use crate::apply::transactions::TransactionTable;
use crate::command::acl::CommandCatalog;
use crate::command::context::{LookupStats, ReadCx, WriteCx};
use crate::command::effects::{Effects, Interests};
use crate::command::feeds::FeedTable;
use crate::command::propagation::{
    self, BufferMark, PropagationNotes, ReplicationBuffer, ReplicationStream,
};
use crate::command::scripting::{
    Caller, EvaluatedScripts, ReadOnlyReason, ScriptControl, ScriptFlags, ScriptHooks, ScriptHost,
    Scripting,
};
use crate::command::spec::Group;
use crate::command::{Args, Command, CommandTable, PreparedKey, Run, find_subcommand};
use crate::commands;
use crate::error::{CommandError, DB_OUT_OF_RANGE, REPLY_TOO_LARGE, Result, WRONG_TYPE};
use crate::keyspace::{
    Collection as _, DefragCursor, Entry, Garbage, KeyHasher, Keyspace, Placement, ValueRef,
};
use crate::meter::Meter;
use crate::rng::Rng;
use crate::settings::Settings;
use crate::types::Stream;
use crate::version::VERSION;
use crate::work::WorkBudget;

/// The nondeterministic inputs of a log entry. The leader chooses them, so every replica uses the
/// same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The current time for all commands in the entry, in milliseconds since the Unix epoch. It is
    /// raised to the previous entry's time if it is earlier.
    pub now_ms: u64,
    /// The seed of every random choice in the entry.
    pub seed: u64,
    /// The engine version whose behavior applies, at most [`VERSION`]. It keeps replicas from
    /// diverging during a rolling upgrade.
    pub engine_version: u32,
}

/// Random values generated once, when the cluster is created.
#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    /// Secret key of the hash function, which prevents hash flooding.
    pub hash: [u8; 16],
}

/// The state machine of a shard.
pub struct Engine {
    /// See [`Engine::recorded_bytes`].
    pub(crate) recorded_bytes: usize,
    /// See [`Engine::has_irreversible_writes`].
    pub(crate) has_irreversible_writes: bool,
    pub(crate) keyspace: Keyspace,
    pub(crate) settings: Settings,
    pub(crate) last_stamp: Stamp,
    /// See [`Engine::charged_bytes`].
    pub(crate) charged_bytes: u64,
    pub(crate) scripting: Scripting,
    table: CommandTable,
    pub(crate) lookups: LookupStats,
    pub(crate) meter: Meter,
    /// The snapshot in progress.
    pub(crate) snapshot_writer: Option<SnapshotWriter>,
    /// See [`Engine::limit_step_bytes`].
    pub(crate) step_bytes_max: usize,
    /// Whether that limit ended the latest snapshot or digest.
    pub(crate) last_pass_had_oversized_element: bool,
    /// State of the replication stream for Redis replicas, if it is enabled.
    pub(crate) replication_stream: Option<ReplicationStream>,
    /// Raft term of the entries being applied.
    pub(crate) term: Term,
    /// Outgoing slot migrations, by job ID.
    pub(crate) exports: BTreeMap<[u8; 20], Export>,
    pub(crate) sessions: SessionTable,
    pub(crate) transactions: TransactionTable,
    pub(crate) feeds: FeedTable,
    /// Created by the first [`Engine::poll`] that needs it.
    pub(super) empty_state: Cell<Option<Box<EmptyState>>>,
}

impl Engine {
    pub fn new(settings: Settings, seeds: Seeds) -> Self {
        Engine {
            keyspace: Keyspace::new(settings.databases, KeyHasher::new(seeds.hash)),
            settings,
            last_stamp: Stamp::default(),
            charged_bytes: 0,
            recorded_bytes: 0,
            has_irreversible_writes: false,
            scripting: Scripting::default(),
            table: CommandTable::from_commands(commands::all()),
            lookups: LookupStats::default(),
            meter: Meter::default(),
            snapshot_writer: None,
            step_bytes_max: usize::MAX,
            last_pass_had_oversized_element: false,
            replication_stream: None,
            term: Term(0),
            exports: BTreeMap::new(),
            sessions: SessionTable::default(),
            transactions: TransactionTable::default(),
            feeds: FeedTable::default(),
            empty_state: Cell::new(None),
        }
    }

    /// Installs the Lua runtime. Without one, scripts are rejected.
    pub fn set_script_host(&mut self, host: Box<dyn ScriptHost>) {
        self.scripting.set_host(host);
    }

    /// Installs the callbacks through which running scripts reach the node.
    pub fn set_script_hooks(&mut self, hooks: Rc<dyn ScriptHooks>) {
        self.scripting.hooks = Some(hooks);
    }

    pub fn set_script_control(&mut self, control: Rc<dyn ScriptControl>) {
        self.scripting.control = Some(control);
    }

    /// Installs the catalog of all commands, including those outside the engine, because the ACL
    /// rules of a script's caller can refer to any of them.
    pub fn set_catalog(&mut self, catalog: Rc<CommandCatalog>) {
        self.scripting.set_catalog(catalog);
    }

    /// Takes over the Lua runtime, hooks and command catalog from the engine that this one
    /// replaces.
    pub fn inherit_script_host(&mut self, previous: &mut Engine) {
        self.scripting.hooks = previous.scripting.hooks.take();
        self.scripting.control = previous.scripting.control.take();
        self.scripting.set_catalog(previous.scripting.catalog());
        if let Some(host) = previous.scripting.uninstall_host() {
            self.set_script_host(host);
        }
    }

    /// Returns the engine's data so that it can be dropped off the node thread.
    pub fn into_garbage(self) -> Garbage {
        self.keyspace.into_garbage()
    }

    /// Removes all keys to make room for a snapshot that will replace this engine, and ends any
    /// snapshot, digest or export in progress. The engine must not serve or apply anything
    /// afterwards.
    pub fn discard_keys(&mut self) -> Garbage {
        self.snapshot_writer = None;
        self.exports.clear();
        let hasher = KeyHasher::new(self.keyspace.hasher().seed());
        let mut empty = Keyspace::new(self.keyspace.database_count(), hasher);
        empty.set_slots(self.keyspace.slots().clone());
        empty.set_placement(Placement::clone(self.keyspace.placement()));
        core::mem::replace(&mut self.keyspace, empty).into_garbage()
    }

    /// Returns the table of commands that the engine implements.
    pub fn table(&self) -> &CommandTable {
        &self.table
    }

    /// Adds a command, for tests of properties that no existing command has.
    #[doc(hidden)]
    pub fn add_command(&mut self, command: &'static Command) {
        self.table = CommandTable::from_commands(self.table.iter().chain([command]));
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Runs one step of active defragmentation, which reallocates entries without changing the
    /// state. Returns the number of entries moved, or `None` when the pass is complete.
    pub fn defragment(
        &mut self,
        cursor: &mut DefragCursor,
        work: &mut WorkBudget,
    ) -> Option<usize> {
        self.keyspace.defragment(cursor, work)
    }

    /// Returns the keyspace hit and miss counters since the engine was created.
    pub fn lookups(&self) -> &LookupStats {
        &self.lookups
    }

    /// The meter of the last command that has used one.
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the stamp of the last applied entry.
    pub fn last_stamp(&self) -> Stamp {
        self.last_stamp
    }

    /// Executes a read-only command and writes its reply.
    ///
    /// Times in `params` that are earlier than the last applied stamp are raised to it.
    ///
    /// # Errors
    /// Returns the command's error for statistics. It has also been written to `reply`.
    pub fn read(
        &self,
        params: ReadParams,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let mark = reply.mark();
        // The database may have been selected before `databases` was lowered.
        if params.db >= self.keyspace.database_count() {
            return finish_reply(Err(DB_OUT_OF_RANGE), mark, reply);
        }
        if let Err(rejection) = command.check_slots(&self.keyspace, params.db, &args) {
            return finish_reply(Err(rejection), mark, reply);
        }
        let cx = self.read_cx(params);
        let Run::Read(handler) = command.run else {
            unreachable!("only read commands are routed here");
        };
        let result = cx.run((command, handler), args, reply);
        finish_reply(if reply.is_truncated() { Err(REPLY_TOO_LARGE) } else { result }, mark, reply)
    }

    #[inline]
    pub(crate) fn read_cx(&self, params: ReadParams) -> ReadCx<'_> {
        ReadCx {
            keyspace: &self.keyspace,
            settings: &self.settings,
            scripting: &self.scripting,
            table: &self.table,
            db: params.db,
            now_ms: params.now_ms.max(self.last_stamp.now_ms),
            expiry_cutoff_ms: params.expiry_cutoff_ms.max(self.last_stamp.now_ms),
            version: VERSION,
            rng: RefCell::new(Rng::new(params.seed)),
            lookups: &self.lookups,
            meter: &self.meter,
            updates_access: params.updates_access,
            in_script: false,
        }
    }

    pub fn evaluated_scripts(&self) -> Rc<EvaluatedScripts> {
        Rc::clone(&self.scripting.evaluated)
    }

    /// Drops the scripts that are cached on this node only. Called when the node becomes leader,
    /// whose script cache must match the log.
    pub fn clear_local_scripts(&self) {
        self.scripting.local_cache.take();
    }

    /// Returns whether the script or function named by the request declares `no-writes`, so that it
    /// can run as the read-only variant of the command (such as `EVAL_RO`).
    pub fn is_read_only_script(&self, command: &Command, args: &Args<'_>) -> bool {
        let role = command.spec.script_role.filter(|_| command.is_write());
        role.is_some_and(|role| self.scripting.declares_no_writes(role, &args[1]))
    }

    /// Returns whether `maxmemory` prevents the script or function named by the request from
    /// starting.
    pub fn is_denyoom_script(&self, command: &Command, args: &Args<'_>) -> bool {
        let role = command.spec.script_role.filter(|_| command.is_write());
        let flags = role.and_then(|role| self.scripting.flags_of(role, args.try_get(1)?));
        flags.is_some_and(ScriptFlags::is_denyoom)
    }

    /// Prepares for scripts that run outside a log entry. The keys they read are recorded if
    /// `track_keys` is set. `reason` is why they run as reads, and `caller` is the ACL user to
    /// check, or `None` if unrestricted.
    pub fn begin_script_reads(
        &self,
        track_keys: bool,
        reason: ReadOnlyReason,
        caller: Option<Rc<Caller>>,
    ) {
        self.scripting.reads.begin(track_keys, reason, caller);
    }

    /// Stops recording and returns the keys that scripts read.
    pub fn end_script_reads(&self) -> Vec<Vec<u8>> {
        self.scripting.reads.end()
    }

    /// Computes the slot and hash of a key, for [`Args::with_prepared_key`] and prefetching.
    #[inline]
    pub fn prepare_key(&self, arg_index: usize, key: &[u8]) -> PreparedKey {
        PreparedKey::new(self.keyspace.hasher(), arg_index, key)
    }

    /// Returns the state of the replication stream for Redis replicas, if it is enabled.
    pub fn replication_stream(&self) -> Option<&ReplicationStream> {
        self.replication_stream.as_ref()
    }

    /// It never holds uncommitted changes.
    #[inline]
    pub fn feeds(&self) -> &FeedTable {
        &self.feeds
    }

    /// Returns whether the stream at `key` has entries that all its groups have acknowledged.
    ///
    /// # Errors
    /// Returns `WRONGTYPE` if the key holds another type.
    pub fn has_acknowledged_entries(&self, db: u16, key: &[u8]) -> Result<bool> {
        let Some(entry) = self.live_entry(db, key, 0) else { return Ok(false) };
        let stream = Stream::in_ref(entry.value()).ok_or(WRONG_TYPE)?;
        Ok(commands::feeds::acknowledged_end(stream).is_some())
    }

    /// Sets the Raft term of the entries that follow.
    #[inline]
    pub fn set_term(&mut self, term: Term) {
        self.term = term;
    }

    /// Starts applying a log entry. Its commands run in call order.
    pub fn begin_entry(&mut self, stamp: Stamp, interests: Interests) -> EntryApplier<'_> {
        let entry = self.prepare_entry(stamp, interests);
        self.enter_term();
        self.resume(entry)
    }

    /// Advances the time to that of an entry, and creates the entry's state.
    #[inline]
    pub(crate) fn prepare_entry(&mut self, stamp: Stamp, interests: Interests) -> SuspendedEntry {
        let previous_seed = self.last_stamp.seed;
        self.last_stamp = Stamp { now_ms: stamp.now_ms.max(self.last_stamp.now_ms), ..stamp };
        let effects = Effects {
            replication: ReplicationBuffer::for_stream(self.replication_stream.as_ref()),
            charged_before: self.charged_bytes,
            ..Effects::default()
        };
        SuspendedEntry {
            rng: Rng::new(stamp.seed),
            effects: Box::new(effects),
            interests,
            previous_seed,
        }
    }

    /// Tells the replication stream the term of the current entry.
    #[inline]
    pub(crate) fn enter_term(&mut self) {
        if let Some(stream) = &mut self.replication_stream {
            stream.enter_term(self.term, self.last_stamp.seed);
        }
    }

    /// Continues the most recently suspended entry.
    pub fn resume(&mut self, suspended: SuspendedEntry) -> EntryApplier<'_> {
        let SuspendedEntry { rng, effects, interests, previous_seed } = suspended;
        let now_ms = self.last_stamp.now_ms;
        EntryApplier { now_ms, engine: self, rng, effects, interests, previous_seed }
    }

    /// Returns the command group and length of the list or sorted set at `key`, as of the last
    /// stamp. Used to serve blocked clients.
    pub fn elements_to_pop(&self, db: u16, key: &[u8]) -> Option<(Group, usize)> {
        match self.live_entry(db, key, 0)?.value() {
            ValueRef::List(list) => Some((Group::List, list.len())),
            ValueRef::SortedSet(set) => Some((Group::SortedSet, set.len())),
            _ => None,
        }
    }

    /// Returns whether `key` holds the string `text`. Ignores expiration.
    ///
    /// # Errors
    /// Returns `WRONGTYPE` if the key holds another type.
    pub fn holds_string(&self, db: u16, key: &[u8], text: &[u8]) -> Result<bool> {
        match self.keyspace.find(db, key).map(Entry::value) {
            None => Ok(false),
            Some(ValueRef::String(string)) => Ok(string.with_bytes(|bytes| bytes == text)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    /// Looks up a key, unless it has expired at `now_ms` or at the last applied stamp.
    pub(super) fn live_entry(&self, db: u16, key: &[u8], now_ms: u64) -> Option<&Entry> {
        let now_ms = now_ms.max(self.last_stamp.now_ms);
        self.keyspace
            .find(db, key)
            .filter(|it| it.expire_at_ms().is_none_or(|at_ms| at_ms > now_ms))
    }

    /// Returns the state of a key at `now_ms`, or at the last applied stamp if that is later.
    pub fn key_state(&self, db: u16, key: &[u8], now_ms: u64) -> KeyState {
        let now_ms = now_ms.max(self.last_stamp.now_ms);
        match self.keyspace.find(db, key) {
            None => KeyState::Missing,
            Some(entry) => match entry.expire_at_ms() {
                Some(at_ms) if at_ms <= now_ms => KeyState::Expired,
                expire_at_ms => KeyState::Live { expire_at_ms },
            },
        }
    }
}

/// Whether a key exists, and whether it has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    Missing,
    /// The expiration time has passed, but no log entry has deleted the key yet.
    Expired,
    Live {
        /// Expiration time in milliseconds since the Unix epoch.
        expire_at_ms: Option<u64>,
    },
}

/// Parameters of a read that runs outside a log entry.
#[derive(Clone, Copy, Debug)]
pub struct ReadParams {
    /// The selected database.
    pub db: u16,
    /// The reader's clock, in milliseconds since the Unix epoch. Determines remaining and idle
    /// times, but not which keys are visible.
    pub now_ms: u64,
    /// Keys, fields and members that expire at or before this time are hidden. Zero selects the
    /// last applied stamp, the only time at which an expiry can no longer be undone.
    pub expiry_cutoff_ms: u64,
    /// Seed for commands with random replies.
    pub seed: u64,
    /// Whether the read updates the keys' LRU/LFU metadata.
    pub updates_access: bool,
}

/// A partly applied entry that has released its borrow of the engine.
#[must_use = "the entry must be resumed and finished"]
pub struct SuspendedEntry {
    rng: Rng,
    /// Boxed, because an entry is suspended and resumed for each write of a script.
    effects: Box<Effects>,
    interests: Interests,
    previous_seed: u64,
}

impl SuspendedEntry {
    pub fn effects(&self) -> &Effects {
        &self.effects
    }

    pub(crate) fn mark(&self) -> EntryMark {
        let Effects { changes, expired, expired_fields, charged, budget, .. } = *self.effects;
        EntryMark {
            rng: self.rng.clone(),
            effect_count: self.effects.list.len(),
            feed_record_count: self.effects.feeds.len(),
            counters: [changes, expired, expired_fields, charged],
            budget,
            replication: self.effects.replication.mark(),
        }
    }

    pub(crate) fn can_rewind(&self, mark: &EntryMark) -> bool {
        self.effects.replication.can_rewind(&mark.replication)
    }

    /// Forgets the commands since `mark`, except for their changes to the keyspace.
    pub(crate) fn rewind(&mut self, mark: &EntryMark) {
        let effects = &mut *self.effects;
        self.rng = mark.rng.clone();
        effects.list.truncate(mark.effect_count);
        effects.feeds.truncate(mark.feed_record_count);
        [effects.changes, effects.expired, effects.expired_fields, effects.charged] = mark.counters;
        effects.budget = mark.budget;
        effects.replication.rewind(&mark.replication);
        effects.notes = PropagationNotes::default();
        effects.would_block = false;
    }
}

/// The state of an entry between two requests.
pub(crate) struct EntryMark {
    rng: Rng,
    effect_count: usize,
    feed_record_count: usize,
    counters: [u64; 4],
    budget: Option<u64>,
    replication: BufferMark,
}

/// Executes the commands of one log entry. Created by [`Engine::begin_entry`].
pub struct EntryApplier<'e> {
    pub(super) engine: &'e mut Engine,
    /// See [`WriteCx::now_ms`].
    pub(super) now_ms: u64,
    rng: Rng,
    pub(super) effects: Box<Effects>,
    interests: Interests,
    /// The random seed of the preceding entry, which identifies it.
    previous_seed: u64,
}

impl EntryApplier<'_> {
    /// Executes one write command and writes its reply. The limit of `reply` may differ between
    /// replicas: it can truncate the reply, but never affects the state.
    ///
    /// # Errors
    /// Returns the command's error, which has also been written to `reply`.
    pub fn run(
        &mut self,
        db: u16,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.run_as(db, false, command, args, reply)
    }

    /// Like [`EntryApplier::run`]. `in_script` may change the reply, but never the state.
    #[inline]
    pub(crate) fn run_as(
        &mut self,
        db: u16,
        in_script: bool,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.engine.keyspace.use_database(db);
        if self.engine.snapshot_writer.is_some() {
            self.engine.reserve_for_rewrite(db, command, &args);
        }
        let slot_check = command.check_slots(&self.engine.keyspace, db, &args);
        let mut cx = self.cx(db);
        let mark = reply.mark();
        cx.effects.would_block = false;
        cx.in_script = in_script;
        finish_reply(slot_check.and_then(|()| cx.run(command, args, reply)), mark, reply)
    }

    #[inline]
    fn cx(&mut self, db: u16) -> WriteCx<'_> {
        WriteCx {
            db,
            now_ms: self.now_ms,
            entry_time_ms: self.engine.last_stamp.now_ms,
            version: self.engine.last_stamp.engine_version,
            keyspace: &mut self.engine.keyspace,
            settings: &mut self.engine.settings,
            scripting: &mut self.engine.scripting,
            feeds: &mut self.engine.feeds,
            table: &self.engine.table,
            meter: &self.engine.meter,
            rng: &mut self.rng,
            effects: &mut self.effects,
            interests: self.interests,
            in_script: false,
        }
    }

    /// Makes the rest of the entry a [replay](crate::REPLAY).
    pub(crate) fn begin_replay(&mut self) {
        self.now_ms = 0;
    }

    /// Checks that the entry has the term and the preceding entry that the leader executed it
    /// against. Otherwise marks it as skipped and returns false.
    pub(crate) fn check_predecessor(&mut self, term: Term, previous_seed: u64) -> bool {
        self.effects.is_skipped = (term, previous_seed) != (self.engine.term, self.previous_seed);
        !self.effects.is_skipped
    }

    pub(crate) fn sessions_mut(&mut self) -> &mut SessionTable {
        &mut self.engine.sessions
    }

    /// Records why a replay has stopped.
    pub(crate) fn fail_replay(&mut self, reason: alloc::string::String) {
        self.effects.replay_error = Some(reason);
    }

    /// Starts a group of commands that Redis replicas must apply atomically.
    /// [`EntryApplier::end_atomic`] ends it.
    pub fn begin_atomic(&mut self) {
        if self.effects.replication.is_enabled() {
            self.effects.replication.begin_transaction();
        }
    }

    /// Ends the group started by [`EntryApplier::begin_atomic`].
    pub fn end_atomic(&mut self) {
        if self.effects.replication.is_enabled() {
            propagation::end_transaction(&mut self.cx(0));
        }
    }

    /// Returns whether the last command was a blocking command that found no data.
    pub fn would_block(&self) -> bool {
        self.effects.would_block
    }

    /// Returns the engine, including the changes made so far by this entry.
    #[inline]
    pub fn engine(&self) -> &Engine {
        self.engine
    }

    #[inline]
    pub fn effect_count(&self) -> usize {
        self.effects.list.len()
    }

    /// Executes a read at this point of the entry. The read is not part of the log.
    ///
    /// # Errors
    /// Returns the command's error, which has also been written to `reply`.
    pub fn read(
        &self,
        params: ReadParams,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.engine.read(params, command, args, reply)
    }

    /// Releases the engine temporarily. Nothing may be applied before [`Engine::resume`].
    pub fn suspend(self) -> SuspendedEntry {
        let EntryApplier { rng, effects, interests, previous_seed, .. } = self;
        SuspendedEntry { rng, effects, interests, previous_seed }
    }

    /// Completes the entry and returns its effects.
    pub fn finish(mut self) -> Effects {
        self.engine.charged_bytes += self.effects.charged;
        if self.engine.snapshot_writer.is_some() {
            self.engine.abandon_pass_over_limit();
        }
        if self.effects.feeds.len() > 0 {
            self.engine.feeds.enqueue(&mut self.effects.feeds, self.engine.last_stamp.now_ms);
            self.effects.has_changed_feeds = true;
        }
        self.effects.garbage = self.engine.keyspace.take_garbage();
        if self.effects.replication.has_overflowed() {
            self.effects.list.push(crate::command::effects::Effect::ReplicationStream);
        }
        let position = (self.engine.term, self.engine.last_stamp.seed);
        self.effects.replication.advance(&mut self.engine.replication_stream, position);
        if let Some(now_ms) = self.effects.time_reset_ms {
            self.engine.last_stamp.now_ms = now_ms;
            self.engine.transactions.causal_time_ms = 0;
        }
        *self.effects
    }
}

impl Engine {
    /// Resolves a request to its command or subcommand, without checking the arity.
    pub fn resolve(&self, args: &Args<'_>) -> Option<&'static Command> {
        let (_, command) = self.table.find(&args[0])?;
        match command.run {
            Run::Container(subcommands) => find_subcommand(subcommands, args.try_get(1)?),
            _ => Some(command),
        }
    }
}

/// If the handler failed, replaces its partial reply with the error.
pub(crate) fn finish_reply(result: Result, mark: usize, reply: &mut Writer<'_>) -> Result {
    if let Err(error) = &result {
        reply.rewind(mark);
        reply.error(CommandError::as_str(error));
    }
    result
}
