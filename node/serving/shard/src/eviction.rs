//! Enforces `maxmemory` by evicting keys.
//!
//! The leader selects the keys and proposes their eviction as an entry before the batch that needs
//! the memory, or after each entry of a batch with scripts, so all replicas evict the same keys. Followers
//! never evict on their own.
//!
//! When the [data](crate::accountant) exceeds the limit and no key can be evicted, writes that
//! need memory are rejected. That state is also a replicated setting, from which scripts read it.
//!
//! Fragmentation can fill the process before the data reaches `maxmemory`. Keys are therefore also
//! evicted above [`Accountant::data_bytes_max`].

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{EvictionPolicy, Rng, Settings, Victims};
use quoris_env::next_tick;
use tokio::time::sleep;

use crate::accountant::Accountant;
use crate::background_writes::{BackgroundWrites, removal_payload};
use crate::budget::{BackgroundTask, StepRunner};
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::host::{HostLink, MemoryLimit};
use crate::lazy_free::LazyFree;
use crate::sequencer::command_payload;
use crate::tags::EVICTION;
use crate::time::ShardClock;

/// Interval of the background check.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Pause between consecutive steps, in which clients are served.
const STEP_PAUSE: Duration = Duration::from_millis(2);

/// An extra `limit / SLACK_DIVISOR` bytes are evicted, so that not every batch has to evict.
const SLACK_DIVISOR: u64 = 1024;

/// The bytes counted per write when deciding to measure the free memory again. A write that
/// converts a compact collection allocates a few times as much.
const COMMAND_BYTES: usize = 1 << 10;

/// An empty shard counts as this many bytes, so that `maxmemory 1` rejects writes as in Redis.
const USED_BYTES_MIN: u64 = 2;

/// Keys examined by one background step.
const STEP_KEYS: usize = 10_000;
/// Additional keys examined for each command of the batch that triggers the eviction.
const KEYS_PER_COMMAND: usize = 40;
/// One more key is examined for each this many bytes of the batch, so that eviction keeps up when
/// large values replace small ones.
const BYTES_PER_KEY: usize = 8;
/// Larger batches do not lengthen a step further, because it delays all clients. The background
/// check evicts the rest, and writes wait in admission at the hard limit.
const BATCH_BYTES_COUNTED_MAX: usize = 1 << 20;

/// Chooses the keys to evict.
pub(crate) struct VictimSelector {
    pub(crate) engine: Rc<EngineCell>,
    pub(crate) clock: Rc<ShardClock>,
    pub(crate) steps: Rc<StepRunner>,
    pub(crate) rng: Rc<RefCell<Rng>>,
}

impl VictimSelector {
    /// Examines up to `quota` keys in one step. Returns `None` while an entry is applied.
    fn select(&self, policy: EvictionPolicy, target_bytes: u64, quota: usize) -> Option<Victims> {
        let engine = self.engine.try_metadata().ok()?;
        let now_ms = self.clock.now_ms();
        Some(self.steps.run(&BackgroundTask::new("eviction-cycle", quota), |work| {
            let rng = &mut *self.rng.borrow_mut();
            engine.find_victims(policy, target_bytes as usize, now_ms, rng, work)
        }))
    }
}

/// An entry that has been proposed and is not yet applied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proposal {
    Eviction { bytes: u64 },
    OomState,
}

impl Proposal {
    fn freed_bytes(&self) -> u64 {
        match self {
            Self::Eviction { bytes } => *bytes,
            Self::OomState => 0,
        }
    }
}

/// Decides when to evict, and whether memory is full.
pub(crate) struct Eviction {
    /// Whether writes that need memory must be rejected. `None` until that has been determined for
    /// the current limit, leader and data.
    is_full: Cell<Option<bool>>,
    /// Whether a write may be waiting for the lazy-free thread.
    is_lazy_free_awaited: Cell<bool>,
    /// Oldest first.
    in_flight: RefCell<VecDeque<Proposal>>,
    lazy_free: Rc<LazyFree>,
    selector: VictimSelector,
    engine: Rc<EngineCell>,
    group: Rc<GroupCell>,
    host: Rc<HostLink>,
    accountant: Rc<Accountant>,
    writes: Rc<BackgroundWrites>,
}

