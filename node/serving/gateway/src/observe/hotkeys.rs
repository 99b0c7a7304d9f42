//! Hot key tracking for `HOTKEYS`.
//!
//! While tracking is on, each command's cost is divided among its keys. The table is bounded: when
//! it is full, the cheapest keys are dropped and restart from zero if they reappear.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quoris_engine::{Args, Slot, SlotSet};
use quoris_shard_api::CommandInfo;
use tokio::time::Instant;

use super::slots::ResourceUsage;
use crate::telemetry::process::CpuUse;

/// The table is pruned to at most this many keys when it exceeds twice as many.
const KEYS_RETAINED: usize = 2000;
/// Longer keys count only toward the totals, which bounds the memory of the table.
const KEY_BYTES_MAX: usize = 1024;

/// The options of `HOTKEYS START`.
#[derive(Clone, Debug)]
pub struct HotKeysOptions {
    /// Rank keys by CPU time.
    pub by_time: bool,
    /// Rank keys by network traffic.
    pub by_traffic: bool,
    /// Number of keys to report.
    pub count: usize,
    /// Stop automatically after this time.
    pub duration: Option<Duration>,
    /// Sample one in this many commands.
    pub sample_ratio: u64,
    /// Restricts tracking to these slots.
    pub slots: Option<SlotSet>,
}

/// The state and results of one tracking session.
#[derive(Debug)]
pub struct HotKeysTracker {
    pub options: HotKeysOptions,
    /// Start time.
    pub started_at: Instant,
    /// Start time in Unix milliseconds.
    pub started_ms: u64,
    /// CPU time of the process at the start.
    pub cpu_at_start: CpuUse,
    /// The duration, and the CPU time of the process at the end, once tracking has stopped.
    pub end_state: Option<(Duration, CpuUse)>,
    /// Total cost of all commands with keys.
    pub all: ResourceUsage,
    /// Total cost of the commands in the selected slots.
    pub selected: ResourceUsage,
    /// Total cost of the sampled commands.
    pub sampled: ResourceUsage,
    /// The state of the generator in [`HotKeysTracker::is_sampled`].
    random_state: u64,
    keys: BTreeMap<Box<[u8]>, ResourceUsage>,
}

impl HotKeysTracker {
    pub fn new(
        options: HotKeysOptions,
        started_at: Instant,
        started_ms: u64,
        cpu: CpuUse,
    ) -> HotKeysTracker {
        HotKeysTracker {
            options,
            started_at,
            started_ms,
            cpu_at_start: cpu,
            end_state: None,
            all: ResourceUsage::default(),
            selected: ResourceUsage::default(),
            sampled: ResourceUsage::default(),
            random_state: started_ms,
            keys: BTreeMap::new(),
        }
    }

    /// Returns the most expensive keys by `measure`, with their costs, in descending order.
    pub fn top(&self, measure: impl Fn(&ResourceUsage) -> u64) -> Vec<(&[u8], u64)> {
        let costs = self.keys.iter().map(|(key, usage)| (&**key, measure(usage)));
        let mut costs: Vec<_> = costs.filter(|(_, cost)| *cost > 0).collect();
        costs.sort_by_key(|(_, cost)| Reverse(*cost));
        costs.truncate(self.options.count);
        costs
    }

    fn add(&mut self, keys: &[&[u8]], usage: ResourceUsage) {
        let Some(first) = keys.first() else { return };
        self.all += usage;
        let slot = Slot::of_key(first);
        if self.options.slots.as_ref().is_some_and(|slots| !slots.contains(slot)) {
            return;
        }
        self.selected += usage;
        if !self.is_sampled() {
            return;
        }
        self.sampled += usage;
        let share = usage.divided(keys.len());
        for key in keys.iter().filter(|key| key.len() <= KEY_BYTES_MAX) {
            match self.keys.get_mut(*key) {
                Some(sum) => *sum += share,
                None => drop(self.keys.insert((*key).into(), share)),
            }
        }
        if self.keys.len() > 2 * KEYS_RETAINED {
            self.prune();
        }
    }

    /// Selects a measurement at random. The time, request and reply of a command are measured
    /// separately, and workloads repeat, so a fixed stride would always skip the same ones.
    fn is_sampled(&mut self) -> bool {
        // Knuth's linear congruential generator for MMIX, whose low bits have short periods.
        self.random_state = self
            .random_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        self.random_state <= u64::MAX / self.options.sample_ratio
    }

    /// Keeps the keys that are most expensive by CPU time or by traffic.
    fn prune(&mut self) {
        let cutoff = |measure: fn(&ResourceUsage) -> u64| {
            let mut costs: Vec<u64> = self.keys.values().map(measure).collect();
            let index = costs.len() - KEYS_RETAINED / 2;
            *costs.select_nth_unstable(index).1
        };
        let (time, traffic) = (cutoff(ResourceUsage::nanos), cutoff(ResourceUsage::bytes));
        self.keys.retain(|_, usage| usage.nanos() > time || usage.bytes() > traffic);
    }
}

/// The current or most recent tracking session.
#[derive(Debug, Default)]
pub struct HotKeys {
    is_on: Cell<bool>,
    /// `None` before the first `HOTKEYS START` and after `HOTKEYS RESET`.
    pub tracker: RefCell<Option<HotKeysTracker>>,
}

impl HotKeys {
    pub fn is_on(&self) -> bool {
        self.is_on.get()
    }

    /// Starts a session and discards the previous results.
    pub(super) fn start(&self, tracker: HotKeysTracker) {
        *self.tracker.borrow_mut() = Some(tracker);
        self.is_on.set(true);
    }

    /// Stops the session. Returns `false` if none was running.
    pub(super) fn stop(&self, now: Instant, cpu: CpuUse) -> bool {
        if let Some(tracker) = &mut *self.tracker.borrow_mut()
            && self.is_on.get()
        {
            let elapsed = now.saturating_duration_since(tracker.started_at);
            tracker.end_state =
                Some((tracker.options.duration.unwrap_or(elapsed).min(elapsed), cpu));
        }
        self.is_on.replace(false)
    }

    /// Whether the running session has reached its duration.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let tracker = self.tracker.borrow();
        let deadline = tracker.as_ref().and_then(|it| Some(it.started_at + it.options.duration?));
        self.is_on.get() && deadline.is_some_and(|deadline| now >= deadline)
    }

    /// Records a command's cost.
    #[cold]
    pub(super) fn add(&self, entry: &CommandInfo, args: &Args<'_>, usage: ResourceUsage) {
        let key_indexes = entry.command.key_indexes(args);
        let keys: Vec<&[u8]> = key_indexes.iter().map(|index| args.get(*index)).collect();
        if let Some(tracker) = &mut *self.tracker.borrow_mut() {
            tracker.add(&keys, usage);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_keys_survive_pruning() {
        let options = HotKeysOptions {
            by_time: true,
            by_traffic: true,
            count: 2,
            duration: None,
            sample_ratio: 1,
            slots: None,
        };
        let usage =
            |bytes_in| ResourceUsage { time: Duration::from_micros(1), bytes_in, bytes_out: 0 };
        let cpu = CpuUse::default();
        let mut tracker = HotKeysTracker::new(options, Instant::now(), 0, cpu);
        for number in 0..50_000_u32 {
            tracker.add(&[&number.to_be_bytes()], usage(1));
            tracker.add(&[b"dear", b"too"], usage(10));
        }
        let top = tracker.top(ResourceUsage::bytes);
        assert_eq!(top, [(&b"dear"[..], 250_000), (b"too", 250_000)]);
        assert!(tracker.keys.len() <= 2 * KEYS_RETAINED);
    }
}
