//! Enforces `maxmemory` by evicting keys.
//!
//! The leader selects the keys and proposes their eviction as an entry before the batch that needs
//! the memory, so all replicas evict the same keys. Followers never evict on their own.
//!
//! Memory usage is the allocator's count, excluding the log cache, client buffers and copy-on-write
//! data for snapshots, which are transient and cannot be reduced by eviction. A measurement takes a
//! few microseconds, so between measurements the node estimates usage by adding proposed writes and
//! subtracting pending evictions. When no key can be evicted, writes that need memory are rejected.
//! That state is replicated as a setting, so that scripts behave the same on every replica.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{Settings, Victims, Work, version};
use quoris_resp::encode_command;
use tokio::time::{Instant, sleep};

use crate::admission::Headroom;
use crate::budget::Chore;
use crate::expiry::payload;
use crate::frontend::MemoryLimit;
use crate::tags::EVICTION;
use crate::{Shard, expiry};

/// Interval of the background check.
const LOOK: Duration = Duration::from_millis(100);
/// The memory available to the process is measured again after this many checks.
const LOOKS_PER_MEASUREMENT: u64 = 10;
/// Pause between consecutive steps, in which clients are served.
const PAUSE: Duration = Duration::from_millis(2);
/// How long a measurement is reused while usage is well below the limit.
const TRUST: Duration = Duration::from_millis(50);
/// How long a measurement is reused when usage is near the limit.
const TRUST_WHEN_FULL: Duration = Duration::from_millis(1);

/// An extra `maxmemory / SLACK_DIVISOR` bytes are evicted, so that not every batch has to evict.
const SPARE: u64 = 1024;

/// An entry that allocates more bytes than this forces a new measurement.
const MEASURED_GROWTH: u64 = 64 << 10;

/// Keys examined by one background step.
const STEP: usize = 10_000;
/// Additional keys examined for each command of the batch that triggers the eviction.
const STEP_FOR_EACH: usize = 40;

/// Memory usage estimate and pending evictions.
#[derive(Default)]
pub struct Eviction {
    asked: Cell<Option<Instant>>,
    /// Estimated bytes in use.
    used: Cell<u64>,
    /// Bytes to be freed by each eviction entry in flight.
    leaving: RefCell<VecDeque<u64>>,
    /// Bytes of evicted values that the reclaim thread may not have freed yet.
    dropping: Cell<u64>,
    /// `None` until it has been determined for the current limit, leader and data.
    is_full: Cell<Option<bool>>,
    pub(crate) headroom: Headroom,
}

impl Eviction {
    /// A proposal with this tag has been applied or has failed.
    #[inline]
    pub(crate) fn settled(&self, tag: Option<u64>) {
        if tag == Some(EVICTION) {
            let bytes = self.leaving.borrow_mut().pop_front().unwrap_or(0);
            self.used.set(self.used.get().saturating_sub(bytes));
            self.dropping.set(self.dropping.get() + bytes);
        }
    }

    /// Bytes of the keys whose eviction has been proposed and not yet applied.
    pub(crate) fn leaving(&self) -> u64 {
        self.leaving.borrow().iter().sum()
    }
}

impl Shard {
    /// Evicts keys if necessary before a batch of `commands` commands and `bytes` bytes is
    /// proposed.
    #[inline]
    pub fn make_room(&self, bytes: usize, commands: usize) {
        self.note_allocation(bytes);
        if let Some(limit) = self.frontend().options().memory {
            self.eviction.used.set(self.eviction.used.get() + bytes as u64);
            self.keep_within(limit, STEP + commands * STEP_FOR_EACH);
        } else {
            self.set_full(false);
        }
    }

