//! Times commands without reading the clock for each.

use std::time::Duration;

use tokio::time::Instant;

use crate::gateway::Gateway;
use crate::registry::CommandEntry;
use crate::stats::Stats;

/// Maximum number of cheap commands that share one clock reading.
const GROUP_SIZE: usize = 16;

/// Tracks the commands that have run since the clock was last read.
pub(crate) struct CommandTimer<'a> {
    stats: &'a Stats,
    since: Instant,
    /// Time even cheap commands individually.
    times_each: bool,
    numbers: [u16; GROUP_SIZE],
    len: usize,
}

impl<'a> CommandTimer<'a> {
    /// Starts timing at `since`.
    pub(crate) fn new(gateway: &'a Gateway, since: Instant) -> Self {
        let (stats, each) = (&gateway.stats, gateway.instruments.times_each());
        CommandTimer { stats, since, times_each: each, numbers: [0; GROUP_SIZE], len: 0 }
    }

    /// Call before a command runs.
    #[inline]
    pub(crate) fn before(&mut self, entry: &CommandEntry) {
        if !entry.is_cheap && self.len > 0 {
            self.flush();
        }
    }

    /// Call after a command has run. Returns its duration if it was timed individually.
    #[inline]
    pub(crate) fn after(&mut self, entry: &CommandEntry) -> Option<Duration> {
        self.numbers[self.len] = entry.number;
        self.len += 1;
        if self.len == GROUP_SIZE || self.times_each || !entry.is_cheap {
            return self.flush();
        }
        None
    }

    /// Call before retrying a blocked command, which has already been counted.
    pub(crate) fn before_retry(&mut self) {
        self.flush();
    }

    /// Adds the retry's duration to the command's total without counting a call, and returns it.
    pub(crate) fn after_retry(&mut self, entry: &CommandEntry) -> Duration {
        let now = Instant::now();
        let time = now.saturating_duration_since(self.since);
        self.stats.record_calls(entry.number, 0, time);
        self.since = now;
        time
    }

    /// When the clock was last read.
    pub(crate) fn last_read(&self) -> Instant {
        self.since
    }

    /// Divides the elapsed time among the untimed commands. Returns it if there was exactly one.
    pub(crate) fn flush(&mut self) -> Option<Duration> {
        if self.len == 0 {
            return None;
        }
        let now = Instant::now();
        let each = now.saturating_duration_since(self.since) / self.len as u32;
        for run in self.numbers[..self.len].chunk_by(|one, next| one == next) {
            self.stats.record_calls(run[0], run.len() as u64, each * run.len() as u32);
        }
        let is_one = self.len == 1;
        self.since = now;
        self.len = 0;
        is_one.then_some(each)
    }
}
