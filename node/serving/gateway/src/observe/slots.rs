//! Per-slot CPU time and network traffic, for `CLUSTER SLOT-STATS`.
//!
//! Only active with `cluster-slot-stats-enabled`, because it reads the clock for every command and
//! computes its slot a second time.

use std::cell::{Cell, RefCell};
use std::ops::AddAssign;
use std::time::Duration;

use quoris_engine::{Args, SLOT_COUNT, Slot};
use quoris_shard_api::CommandInfo;

use crate::routing::first_hash_slot;

/// Resource usage attributed to a slot or key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Command execution time.
    pub time: Duration,
    /// Request bytes.
    pub bytes_in: u64,
    /// Reply bytes.
    pub bytes_out: u64,
}

impl ResourceUsage {
    /// The time in nanoseconds.
    pub fn nanos(&self) -> u64 {
        self.time.as_nanos() as u64
    }

    /// The time in microseconds.
    pub fn micros(&self) -> u64 {
        self.time.as_micros() as u64
    }

    /// Returns the traffic in both directions.
    pub fn bytes(&self) -> u64 {
        self.bytes_in + self.bytes_out
    }

    /// Returns one of `parts` equal shares.
    #[must_use]
    pub fn divided(self, parts: usize) -> ResourceUsage {
        let divisor = parts as u64;
        ResourceUsage {
            time: self.time / parts as u32,
            bytes_in: self.bytes_in / divisor,
            bytes_out: self.bytes_out / divisor,
        }
    }
}

impl AddAssign for ResourceUsage {
    fn add_assign(&mut self, other: Self) {
        self.time += other.time;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

/// The usage of all slots.
#[derive(Debug, Default)]
pub struct SlotStats {
    is_on: Cell<bool>,
    /// Indexed by slot; empty while disabled.
    by_slot: RefCell<Vec<ResourceUsage>>,
}

impl SlotStats {
    /// Enables or disables the statistics. Either change clears them.
    pub(super) fn configure(&self, is_on: bool) {
        if self.is_on.replace(is_on) != is_on {
            let len = if is_on { SLOT_COUNT } else { 0 };
            *self.by_slot.borrow_mut() = vec![ResourceUsage::default(); len];
        }
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.get()
    }

    /// Returns the usage of one slot.
    pub fn get(&self, slot: Slot) -> ResourceUsage {
        self.by_slot.borrow().get(slot.index()).copied().unwrap_or_default()
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        self.by_slot.borrow_mut().fill(ResourceUsage::default());
    }

    /// Attributes a command's cost to the slot of its first key, if it has one.
    pub(super) fn add(&self, entry: &CommandInfo, args: &Args<'_>, usage: ResourceUsage) {
        if let Some(slot) = first_hash_slot(entry, args)
            && let Some(total) = self.by_slot.borrow_mut().get_mut(slot.index())
        {
            *total += usage;
        }
    }
}
