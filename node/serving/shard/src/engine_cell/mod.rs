//! Access to the engine, which depends on whether its state is committed.
//!
//! While the leader [speculates](crate::speculation), the engine holds writes that may never commit.
//! Each user of the engine states what it needs:
//!
//! | Need | Method | During a speculation |
//! |---|---|---|
//! | The committed state | [`EngineCell::borrow_committed`] | Waits |
//! | The same, if available | [`EngineCell::try_borrow`], [`EngineCell::try_borrow_mut`] | Fails |
//! | Certain keys | [`EngineCell::borrow_for_read`], [`EngineCell::key_state`] | Only unwritten keys |
//! | Estimates, settings, slot states | [`EngineCell::metadata`] | Succeeds |
//! | Work that leaves the data as it is | [`EngineCell::maintenance`] | Succeeds |
//!
//! The last two return [views] without access to values. [`EngineCell::borrow`] and
//! [`EngineCell::borrow_mut`] assert the phase instead, and are for the code that runs entries.

mod views;

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use quoris_engine::{Args, Engine, KeyState, SpeculativeEntry};
use quoris_resp::Span;
use quoris_shard_api::{CommandInfo, Keys};

pub(crate) use self::views::{Maintenance, Metadata};

/// The engine is borrowed, or holds uncommitted writes.
#[derive(Clone, Copy, Debug)]
pub struct EngineBusy;

/// How the engine's state relates to the applied log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The state is the result of the applied entries.
    Committed,
    /// A speculative entry is running on the current stack, and may see its own writes.
    Executing,
    /// A speculative entry has yielded or is waiting to commit.
    Speculative,
    /// A speculative entry was not committed and could not be undone. The node must reload its state.
    Invalid,
}

/// The number of keys in a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyCount {
    pub db: u16,
    pub keys: usize,
    /// Keys with an expiration time.
    pub expiring: usize,
}

/// Owns the engine.
pub struct EngineCell {
    engine: RefCell<Engine>,
    phase: Cell<Phase>,
    /// Whether replica verification has found that the state differs from the shard's.
    has_diverged: Cell<bool>,
    /// Whether the keys have been discarded to make room for a snapshot from the leader.
    is_installing_snapshot: Cell<bool>,
    /// The speculative entry once it has been proposed, with its tag.
    proposed: RefCell<Option<(u64, SpeculativeEntry)>>,
    /// The key counts before the current speculation.
    key_counts: RefCell<Vec<KeyCount>>,
    /// The tasks that wait for the committed state.
    waiters: RefCell<Vec<Waker>>,
    /// Whether such tasks were woken and may not have run yet.
    has_woken_waiters: Cell<bool>,
}

impl EngineCell {
    pub(crate) fn new(engine: Engine) -> Self {
        EngineCell {
            engine: RefCell::new(engine),
            phase: Cell::new(Phase::Committed),
            has_diverged: Cell::new(false),
            is_installing_snapshot: Cell::new(false),
            proposed: RefCell::default(),
            key_counts: RefCell::default(),
            waiters: RefCell::default(),
            has_woken_waiters: Cell::new(false),
        }
    }

    /// Whether the state is the result of the applied entries.
    #[inline]
    pub fn is_committed(&self) -> bool {
        self.phase.get() == Phase::Committed
    }

    #[inline]
    pub(crate) fn is_invalid(&self) -> bool {
        self.phase.get() == Phase::Invalid
    }

