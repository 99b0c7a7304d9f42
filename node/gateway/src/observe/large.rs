//! The `COMMANDLOG` logs of large requests and large replies.

use std::cell::{Cell, RefCell};

use quoris_engine::spec::Flags;

use super::slots::SlotUse;
use super::slowlog::CommandLog;
use super::{Ran, Source};
use crate::gateway::Gateway;

/// A command log with a size threshold.
#[derive(Debug, Default)]
pub struct LargeLog {
    pub log: RefCell<CommandLog>,
    /// The threshold in bytes.
    from: Cell<u64>,
}

impl LargeLog {
    /// Keeps at most `len_max` commands of at least `larger_than` bytes, none if that is negative.
    pub(super) fn configure(&self, larger_than: i64, len_max: usize) {
        self.from.set(u64::try_from(larger_than).unwrap_or(u64::MAX));
        self.log.borrow_mut().set_len_max(len_max);
    }

    /// Whether `bytes` reaches the threshold.
    #[inline]
    pub(crate) fn wants(&self, bytes: usize) -> bool {
        bytes as u64 >= self.from.get()
    }
}

impl Gateway {
    /// Adds a command to `log` with its request or reply size.
    #[cold]
    pub(crate) fn note_large(&self, log: &LargeLog, bytes: usize, ran: &Ran<'_>) {
        if !ran.entry.has(Flags::SKIP_SLOWLOG) {
            log.log.borrow_mut().add(
                ran,
                Source::Client,
                bytes as u64,
                self.clock.unix_ms() / 1000,
            );
        }
    }

    /// Records the size of a completed reply for the usage statistics and the `large-reply` log.
    #[inline]
    pub(crate) fn weigh_reply(&self, bytes: usize, ran: &Ran<'_>) {
        if self.observe.charges() {
            let spent = SlotUse { bytes_out: bytes as u64, ..SlotUse::default() };
            self.observe.charge(ran.entry, &ran.args, spent);
        }
        if self.observe.large_replies.wants(bytes) {
            self.note_large(&self.observe.large_replies, bytes, ran);
        }
    }
}