    /// Whether writes that need memory must be rejected.
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.eviction.is_full.get() != Some(false) && self.is_still_full()
    }

    #[cold]
    fn is_still_full(&self) -> bool {
        if !self.leads() {
            return false;
        }
        self.make_room(0, 0);
        self.eviction.is_full.get() == Some(true)
    }

    /// `at_maxmemory`: the data exceeds the limit, and no key can be evicted.
    fn set_full(&self, at_maxmemory: bool) {
        self.eviction.is_full.set(Some(at_maxmemory || self.headroom() == 0));
    }

    /// Puts a changed `maxmemory` or eviction policy into effect for the next write or script.
    pub fn memory_limit_changed(&self) {
        self.eviction.asked.set(None);
        self.eviction.is_full.set(None);
        self.is_still_full();
        // An earlier announcement may be in flight, and would override the applied one.
        let is_in_flight = !self.eviction.leaving.borrow().is_empty();
        self.tell_whether_full(is_in_flight);
    }

    /// Accounts for an applied entry that allocated `bytes` beyond the size of its requests.
    pub fn grew(&self, bytes: u64) {
        let eviction = &self.eviction;
        self.note_allocation(bytes as usize);
        eviction.used.set(eviction.used.get() + bytes);
        eviction.is_full.set(None);
        if bytes > MEASURED_GROWTH {
            // It may have replaced as much as it stored.
            eviction.asked.set(None);
        }
    }

    /// Runs one eviction step. Returns whether more must be evicted.
    fn keep_within(&self, limit: MemoryLimit, share: usize) -> bool {
        let excess = self.used_bytes(limit.bytes).saturating_sub(limit.bytes);
        let Some(policy) = limit.policy.filter(|_| excess > 0) else {
            self.set_full(excess > 0);
            return false;
        };
        if self.engine_version() < version::EVICTION {
            // Some replicas may not support eviction, so writes are rejected instead.
            self.set_full(self.leads());
            return false;
        }
        if !self.may_evict() {
            return false;
        }
        let Ok(engine) = self.engine.try_borrow() else { return false };
        let (wanted, now_ms) = (excess + limit.bytes / SPARE, self.now_ms());
        let chore = Chore::new("eviction-cycle", share);
        let choose = |work: &mut Work| {
            let rng = &mut *self.rng.borrow_mut();
            engine.find_victims(policy, wanted as usize, now_ms, rng, work)
        };
        let Victims { keys, bytes, is_exhausted } = self.step(&chore, choose);
        drop(engine);
        self.set_full(is_exhausted);
        if keys.is_empty() {
            return false;
        }
        self.eviction.leaving.borrow_mut().push_back(bytes as u64);
        self.propose(EVICTION, payload("quoris.evict", &keys));
        (bytes as u64) < excess
    }

    /// Bytes that count towards `limit`, as they will be when the proposed evictions have been applied.
    pub(crate) fn used_bytes(&self, limit: u64) -> u64 {
        let (eviction, now) = (&self.eviction, Instant::now());
        let is_near = eviction.used.get() > limit / 16 * 15;
        let trust = if is_near { TRUST_WHEN_FULL } else { TRUST };
        if eviction.asked.get().is_none_or(|asked| now - asked > trust) {
            eviction.asked.set(Some(now));
            if self.reclaim.pending() == 0 {
                eviction.dropping.set(0);
            }
            let bytes = self.frontend().data_bytes();
            eviction.used.set(bytes.saturating_sub(eviction.dropping.get()));
        }
        eviction.used.get().saturating_sub(eviction.leaving())
    }

    fn may_evict(&self) -> bool {
        expiry::may_change(self) && self.engine_version() >= version::EVICTION
    }

    /// Proposes the out-of-memory setting if it differs from the replicated one or `always` is set.
    fn tell_whether_full(&self, always: bool) {
        let Some(is_full) = self.eviction.is_full.get() else { return };
        let Ok(engine) = self.engine.try_borrow() else { return };
        if (always || engine.settings().out_of_memory != is_full) && self.may_evict() {
            let answer: &[u8] = if is_full { b"yes" } else { b"no" };
            let words = [b"quoris.setting", Settings::OUT_OF_MEMORY.as_bytes(), answer];
            let mut out = Vec::new();
            encode_command(&mut out, words.into_iter());
            self.eviction.leaving.borrow_mut().push_back(0);
            self.propose(EVICTION, out.into());
        }
    }
}

/// Enforces the limit in the absence of writes, for example after it was lowered. Runs until
/// dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    for look in 0_u64.. {
        sleep(LOOK).await;
        if look.is_multiple_of(LOOKS_PER_MEASUREMENT) {
            shard.eviction.headroom.invalidate();
        }
        if !shard.leads() {
            shard.eviction.is_full.set(None);
            continue;
        }
        match shard.frontend().options().memory {
            Some(limit) => {
                while shard.keep_within(limit, STEP) {
                    sleep(PAUSE).await;
                }
            }
            None => shard.set_full(false),
        }
        shard.tell_whether_full(false);
    }
}
