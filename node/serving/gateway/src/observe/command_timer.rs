//! Times commands without reading the clock for each.
//!
//! Consecutive cheap commands share one clock reading, and the elapsed time is divided evenly among
//! them. Other commands are timed individually.

use std::time::Duration;

use quoris_engine::spec::Traits;
use quoris_shard_api::{CommandInfo, ItemKind};
use tokio::time::Instant;

use crate::observe::Instruments;
use crate::telemetry::stats::Stats;

/// Maximum number of cheap commands that share one clock reading.
const GROUP_SIZE: usize = 16;

/// Tracks the commands that have run since the clock was last read.
pub(crate) struct CommandTimer<'a> {
    stats: &'a Stats,
    last_read_at: Instant,
    /// Time even cheap commands individually.
    time_individually: bool,
    omits_polls: bool,
    poll_count: u32,
    /// The command table indexes of the commands that have not been timed yet; the first `len` are
    /// valid.
    command_indexes: [u16; GROUP_SIZE],
    len: usize,
}

impl<'a> CommandTimer<'a> {
    /// Starts timing at `started_at`.
    pub(crate) fn new(stats: &'a Stats, instruments: &Instruments, started_at: Instant) -> Self {
        CommandTimer {
            stats,
            last_read_at: started_at,
            time_individually: instruments.times_individually(),
            omits_polls: false,
            poll_count: 0,
            command_indexes: [0; GROUP_SIZE],
            len: 0,
        }
    }

    /// Leaves polls out of the statistics if the client is an [observer](quoris_types::observer).
    #[inline]
    pub(crate) fn omitting_polls(self, is_observer: bool) -> Self {
        let time_individually = self.time_individually || is_observer;
        CommandTimer { omits_polls: is_observer, time_individually, ..self }
    }

    pub(crate) fn poll_count(&self) -> u64 {
        self.poll_count.into()
    }

    /// Call before a command runs.
    #[inline]
    pub(crate) fn before_command(&mut self, entry: &CommandInfo) {
        if !entry.is_cheap && self.len > 0 {
            self.flush();
        }
    }

    /// Call after a command has run. Returns its duration if it was timed individually.
    #[inline]
    pub(crate) fn after_command(&mut self, entry: &CommandInfo) -> Option<Duration> {
        self.command_indexes[self.len] = entry.command_index;
        self.len += 1;
        if self.len == GROUP_SIZE || self.time_individually || !entry.is_cheap {
            return self.end_group(entry);
        }
        None
    }

    #[inline(never)]
    fn end_group(&mut self, last: &CommandInfo) -> Option<Duration> {
        if self.omits_polls && last.command.spec.traits.has(Traits::OBSERVER_POLL) {
            self.len -= 1;
            return Some(self.after_poll());
        }
        self.flush()
    }

    /// Replaces [`Self::after_command`] for a command that is left out of the statistics.
    #[cold]
    pub(crate) fn after_poll(&mut self) -> Duration {
        self.poll_count += 1;
        let started_at = self.last_read_at;
        self.flush();
        self.last_read_at = Instant::now();
        self.last_read_at.saturating_duration_since(started_at)
    }

    /// Replaces [`Self::after_command`] for a command that reports its latency when it completes.
    pub(crate) fn after_deferral(&mut self, entry: &CommandInfo) {
        self.flush();
        self.stats.count_deferred_call(entry.command_index);
        self.after_retry(entry);
    }

    /// Call before an item of a batch runs.
    #[inline]
    pub(crate) fn before_item(&mut self, kind: ItemKind, entry: &CommandInfo) {
        if kind.is_retry() {
            self.flush();
        }
        self.before_command(entry);
    }

    /// Call after an item of a batch has run. Returns its duration if it was timed individually.
    #[inline]
    pub(crate) fn after_item(&mut self, kind: ItemKind, entry: &CommandInfo) -> Option<Duration> {
        if kind.is_retry() { Some(self.after_retry(entry)) } else { self.after_command(entry) }
    }

    /// Adds the retry's duration to the command's total without counting a call, and returns it.
    pub(crate) fn after_retry(&mut self, entry: &CommandInfo) -> Duration {
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(self.last_read_at);
        self.stats.record_calls(entry.command_index, 0, elapsed);
        self.last_read_at = now;
        elapsed
    }

    /// When the clock was last read.
    pub(crate) fn last_read_at(&self) -> Instant {
        self.last_read_at
    }

    /// Divides the elapsed time among the untimed commands. Returns it if there was exactly one.
    pub(crate) fn flush(&mut self) -> Option<Duration> {
        if self.len == 0 {
            return None;
        }
        let now = Instant::now();
        let mean = now.saturating_duration_since(self.last_read_at) / self.len as u32;
        for run in self.command_indexes[..self.len].chunk_by(|previous, next| previous == next) {
            self.stats.record_calls(run[0], run.len() as u64, mean * run.len() as u32);
        }
        let is_single = self.len == 1;
        self.last_read_at = now;
        self.len = 0;
        is_single.then_some(mean)
    }
}
