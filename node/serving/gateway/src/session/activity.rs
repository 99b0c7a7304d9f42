//! A client's recent activity, for `CLIENT LIST` and the idle timeout.

use std::cell::Cell;

/// Times are in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct Activity {
    created_at_ms: u64,
    last_active_ms: Cell<u64>,
    last_command: Cell<Option<u16>>,
    command_count: Cell<u64>,
    /// How many of those commands were polls under the name of an [observer](quoris_types::observer).
    poll_count: Cell<u64>,
    bytes_in: Cell<u64>,
    running_bytes: Cell<usize>,
}

impl Activity {
    pub(super) fn new(now_ms: u64) -> Self {
        Activity { created_at_ms: now_ms, last_active_ms: Cell::new(now_ms), ..Activity::default() }
    }

    pub fn created_at_ms(&self) -> u64 {
        self.created_at_ms
    }

    pub fn last_active_ms(&self) -> u64 {
        self.last_active_ms.get()
    }

    /// Restarts the idle timeout.
    #[inline]
    pub(crate) fn touch(&self, now_ms: u64) {
        self.last_active_ms.set(now_ms);
    }

    /// The registry index of the last command.
    pub(crate) fn last_command(&self) -> Option<u16> {
        self.last_command.get()
    }

    pub(crate) fn command_count(&self) -> u64 {
        self.command_count.get()
    }

    #[inline]
    pub(crate) fn count_commands(&self, count: u64, last_command: Option<u16>) {
        self.command_count.update(|total| total + count);
        if last_command.is_some() {
            self.last_command.set(last_command);
        }
    }

    /// Subtracts commands that are counted when they are dispatched again.
    pub(crate) fn uncount_commands(&self, count: u64) {
        self.command_count.update(|total| total.saturating_sub(count));
    }

    #[inline]
    pub(crate) fn count_polls(&self, count: u64) {
        self.poll_count.update(|total| total + count);
    }

    /// The number of commands that were not polls.
    pub(crate) fn ordinary_command_count(&self) -> u64 {
        self.command_count.get().saturating_sub(self.poll_count.get())
    }

    pub(crate) fn bytes_in(&self) -> u64 {
        self.bytes_in.get()
    }

    #[inline]
    pub(crate) fn count_input(&self, bytes: usize) {
        self.bytes_in.update(|total| total + bytes as u64);
    }

    /// Size of the input being executed, whether it is in this session's buffer or the shared one.
    pub(crate) fn running_bytes(&self) -> usize {
        self.running_bytes.get()
    }

    #[inline]
    pub(crate) fn set_running_bytes(&self, bytes: usize) {
        self.running_bytes.set(bytes);
    }
}
