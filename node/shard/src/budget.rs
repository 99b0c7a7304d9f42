//! Limits how long background work holds the node thread.
//!
//! One thread serves all clients of a node, so background work must not hold it for more than a
//! millisecond at a time, whatever the data looks like. Such work is split into steps, with clients
//! served in between, and every step runs through [`Shard::step`]:
//!
//! ```ignore
//! const SEARCH: BackgroundTask = BackgroundTask::new("expire-cycle", 2000);
//!
//! let expired = shard.step(&SEARCH, |work| engine.find_expired(now_ms, limit, &mut cursor, work));
//! ```
//!
//! The closure receives a [`Work`] quota and charges its keys, elements and bytes to it. It starts
//! nothing new once the quota is used up. The duration of a step depends on the machine and is
//! reported to the operator: `LATENCY` records it under the task's name if it reaches
//! `latency-monitor-threshold`, and `INFO stats` shows the maximum. The amount of work depends only
//! on the data and is checked by tests: with debug assertions, a step that does more than twice its
//! quota panics. The factor of two leaves room to finish an item that was started.
//!
//! Client commands are not subject to this limit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use quoris_engine::Work;
use tokio::time::Instant;

use crate::Shard;

/// A kind of background work that runs in bounded steps.
#[derive(Clone, Copy, Debug)]
pub struct Chore {
    /// The `LATENCY` event name. Redis's name is used where one exists.
    name: &'static str,
    /// Units of [`Work`] per step. About 10,000 take a millisecond.
    share: usize,
}

impl Chore {
    pub const fn new(name: &'static str, share: usize) -> Self {
        Chore { name, share }
    }
}

/// Statistics of the steps of one background task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spent {
    pub steps: u64,
    /// Total duration.
    pub time: Duration,
    /// Duration of the longest step.
    pub time_max: Duration,
    /// Total units of work.
    pub units: u64,
    /// Units of work of the largest step.
    pub units_max: u64,
}

/// Node thread usage of each background task, by name.
#[derive(Debug, Default)]
pub struct Budget {
    spent: RefCell<BTreeMap<&'static str, Spent>>,
}

impl Budget {
    fn note(&self, chore: &Chore, time: Duration, units: usize) {
        let mut spent = self.spent.borrow_mut();
        let spent = spent.entry(chore.name).or_default();
        spent.steps += 1;
        spent.time += time;
        spent.time_max = spent.time_max.max(time);
        spent.units += units as u64;
        spent.units_max = spent.units_max.max(units as u64);
        debug_assert!(
            units <= chore.share * 2,
            "a step of {} did {units} units of work; its quota is {}",
            chore.name,
            chore.share
        );
    }

    /// Visits every task that has run a step, in order of name.
    pub fn each(&self, mut visit: impl FnMut(&str, &Spent)) {
        self.spent.borrow().iter().for_each(|(name, spent)| visit(name, spent));
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        self.spent.borrow_mut().clear();
    }
}

impl Shard {
    /// Runs one step of `task` and records its duration and work.
    pub fn step<R>(&self, chore: &Chore, run: impl FnOnce(&mut Work) -> R) -> R {
        let begun = Instant::now();
        let mut work = Work::of(chore.share);
        let result = run(&mut work);
        let time = begun.elapsed();
        self.budget.note(chore, time, work.done());
        self.frontend().note_latency(chore.name, time);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWEEPING: Chore = Chore::new("sweeping", 10);

    #[test]
    fn the_longest_and_the_largest_step_are_remembered() {
        let budget = Budget::default();
        for (micros, units) in [(5, 3), (90, 8), (7, 20)] {
            budget.note(&SWEEPING, Duration::from_micros(micros), units);
        }
        let mut seen = Vec::new();
        budget.each(|name, spent| seen.push((name.to_owned(), *spent)));
        let expected = Spent {
            steps: 3,
            time: Duration::from_micros(102),
            time_max: Duration::from_micros(90),
            units: 31,
            units_max: 20,
        };
        assert_eq!(seen, [("sweeping".to_owned(), expected)]);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a step of sweeping did 21 units of work; its quota is 10")]
    fn a_step_that_does_far_more_than_its_share_fails() {
        Budget::default().note(&SWEEPING, Duration::ZERO, 21);
    }
}