    #[inline]
    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged.get()
    }

    pub(crate) fn mark_diverged(&self) {
        self.has_diverged.set(true);
    }

    pub(crate) fn is_installing_snapshot(&self) -> bool {
        self.is_installing_snapshot.get()
    }

    pub(crate) fn set_installing_snapshot(&self, is_installing: bool) {
        self.is_installing_snapshot.set(is_installing);
    }

    /// Whether the engine holds the state that the applied log describes, so that it may be read
    /// and saved.
    #[inline]
    pub(crate) fn has_valid_state(&self) -> bool {
        !self.has_diverged() && !self.is_installing_snapshot.get() && !self.is_invalid()
    }

    /// Whether the key at `index` of a request has its committed value in every database.
    #[inline]
    fn is_key_committed(&self, args: &Args<'_>, index: usize) -> bool {
        let is_unwritten = |(_, entry): &(u64, SpeculativeEntry)| {
            !entry.may_have_written(&self.engine.borrow(), args, index)
        };
        self.is_committed() || self.proposed.borrow().as_ref().is_some_and(is_unwritten)
    }

    /// Whether a read could see a write of the current speculation.
    pub(crate) fn may_observe_speculation(&self, command: &CommandInfo, args: &Args<'_>) -> bool {
        let is_written = |index: usize| !self.is_key_committed(args, index);
        match command.keys {
            _ if command.reads_unnamed_keys(args) => true,
            Keys::None => true,
            Keys::One(index) => is_written(index.into()),
            Keys::Several(_) => command.any_key(args, is_written),
        }
    }

    /// Whether the state is committed, or the caller is a part of the speculation.
    #[inline]
    fn is_visible(&self) -> bool {
        matches!(self.phase.get(), Phase::Committed | Phase::Executing)
    }

    /// Borrows the state for one read, unless that could see uncommitted writes.
    #[inline]
    pub(crate) fn borrow_for_read(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
    ) -> Option<Ref<'_, Engine>> {
        (self.is_visible() || !self.may_observe_speculation(command, args))
            .then(|| self.engine.borrow())
    }

    /// Borrows the state for keys that a transaction across shards has locked. No speculation writes
    /// them. `None` if the state is not valid.
    pub(crate) fn borrow_for_locked_keys(&self) -> Option<Ref<'_, Engine>> {
        self.has_valid_state().then(|| self.engine.borrow())
    }

    /// See [`Engine::key_state`]. `None` while an entry is applied or the key may be uncommitted.
    pub(crate) fn key_state(&self, db: u16, key: &[u8], now_ms: u64) -> Option<KeyState> {
        let (engine, spans) =
            (self.engine.try_borrow().ok()?, [Span { start: 0, len: key.len() as u32 }]);
        (self.is_visible() || self.is_key_committed(&Args::new(key, &spans), 0))
            .then(|| engine.key_state(db, key, now_ms))
    }

    /// Waits until the state is committed. It stays so until the caller yields, and the next
    /// speculation does not begin before the caller has run.
    pub async fn committed(&self) {
        poll_fn(|cx| self.poll_committed(cx)).await;
    }

    pub(crate) fn poll_committed(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_committed() {
            return Poll::Ready(());
        }
        let mut waiters = self.waiters.borrow_mut();
        if !waiters.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiters.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(crate) async fn borrow_committed(&self) -> Ref<'_, Engine> {
        self.committed().await;
        self.engine.borrow()
    }

    /// Borrows the committed state, or from inside a speculation that speculation's own state.
    #[inline]
    pub(crate) fn borrow_if_visible(&self) -> Option<Ref<'_, Engine>> {
        self.is_visible().then(|| self.engine.borrow())
    }

    #[inline]
    #[track_caller]
    pub fn borrow(&self) -> Ref<'_, Engine> {
        self.borrow_if_visible().expect("the state is not committed")
    }

    /// Borrows the committed state in order to change it.
    ///
    /// # Panics
    /// Panics during a speculation.
    #[inline]
    #[track_caller]
    pub fn borrow_mut(&self) -> RefMut<'_, Engine> {
        assert!(self.is_committed(), "the state is not committed");
        self.engine.borrow_mut()
    }

    /// # Errors
    /// Fails during a speculation and while an entry is applied.
    pub fn try_borrow(&self) -> Result<Ref<'_, Engine>, EngineBusy> {
        self.engine.try_borrow().ok().filter(|_| self.is_committed()).ok_or(EngineBusy)
    }

    /// # Errors
    /// Fails during a speculation, and while an entry is applied or a read-only script runs.
    pub fn try_borrow_mut(&self) -> Result<RefMut<'_, Engine>, EngineBusy> {
        self.engine.try_borrow_mut().ok().filter(|_| self.is_committed()).ok_or(EngineBusy)
    }

    #[inline]
    #[track_caller]
    pub(crate) fn metadata(&self) -> Metadata<'_> {
        Metadata(self.engine.borrow())
    }

    /// Fails while an entry is applied.
    pub(crate) fn try_metadata(&self) -> Result<Metadata<'_>, EngineBusy> {
        self.engine.try_borrow().map(Metadata).map_err(|_| EngineBusy)
    }

    /// Fails while an entry is applied or a read-only script runs.
    pub(crate) fn maintenance(&self) -> Result<Maintenance<'_>, EngineBusy> {
        self.engine.try_borrow_mut().map(Maintenance).map_err(|_| EngineBusy)
    }

    /// The engine without a check of its phase. `tests/tests/architecture.rs` limits this to the
    /// code that runs a speculation, and that saves or replaces the state.
    #[inline]
    pub fn unchecked(&self) -> &RefCell<Engine> {
        &self.engine
    }

    /// Returns the key counts of the databases that have keys, for the state that
    /// [`EngineCell::borrow`] describes. Never waits.
    pub fn key_counts(&self) -> Vec<KeyCount> {
        match self.phase.get() {
            Phase::Committed | Phase::Executing => count_keys(&self.engine.borrow()).collect(),
            Phase::Speculative | Phase::Invalid => self.key_counts.borrow().clone(),
        }
    }

    /// Runs a part of the current speculation.
    pub fn execute<T>(&self, run: impl FnOnce() -> T) -> T {
        assert_eq!(self.phase.replace(Phase::Executing), Phase::Speculative);
        let result = run();
        self.phase.set(Phase::Speculative);
        result
    }

    pub(crate) fn begin_speculation(&self) {
        assert_eq!(self.phase.replace(Phase::Speculative), Phase::Committed);
        let mut key_counts = self.key_counts.borrow_mut();
        key_counts.clear();
        key_counts.extend(count_keys(&self.engine.borrow()));
    }

    /// Keeps the speculative entry until the outcome of its proposal is known.
    pub(crate) fn set_proposed(&self, tag: u64, entry: SpeculativeEntry) {
        self.proposed.replace(Some((tag, entry)));
    }

    #[inline]
    pub(crate) fn take_proposed(&self) -> Option<(u64, SpeculativeEntry)> {
        self.proposed.take()
    }

    /// Takes the proposed entry if `condition` holds for its tag and for the entry.
    pub(crate) fn take_proposed_if(
        &self,
        condition: impl FnOnce(u64, &SpeculativeEntry) -> bool,
    ) -> Option<SpeculativeEntry> {
        let proposed = self.proposed.borrow_mut().take_if(|(tag, entry)| condition(*tag, entry));
        proposed.map(|(_, entry)| entry)
    }

    /// Marks the state as committed and wakes the tasks that wait for that.
    pub(crate) fn end_speculation(&self) {
        self.phase.set(Phase::Committed);
        for waker in self.waiters.take() {
            self.has_woken_waiters.set(true);
            waker.wake();
        }
    }

    pub(crate) fn invalidate(&self) {
        self.phase.set(Phase::Invalid);
    }

    /// Returns whether tasks were woken since the last call.
    pub(crate) fn take_woken_waiters(&self) -> bool {
        self.has_woken_waiters.take()
    }
}

fn count_keys(engine: &Engine) -> impl Iterator<Item = KeyCount> {
    let keyspace = engine.keyspace();
    let count = |db| {
        let database = keyspace.database(db);
        KeyCount { db, keys: database.len(), expiring: database.expiring_len() }
    };
    (0..keyspace.used_database_count()).filter(|db| !keyspace.database(*db).is_empty()).map(count)
}
