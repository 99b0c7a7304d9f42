//! Command, error and connection statistics.
//!
//! The overhead budget is 50 ns per command, which rules out reading the clock for each one.
//! Consecutive cheap commands are timed together and the time is divided evenly. Only potentially
//! slow commands are timed individually.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use quoris_types::latency::{Histogram, Latencies, Stage};

/// Bounds on the error codes that `INFO errorstats` lists.
const SCRIPT_ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 128;

/// Statistics of one command or subcommand.
#[derive(Clone, Debug, Default)]
pub struct CommandStats {
    /// Calls that ran.
    pub calls: u64,
    /// Total execution time.
    pub total_nanos: u64,
    /// Calls refused before they ran.
    pub rejected: u64,
    /// Calls that ran and failed.
    pub failed: u64,
    /// Execution times. Allocated at the first call.
    pub latency: Option<Histogram>,
}

/// A total over all connections, without the polls of [observers](quoris_types::observer).
///
/// A poll is subtracted once it has been answered, so that reads and writes need no check.
#[derive(Debug, Default)]
pub struct TrafficCounter {
    total: Cell<u64>,
    reported: Cell<u64>,
}

impl TrafficCounter {
    /// Never returns less than before, which Prometheus would take for a restart. The excess is at
    /// most the share of the polls that were in progress during one call.
    pub fn get(&self) -> u64 {
        self.reported.update(|reported| reported.max(self.total.get()));
        self.reported.get()
    }

    #[inline]
    pub(crate) fn add(&self, amount: u64) {
        self.total.update(|total| total + amount);
    }

    /// Saturates, because the counter may have been reset since `amount` was added.
    pub(crate) fn subtract(&self, amount: u64) {
        self.total.update(|total| total.saturating_sub(amount));
    }

    fn reset(&self) {
        self.total.set(0);
        self.reported.set(0);
    }
}

/// The node's statistics, reset by `CONFIG RESETSTAT`.
#[derive(Debug, Default)]
pub struct Stats {
    /// Indexed by the command's registry index.
    commands: RefCell<Vec<CommandStats>>,
    /// All stages except those that the shard's Raft group measures.
    pub latencies: RefCell<Latencies>,
    /// Errors by code.
    errors: RefCell<BTreeMap<String, u64>>,
    /// Commands run.
    pub commands_processed: Cell<u64>,
    /// ACL denials for commands, keys, channels and authentication.
    pub acl_denials: [Cell<u64>; 4],
    /// Connections accepted.
    pub connections_received: TrafficCounter,
    pub full_resyncs: Cell<u64>,
    pub partial_resyncs: Cell<u64>,
    /// Partial resyncs that fell back to a full one.
    pub failed_partial_resyncs: Cell<u64>,
    /// Connections refused, for instance because of `maxclients`.
    pub connections_rejected: Cell<u64>,
    /// Bytes received from clients.
    pub bytes_in: TrafficCounter,
    /// Bytes sent to clients.
    pub bytes_out: TrafficCounter,
    /// Number of socket reads.
    pub socket_reads: Cell<u64>,
    /// Number of socket writes.
    pub socket_writes: Cell<u64>,
    /// Event loop iterations that had work for the flusher.
    pub event_loop_cycles: Cell<u64>,
    /// Clients closed because of `client-query-buffer-limit`.
    pub query_limit_disconnects: Cell<u64>,
    /// Clients closed because of `client-output-buffer-limit`.
    pub output_limit_disconnects: Cell<u64>,
    /// Clients closed because of `maxmemory-clients`.
    pub evicted_clients: Cell<u64>,
    /// Error replies.
    pub error_replies: Cell<u64>,
    /// `latency-tracking`: histograms are kept.
    pub tracks_latency: Cell<bool>,
}

impl Stats {
    pub fn new(command_count: usize) -> Self {
        let stats = Stats::default();
        stats.commands.borrow_mut().resize_with(command_count, CommandStats::default);
        stats
    }

    /// Records `calls` calls with a total duration of `elapsed`.
    pub fn record_calls(&self, command_index: u16, calls: u64, elapsed: Duration) {
        let nanos = elapsed.as_nanos() as u64;
        let mut commands = self.commands.borrow_mut();
        let stats = &mut commands[command_index as usize];
        stats.calls += calls;
        stats.total_nanos += nanos;
        if self.tracks_latency.get() {
            stats.latency.get_or_insert_default().record(nanos / calls.max(1), calls);
        }
        self.commands_processed.set(self.commands_processed.get() + calls);
    }

