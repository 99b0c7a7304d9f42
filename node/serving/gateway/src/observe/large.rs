//! The `COMMANDLOG` logs of large requests and large replies.

use std::cell::{Cell, RefCell};

use quoris_engine::spec::Flags;

use super::slots::ResourceUsage;
use super::slowlog::CommandLog;
use super::{ExecutedCommand, Instruments, Source};

/// A command log with a size threshold.
#[derive(Debug, Default)]
pub struct LargeLog {
    pub log: RefCell<CommandLog>,
    /// The threshold in bytes.
    threshold: Cell<u64>,
}

impl LargeLog {
    /// Keeps at most `len_max` commands of at least `larger_than` bytes, none if that is negative.
    pub(super) fn configure(&self, larger_than: i64, len_max: usize) {
        self.threshold.set(u64::try_from(larger_than).unwrap_or(u64::MAX));
        self.log.borrow_mut().set_len_max(len_max);
    }

    /// Whether `bytes` reaches the threshold.
    #[inline]
    pub(crate) fn reaches_threshold(&self, bytes: usize) -> bool {
        bytes as u64 >= self.threshold.get()
    }
}

impl Instruments {
    /// Adds a command to `log` with its request or reply size.
    #[cold]
    pub(crate) fn log_large_command(
        &self,
        log: &LargeLog,
        bytes: usize,
        executed: &ExecutedCommand<'_>,
    ) {
        if !executed.entry.has(Flags::SKIP_SLOWLOG) {
            log.log.borrow_mut().add(executed, Source::Client, bytes as u64, self.clock.unix_us());
        }
    }

    /// Records the size of a completed reply for the usage statistics and the `large-reply` log.
    #[inline]
    pub(crate) fn record_reply_size(&self, bytes: usize, executed: &ExecutedCommand<'_>) {
        if self.tracks_key_usage() {
            let usage = ResourceUsage { bytes_out: bytes as u64, ..ResourceUsage::default() };
            self.record_key_usage(executed.entry, &executed.args, usage);
        }
        if self.large_replies.reaches_threshold(bytes) {
            self.log_large_command(&self.large_replies, bytes, executed);
        }
    }
}
