//! Keeping the data within `maxmemory`.
//!
//! The leader chooses what goes, and proposes that as an entry in front of the batch that needs the room,
//! so that all replicas remove the same. Followers never remove anything by themselves: what they have is
//! what their leader has, and the log.
//!
//! What counts is the allocator's word, without the log that is in memory, what clients have sent and not
//! read, and what is kept for a snapshot: these come and go, and no key can make room for them. To ask takes some
//! microseconds, so between two answers the node reckons: what was proposed is added, and what is on its
//! way out taken off. When nothing may go, writes that need memory are refused, and the shard is told, so
//! that scripts do the same on every replica.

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

/// Between two looks while nobody writes.
const LOOK: Duration = Duration::from_millis(100);
/// The memory available to the process is measured again after this many looks.
const LOOKS_PER_MEASUREMENT: u64 = 10;
/// Between two steps while there is much to do, so that clients have their turn.
const PAUSE: Duration = Duration::from_millis(2);
/// The allocator's word is good for so long while there is room …
const TRUST: Duration = Duration::from_millis(50);
/// … and while there is hardly any.
const TRUST_WHEN_FULL: Duration = Duration::from_millis(1);

/// Room is made for this share of the limit beyond what is needed, so that not every batch has to.
const SPARE: u64 = 1024;

/// After an entry has allocated more bytes than this, the allocator is asked instead of adding them.
const MEASURED_GROWTH: u64 = 64 << 10;

/// Keys that a step looks at on the node's own account.
const STEP: usize = 10_000;
/// Keys that it looks at for each command that needs room, which the command pays for.
const STEP_FOR_EACH: usize = 40;

/// How full the node is.
#[derive(Default)]
pub struct Eviction {
    /// When the allocator was asked.
    asked: Cell<Option<Instant>>,
    /// Bytes in use, as reckoned since.
    used: Cell<u64>,
    /// Bytes of each entry that is on its way to remove keys.
    leaving: RefCell<VecDeque<u64>>,
    /// Bytes that have left the data, and may still be with whoever drops them.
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
    /// Makes room for a batch of `commands` that is about to be proposed, and has so many bytes.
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

    /// Whether writes that need memory are to be refused.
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

    /// Removes what is too much, as far as one step gets; returns whether there is more to do.
    fn keep_within(&self, limit: MemoryLimit, share: usize) -> bool {
        let excess = self.used_bytes(limit.bytes).saturating_sub(limit.bytes);
        let Some(policy) = limit.policy.filter(|_| excess > 0) else {
            self.set_full(excess > 0);
            return false;
        };
        if self.engine_version() < version::EVICTION {
            // Not everybody may know how to make room, so nothing is let in.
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

    /// Tells the shard whether there is room, if it believes something else or `always` is set.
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

/// Keeps to the limit when nobody writes: it may have been lowered. Runs until it is dropped.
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