    /// Counts a call whose time [`Stats::complete_deferred_call`] adds.
    pub(crate) fn count_deferred_call(&self, command_index: u16) {
        self.commands.borrow_mut()[command_index as usize].calls += 1;
        self.commands_processed.update(|count| count + 1);
    }

    pub(crate) fn complete_deferred_call(&self, command_index: u16, elapsed: Duration) {
        let stats = &mut self.commands.borrow_mut()[command_index as usize];
        stats.total_nanos += elapsed.as_nanos() as u64;
        if self.tracks_latency.get() {
            stats.latency.get_or_insert_default().record_duration(elapsed);
        }
    }

    #[inline]
    pub(crate) fn record_latency(&self, stage: Stage, duration: Duration) {
        if self.tracks_latency.get() {
            self.latencies.borrow_mut()[stage].record_duration(duration);
        }
    }

    /// Counts a call that was refused before it ran.
    pub fn record_rejected(&self, command_index: u16) {
        self.commands.borrow_mut()[command_index as usize].rejected += 1;
    }

    /// Counts a call that ran and failed.
    pub fn record_failed(&self, command_index: u16) {
        self.commands.borrow_mut()[command_index as usize].failed += 1;
    }

    /// Counts an error reply for `INFO errorstats`.
    pub(crate) fn count_error(&self, error: &quoris_engine::CommandError) {
        self.record_error(error.code());
    }

    /// Counts an error reply by its code.
    pub fn record_error(&self, code: &str) {
        self.record_error_within(code, 2 * SCRIPT_ERROR_CODES_MAX);
    }

    /// Counts an error reply whose code a script has chosen. Such codes leave room for the others.
    pub fn record_script_error(&self, code: &str) {
        self.record_error_within(code, SCRIPT_ERROR_CODES_MAX);
    }

    /// A new code that is too long, or beyond `codes_max`, counts only toward the total.
    fn record_error_within(&self, code: &str, codes_max: usize) {
        self.error_replies.set(self.error_replies.get() + 1);
        let mut errors = self.errors.borrow_mut();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < codes_max && code.len() <= ERROR_CODE_BYTES_MAX {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// Visits the statistics of every command that has any.
    pub fn for_each_command(&self, mut visit: impl FnMut(u16, &CommandStats)) {
        for (command_index, stats) in self.commands.borrow().iter().enumerate() {
            if stats.calls + stats.rejected + stats.failed > 0 {
                visit(command_index as u16, stats);
            }
        }
    }

    /// Returns the total execution time of all commands.
    pub fn commands_time(&self) -> Duration {
        Duration::from_nanos(self.commands.borrow().iter().map(|stats| stats.total_nanos).sum())
    }

    /// Visits the number of errors of each code, in the order of the codes.
    pub fn for_each_error(&self, mut visit: impl FnMut(&str, u64)) {
        self.errors.borrow().iter().for_each(|(code, count)| visit(code, *count));
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        let count = self.commands.borrow().len();
        *self.commands.borrow_mut() = vec![CommandStats::default(); count];
        self.errors.borrow_mut().clear();
        self.latencies.take();
        for counter in [
            &self.commands_processed,
            &self.full_resyncs,
            &self.partial_resyncs,
            &self.failed_partial_resyncs,
            &self.connections_rejected,
            &self.error_replies,
            &self.socket_reads,
            &self.socket_writes,
            &self.event_loop_cycles,
            &self.query_limit_disconnects,
            &self.output_limit_disconnects,
            &self.evicted_clients,
        ] {
            counter.set(0);
        }
        self.connections_received.reset();
        self.bytes_in.reset();
        self.bytes_out.reset();
        self.acl_denials.iter().for_each(|counter| counter.set(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtracted_traffic_neither_accumulates_nor_lowers_the_counter() {
        let counter = TrafficCounter::default();
        for _ in 0..3 {
            counter.add(10);
            assert_eq!(counter.get(), 10);
            counter.subtract(10);
            assert_eq!(counter.get(), 10);
        }
        counter.add(25);
        assert_eq!(counter.get(), 25);
    }
}