impl Eviction {
    pub(crate) fn new(
        lazy_free: &Rc<LazyFree>,
        selector: VictimSelector,
        engine: &Rc<EngineCell>,
        group: &Rc<GroupCell>,
        host: &Rc<HostLink>,
        accountant: &Rc<Accountant>,
        writes: &Rc<BackgroundWrites>,
    ) -> Self {
        Eviction {
            is_full: Cell::default(),
            is_lazy_free_awaited: Cell::default(),
            in_flight: RefCell::default(),
            lazy_free: Rc::clone(lazy_free),
            selector,
            engine: Rc::clone(engine),
            group: Rc::clone(group),
            host: Rc::clone(host),
            accountant: Rc::clone(accountant),
            writes: Rc::clone(writes),
        }
    }

    /// Called for each entry that is applied, and each proposal that has failed. `tag` identifies
    /// the kind of this node's proposals.
    #[inline]
    pub(crate) fn on_proposal_done(&self, tag: Option<u64>) {
        if tag == Some(EVICTION) {
            let bytes = self.in_flight.borrow_mut().pop_front().map_or(0, |it| it.freed_bytes());
            self.accountant.note_allocation(bytes as usize);
        } else if self.host.get().memory_limit().is_some_and(|limit| limit.policy.is_none()) {
            self.is_full.set(None);
        }
    }

    /// Evicts keys if necessary before a batch of `commands` commands and `bytes` bytes is
    /// proposed.
    #[inline]
    pub(crate) fn evict_for_batch(&self, bytes: usize, commands: usize) {
        self.accountant.note_allocation(bytes + commands * COMMAND_BYTES);
        if let Some(limit) = self.host.get().memory_limit() {
            let keys_for_bytes = bytes.min(BATCH_BYTES_COUNTED_MAX) / BYTES_PER_KEY;
            self.evict_step(limit, STEP_KEYS + commands * KEYS_PER_COMMAND + keys_for_bytes);
        } else {
            self.set_full(false);
        }
    }

    /// Runs one eviction step between two entries of a batch with scripts, and replicates whether
    /// memory is full. Returns whether more must be evicted.
    pub(crate) fn evict_for_scripts(&self) -> bool {
        let Some(limit) = self.host.get().memory_limit() else { return false };
        let has_more = self.evict_step(limit, STEP_KEYS);
        self.replicate_oom_state(false);
        has_more
    }

    /// Replicates that memory is no longer full, if the next script would otherwise be refused.
    pub(crate) fn clear_stale_oom_state(&self) {
        let may_be_set = self.in_flight.borrow().contains(&Proposal::OomState)
            || self.engine.try_metadata().is_ok_and(|it| it.settings().out_of_memory);
        if may_be_set && !self.recheck_full() {
            self.replicate_oom_state(true);
        }
    }

