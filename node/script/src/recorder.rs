//! Remembers what commands answered, so that a script can be run once more without running its
//! commands twice.

use std::ops::Range;

use quoris_engine::Args;
use quoris_engine::scripting::Calls;
use quoris_resp::Protocol;

/// How many bytes of room for replies are kept from one script to the next.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// What commands have answered to a script.
#[derive(Default)]
pub(crate) struct Record {
    replies: Vec<u8>,
    /// Where each reply ends.
    ends: Vec<usize>,
}

impl Record {
    /// Makes room for another script.
    pub(crate) fn clear(&mut self) {
        self.replies.clear();
        self.replies.shrink_to(KEPT_BYTES_MAX);
        self.ends.clear();
        self.ends.shrink_to(KEPT_BYTES_MAX / size_of::<usize>());
    }
}

/// A script's way to the commands.
pub(crate) struct Recorder<'c> {
    calls: &'c mut dyn Calls,
    record: &'c mut Record,
    /// How many of them the present run has had.
    had: usize,
    /// The script does not begin again, so that only what it has had before is remembered.
    is_last: bool,
    /// Bytes of all commands that have run.
    requested: usize,
    /// The script's memory limit in bytes. After more replies than this, it restarts in a fresh
    /// interpreter, where replies are not recorded. Its commands may total four times as much: published
    /// messages are kept until the entry has been applied.
    limit: usize,
}

impl<'c> Recorder<'c> {
    /// For a script that begins; the record is empty.
    pub(crate) fn new(calls: &'c mut dyn Calls, record: &'c mut Record, limit: usize) -> Self {
        Recorder { calls, record, had: 0, is_last: false, requested: 0, limit }
    }

    /// The script begins again for the last time, and gets the same replies until it comes further
    /// than before.
    pub(crate) fn rewind(&mut self) {
        (self.had, self.is_last) = (0, true);
    }

    /// Where the reply of the next call is; nothing if the script has had too many bytes.
    pub(crate) fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Option<Range<usize>> {
        let start = self.had.checked_sub(1).map_or(0, |last| self.record.ends[last]);
        if self.had == self.record.ends.len() {
            self.requested += args.from(0).map(<[u8]>::len).sum::<usize>();
            if self.requested > 4 * self.limit {
                return None;
            }
            self.record.replies.truncate(start);
            self.calls.call(args, protocol, self.limit, &mut self.record.replies);
            if self.is_last {
                return Some(start..self.record.replies.len());
            }
            self.record.ends.push(self.record.replies.len());
        }
        self.had += 1;
        let end = self.record.ends[self.had - 1];
        (self.is_last || end <= self.limit).then_some(start..end)
    }

    pub(crate) fn reply(&self, range: Range<usize>) -> &[u8] {
        &self.record.replies[range]
    }

    pub(crate) fn calls(&self) -> &dyn Calls {
        self.calls
    }
}
