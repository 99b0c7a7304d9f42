//! Enforces `maxmemory` by evicting keys.
//!
//! The leader selects the keys and proposes their eviction as an entry before the batch that needs
//! the memory, or after it if the batch has scripts, so all replicas evict the same keys. Followers never evict on their own.
//!
//! Memory usage is the allocator's count, excluding the log cache, client buffers and copy-on-write
//! data for snapshots, which are transient and cannot be reduced by eviction. A measurement takes a
//! few microseconds, so between measurements the node estimates usage by adding proposed writes and
//! subtracting pending evictions. When no key can be evicted, writes that need memory are rejected.
//! That state is also a replicated setting, from which scripts read it.
//!
//! Fragmentation can fill the process before the data reaches `maxmemory`. Keys are therefore also
//! evicted above [`Shard::process_eviction_limit`].

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{Settings, Victims, WorkBudget};
use quoris_resp::encode_command;
use tokio::time::{Instant, sleep};

use crate::admission::Headroom;
use crate::budget::BackgroundTask;
use crate::expiry::removal_payload;
use crate::host::MemoryLimit;
use crate::tags::EVICTION;
use crate::{Shard, expiry};

/// Interval of the background check.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The memory available to the process is measured again after this many checks.
const CHECKS_PER_MEASUREMENT: u64 = 10;
/// Pause between consecutive steps, in which clients are served.
const STEP_PAUSE: Duration = Duration::from_millis(2);
/// How long a measurement is reused while usage is well below the limit.
const MEASUREMENT_TTL: Duration = Duration::from_millis(50);
/// How long a measurement is reused when usage is near the limit.
const MEASUREMENT_TTL_NEAR_LIMIT: Duration = Duration::from_millis(1);

/// An extra `limit / SLACK_DIVISOR` bytes are evicted, so that not every batch has to evict.
const SLACK_DIVISOR: u64 = 1024;

/// An entry that allocates more bytes than this forces a new measurement.
const REMEASURE_THRESHOLD_BYTES: u64 = 64 << 10;

/// The bytes counted per write when deciding to measure the free memory again. A write that
/// converts a compact collection allocates a few times as much.
const COMMAND_BYTES: usize = 1 << 10;

/// Keys examined by one background step.
const STEP_KEYS: usize = 10_000;
/// Additional keys examined for each command of the batch that triggers the eviction.
const KEYS_PER_COMMAND: usize = 40;

/// Memory usage estimate and pending evictions.
#[derive(Default)]
pub struct Eviction {
    measured_at: Cell<Option<Instant>>,
    /// Estimated bytes in use.
    used_bytes_estimate: Cell<u64>,
    /// Bytes to be freed by each eviction entry in flight.
    in_flight: RefCell<VecDeque<u64>>,
    /// Bytes of evicted values and pre-images that the lazy-free thread may not have freed yet.
    pending_free_bytes: Cell<u64>,
    /// Bytes of pre-images at the last measurement.
    pre_image_bytes: Cell<u64>,
    /// Whether writes that need memory must be rejected. `None` until that has been determined for
    /// the current limit, leader and data.
    is_full: Cell<Option<bool>>,
    pub(crate) headroom: Headroom,
}

impl Eviction {
    /// Called when a proposal of this node has been applied or has failed. `tag` identifies its
    /// kind.
    #[inline]
    pub(crate) fn on_proposal_done(&self, tag: Option<u64>) {
        if tag == Some(EVICTION) {
            let bytes = self.in_flight.borrow_mut().pop_front().unwrap_or(0);
            self.used_bytes_estimate.set(self.used_bytes_estimate.get().saturating_sub(bytes));
            self.pending_free_bytes.set(self.pending_free_bytes.get() + bytes);
            self.headroom.note_change(bytes);
        }
    }

    /// Bytes of the keys whose eviction has been proposed and not yet applied.
    fn in_flight_bytes(&self) -> u64 {
        self.in_flight.borrow().iter().sum()
    }
}

impl Shard {
    /// Evicts keys if necessary before a batch of `commands` commands and `bytes` bytes is
    /// proposed.
    #[inline]
    pub fn evict_for_batch(&self, bytes: usize, commands: usize) {
        self.note_allocation(bytes + commands * COMMAND_BYTES);
        if let Some(limit) = self.host().options().memory {
            self.eviction
                .used_bytes_estimate
                .set(self.eviction.used_bytes_estimate.get() + bytes as u64);
            self.evict_step(limit, STEP_KEYS + commands * KEYS_PER_COMMAND);
        } else {
            self.set_full(false);
        }
    }