    /// Whether writes that need memory must be rejected.
    #[inline]
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.is_full.get() != Some(false) && self.recheck_full()
    }

    pub(crate) fn is_evicting(&self) -> bool {
        self.in_flight.borrow().iter().any(|it| it.freed_bytes() > 0)
    }

    /// Whether an eviction is in flight, deleted values are being freed or buffers fill the process,
    /// so that a write that does not fit should be retried.
    pub(crate) fn is_freeing_memory(&self) -> bool {
        let is_pending = self.lazy_free.pending() > 0;
        let was_pending = self.is_lazy_free_awaited.replace(is_pending);
        if was_pending {
            self.accountant.measure();
        }
        is_pending || was_pending || self.is_evicting() || self.is_full_of_buffers()
    }

    /// Whether the process is full although the data is within its limits.
    fn is_full_of_buffers(&self) -> bool {
        let maxmemory = self.host.get().memory_limit().map_or(u64::MAX, |limit| limit.bytes);
        self.accountant.headroom() == 0
            && self.used_bytes() <= maxmemory.min(self.accountant.data_bytes_max())
    }

    /// Starts an eviction if one is due, and returns [`Eviction::is_freeing_memory`]. The headroom
    /// can have been measured again since the last check.
    #[cold]
    pub(crate) fn evict_if_needed(&self) -> bool {
        if !self.is_evicting() {
            self.recheck_full();
        }
        self.is_freeing_memory()
    }

    /// Tries to evict keys, and returns whether memory is still full. Always false on a follower.
    #[cold]
    fn recheck_full(&self) -> bool {
        if !self.group.is_leader() {
            return false;
        }
        self.evict_for_batch(0, 0);
        self.is_full.get() == Some(true)
    }

    /// Records whether memory is full. `at_maxmemory` means that the data exceeds the limit and no
    /// key can be evicted. Memory is also full if the process cannot allocate any more, or a
    /// snapshot of more data would not fit on disk.
    fn set_full(&self, at_maxmemory: bool) {
        let is_exhausted = self.accountant.headroom() == 0 || self.accountant.disk_bytes() == 0;
        self.is_full.set(Some(at_maxmemory || is_exhausted));
    }

    /// Puts a changed `maxmemory` or eviction policy into effect for the next write or script.
    pub(crate) fn memory_limit_changed(&self) {
        self.is_full.set(None);
        self.recheck_full();
        // An earlier proposal of this setting may be in flight, and would override the applied
        // value.
        let has_in_flight = !self.in_flight.borrow().is_empty();
        self.replicate_oom_state(has_in_flight);
    }

    /// Accounts for an applied entry that allocated `bytes` beyond the size of its requests.
    pub(crate) fn record_growth(&self, bytes: u64) {
        self.accountant.note_allocation(bytes as usize);
        self.is_full.set(None);
    }

    /// Runs one eviction step. Returns whether more must be evicted.
    fn evict_step(&self, limit: MemoryLimit, quota: usize) -> bool {
        let used_bytes = self.used_bytes();
        let at_maxmemory = used_bytes > limit.bytes;
        let Some(policy) = limit.policy else {
            self.set_full(at_maxmemory);
            return false;
        };
        let excess = used_bytes.saturating_sub(limit.bytes.min(self.accountant.data_bytes_max()));
        if excess == 0 {
            self.set_full(false);
            return false;
        }
        if !self.writes.are_allowed() {
            return false;
        }
        let target_bytes = excess + (used_bytes - excess) / SLACK_DIVISOR;
        // A key also frees its entries in the search indexes, which are taken to be of average size.
        let index_factor = self.accountant.data_bytes().max(1) as f64
            / self.accountant.engine_bytes().max(1) as f64;
        let Some(Victims { mut keys, bytes, is_exhausted }) =
            self.selector.select(policy, (target_bytes as f64 / index_factor).ceil() as u64, quota)
        else {
            return false;
        };
        self.set_full(is_exhausted && at_maxmemory);
        self.writes.retain_unlocked(&mut keys);
        if keys.is_empty() {
            return false;
        }
        let bytes = (bytes as f64 * index_factor) as u64;
        self.in_flight.borrow_mut().push_back(Proposal::Eviction { bytes });
        let command = if policy.volatile_only { "quoris.evict-volatile" } else { "quoris.evict" };
        self.writes.propose(EVICTION, removal_payload(command, &keys));
        bytes < excess
    }

    /// The size of the data once the proposed evictions have been applied.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.accountant
            .data_bytes()
            .saturating_sub(self.in_flight.borrow().iter().map(Proposal::freed_bytes).sum())
            .max(USED_BYTES_MIN)
    }

    /// Proposes the out-of-memory setting if it differs from the replicated one or `force` is set.
    fn replicate_oom_state(&self, force: bool) {
        let Some(is_full) = self.is_full.get() else { return };
        let Ok(engine) = self.engine.try_metadata() else { return };
        if (force || engine.settings().out_of_memory != is_full) && self.writes.are_allowed() {
            let value = if is_full { "yes" } else { "no" };
            let payload = command_payload(&["quoris.setting", Settings::OUT_OF_MEMORY, value]);
            self.in_flight.borrow_mut().push_back(Proposal::OomState);
            self.writes.propose(EVICTION, payload);
        }
    }

    /// Enforces the limit in the absence of writes, for example after it was lowered. Runs until
    /// dropped.
    pub(crate) async fn run(&self) {
        loop {
            self.check().await;
            next_tick(CHECK_INTERVAL).await;
        }
    }

    async fn check(&self) {
        // Released pre-images would otherwise be freed with the next entry, which they may prevent.
        if let Ok(mut engine) = self.engine.maintenance() {
            self.lazy_free.free(engine.take_garbage());
        }
        if !self.group.is_leader() {
            return self.is_full.set(None);
        }
        if self.is_full_of_buffers() {
            self.accountant.measure();
        }
        match self.host.get().memory_limit() {
            Some(limit) => {
                while self.evict_step(limit, STEP_KEYS) {
                    sleep(STEP_PAUSE).await;
                }
            }
            None => self.set_full(false),
        }
        self.replicate_oom_state(false);
    }
}
