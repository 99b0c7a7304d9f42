//! Limits how long background work holds the node thread.
//!
//! One thread serves all clients of a node, so background work must not hold it for more than a
//! millisecond at a time, whatever the data looks like. Such work is split into steps, with clients
//! served in between, and every step runs through [`StepRunner::run`]:
//!
//! ```ignore
//! const SEARCH: BackgroundTask = BackgroundTask::new("expire-cycle", 2000);
//!
//! let expired = steps.run(&SEARCH, |work| engine.find_expired(now_ms, limit, &mut cursor, work));
//! ```
//!
//! The closure receives a [`WorkBudget`] and charges its keys, elements and bytes to it. It starts
//! nothing new once the quota is used up. The duration of a step depends on the machine and is
//! reported to the operator: `LATENCY` records it under the task's name if it reaches
//! `latency-monitor-threshold`, and `INFO stats` shows the maximum. The amount of work depends only
//! on the data and is checked by tests: with debug assertions, a step panics if it does more
//! than twice its quota.
//!
//! Client commands are not subject to this limit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::WorkBudget;
use tokio::time::Instant;

use crate::host::HostLink;

/// A kind of background work that runs in bounded steps.
#[derive(Clone, Copy, Debug)]
pub struct BackgroundTask {
    /// The `LATENCY` event name. Redis's name is used where one exists.
    name: &'static str,
    /// Units of [`WorkBudget`] per step. About 10,000 take a millisecond.
    quota: usize,
}

impl BackgroundTask {
    pub const fn new(name: &'static str, quota: usize) -> Self {
        BackgroundTask { name, quota }
    }
}

/// Statistics of the steps of one background task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StepStats {
    pub steps: u64,
    /// Total duration.
    pub total_time: Duration,
    /// Duration of the longest step.
    pub time_max: Duration,
    /// Total units of work.
    pub units: u64,
    /// Units of work of the largest step.
    pub units_max: u64,
}

/// Node thread usage of each background task, by name.
#[derive(Debug, Default)]
pub struct BackgroundStats {
    stats: RefCell<BTreeMap<&'static str, StepStats>>,
}

impl BackgroundStats {
    fn record(&self, task: &BackgroundTask, elapsed: Duration, units: usize) {
        let mut stats = self.stats.borrow_mut();
        let stats = stats.entry(task.name).or_default();
        stats.steps += 1;
        stats.total_time += elapsed;
        stats.time_max = stats.time_max.max(elapsed);
        stats.units += units as u64;
        stats.units_max = stats.units_max.max(units as u64);
        debug_assert!(
            units <= 2 * task.quota,
            "a step of {} did {units} units of work; its quota is {}",
            task.name,
            task.quota
        );
    }

    /// Visits every task that has run a step, in order of name.
    pub fn for_each(&self, mut visit: impl FnMut(&str, &StepStats)) {
        self.stats.borrow().iter().for_each(|(name, stats)| visit(name, stats));
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        self.stats.borrow_mut().clear();
    }
}

/// Runs and measures the steps of background tasks.
pub(crate) struct StepRunner {
    stats: BackgroundStats,
    host: Rc<HostLink>,
}

impl StepRunner {
    pub(crate) fn new(host: &Rc<HostLink>) -> Self {
        StepRunner { stats: BackgroundStats::default(), host: Rc::clone(host) }
    }

    pub(crate) fn stats(&self) -> &BackgroundStats {
        &self.stats
    }

    /// Runs one step of `task` and records its duration and work.
    pub(crate) fn run<R>(
        &self,
        task: &BackgroundTask,
        run: impl FnOnce(&mut WorkBudget) -> R,
    ) -> R {
        let started_at = Instant::now();
        let mut work = WorkBudget::with_limit(task.quota);
        let result = run(&mut work);
        let elapsed = started_at.elapsed();
        self.stats.record(task, elapsed, work.used());
        self.host.get().record_latency(task.name, elapsed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWEEPING: BackgroundTask = BackgroundTask::new("sweeping", 10);

    #[test]
    fn stats_track_totals_and_maxima() {
        let background_stats = BackgroundStats::default();
        for (micros, units) in [(5, 3), (90, 8), (7, 20)] {
            background_stats.record(&SWEEPING, Duration::from_micros(micros), units);
        }
        let mut actual = Vec::new();
        background_stats.for_each(|name, stats| actual.push((name.to_owned(), *stats)));
        let expected = StepStats {
            steps: 3,
            total_time: Duration::from_micros(102),
            time_max: Duration::from_micros(90),
            units: 31,
            units_max: 20,
        };
        assert_eq!(actual, [("sweeping".to_owned(), expected)]);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a step of sweeping did 21 units of work; its quota is 10")]
    fn step_of_more_than_twice_its_quota_panics() {
        BackgroundStats::default().record(&SWEEPING, Duration::ZERO, 21);
    }
}