    /// Whether writes that need memory must be rejected.
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.eviction.is_full.get() != Some(false) && self.recheck_full()
    }

    /// Whether an eviction has been proposed and not yet applied.
    pub fn is_evicting(&self) -> bool {
        self.eviction.in_flight_bytes() > 0
    }

    /// Tries to evict keys, and returns whether memory is still full. Always false on a follower.
    #[cold]
    fn recheck_full(&self) -> bool {
        if !self.is_leader() {
            return false;
        }
        self.evict_for_batch(0, 0);
        self.eviction.is_full.get() == Some(true)
    }

    /// Records whether memory is full. `at_maxmemory` means that the data exceeds the limit and no
    /// key can be evicted. Memory is also full if the process cannot allocate any more.
    fn set_full(&self, at_maxmemory: bool) {
        self.eviction.is_full.set(Some(at_maxmemory || self.headroom() == 0));
    }

    /// Puts a changed `maxmemory` or eviction policy into effect for the next write or script.
    pub fn memory_limit_changed(&self) {
        self.eviction.measured_at.set(None);
        self.eviction.is_full.set(None);
        self.recheck_full();
        // An earlier proposal of this setting may be in flight, and would override the applied
        // value.
        let is_in_flight = !self.eviction.in_flight.borrow().is_empty();
        self.replicate_oom_state(is_in_flight);
    }

    /// Accounts for an applied entry that allocated `bytes` beyond the size of its requests.
    pub fn record_growth(&self, bytes: u64) {
        let eviction = &self.eviction;
        self.note_allocation(bytes as usize);
        eviction.used_bytes_estimate.set(eviction.used_bytes_estimate.get() + bytes);
        eviction.is_full.set(None);
        if bytes > REMEASURE_THRESHOLD_BYTES {
            // It may have replaced as much as it stored.
            eviction.measured_at.set(None);
        }
    }

    /// Runs one eviction step. Returns whether more must be evicted.
    fn evict_step(&self, limit: MemoryLimit, quota: usize) -> bool {
        let used_bytes = self.used_bytes(limit.bytes);
        let at_maxmemory = used_bytes > limit.bytes;
        let Some(policy) = limit.policy else {
            self.set_full(at_maxmemory);
            return false;
        };
        let excess = used_bytes.saturating_sub(limit.bytes.min(self.process_eviction_limit()));
        if excess == 0 {
            self.set_full(false);
            return false;
        }
        if !expiry::may_remove_keys(self) {
            return false;
        }
        let Ok(engine) = self.engine.try_borrow_uncommitted() else { return false };
        let (target_bytes, now_ms) =
            (excess + (used_bytes - excess) / SLACK_DIVISOR, self.now_ms());
        let task = BackgroundTask::new("eviction-cycle", quota);
        let find_victims = |work: &mut WorkBudget| {
            let rng = &mut *self.rng.borrow_mut();
            engine.find_victims(policy, target_bytes as usize, now_ms, rng, work)
        };
        let Victims { keys, bytes, is_exhausted } = self.step(&task, find_victims);
        drop(engine);
        self.set_full(is_exhausted && at_maxmemory);
        if keys.is_empty() {
            return false;
        }
        self.eviction.in_flight.borrow_mut().push_back(bytes as u64);
        self.propose(EVICTION, removal_payload("quoris.evict", &keys));
        (bytes as u64) < excess
    }

    /// Bytes that count towards `limit`, as they will be when the proposed evictions have been
    /// applied.
    pub(crate) fn used_bytes(&self, limit: u64) -> u64 {
        let (eviction, now) = (&self.eviction, Instant::now());
        let is_near_limit = eviction.used_bytes_estimate.get() > limit / 16 * 15;
        let ttl = if is_near_limit { MEASUREMENT_TTL_NEAR_LIMIT } else { MEASUREMENT_TTL };
        // The pre-images cannot be counted while an entry is being applied.
        if eviction.measured_at.get().is_none_or(|measured_at| now - measured_at > ttl)
            && let Ok(pre_image_bytes) =
                self.engine.try_borrow_uncommitted().map(|it| it.pre_image_bytes() as u64)
        {
            eviction.measured_at.set(Some(now));
            self.free_released_pre_images();
            let released =
                eviction.pre_image_bytes.replace(pre_image_bytes).saturating_sub(pre_image_bytes);
            eviction.pending_free_bytes.update(|pending| pending + released);
            if self.lazy_free.pending() == 0 {
                eviction.pending_free_bytes.set(0);
            }
            let bytes = self.host().data_bytes();
            eviction
                .used_bytes_estimate
                .set(bytes.saturating_sub(eviction.pending_free_bytes.get()));
        }
        eviction.used_bytes_estimate.get().saturating_sub(eviction.in_flight_bytes())
    }

    /// Without this they would be freed with the next entry, which their size may prevent.
    fn free_released_pre_images(&self) {
        if let Ok(mut engine) = self.engine.try_borrow_for_maintenance() {
            self.lazy_free.free(engine.take_garbage());
        }
    }

    /// Proposes the out-of-memory setting if it differs from the replicated one or `force` is set.
    fn replicate_oom_state(&self, force: bool) {
        let Some(is_full) = self.eviction.is_full.get() else { return };
        let Ok(engine) = self.engine.try_borrow_uncommitted() else { return };
        if (force || engine.settings().out_of_memory != is_full) && expiry::may_remove_keys(self) {
            let value: &[u8] = if is_full { b"yes" } else { b"no" };
            let args = [b"quoris.setting", Settings::OUT_OF_MEMORY.as_bytes(), value];
            let mut out = Vec::new();
            encode_command(&mut out, args.into_iter());
            self.eviction.in_flight.borrow_mut().push_back(0);
            self.propose(EVICTION, out.into());
        }
    }
}

/// Enforces the limit in the absence of writes, for example after it was lowered. Runs until
/// dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    for check in 0_u64.. {
        if check.is_multiple_of(CHECKS_PER_MEASUREMENT) {
            // Followers measure too, because they report their capacity to the leader.
            shard.measure_headroom();
            shard.check_maxmemory();
        }
        sleep(CHECK_INTERVAL).await;
        shard.free_released_pre_images();
        if !shard.is_leader() {
            shard.eviction.is_full.set(None);
            continue;
        }
        match shard.host().options().memory {
            Some(limit) => {
                while shard.evict_step(limit, STEP_KEYS) {
                    sleep(STEP_PAUSE).await;
                }
            }
            None => shard.set_full(false),
        }
        shard.replicate_oom_state(false);
    }
}
