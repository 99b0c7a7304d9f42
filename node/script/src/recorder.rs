//! Records command replies, so that a script can be rerun without executing its commands twice.

use std::ops::Range;

use quoris_engine::Args;
use quoris_engine::scripting::Calls;
use quoris_resp::Protocol;

/// The buffer capacity that is retained from one script to the next.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The RESP replies that a script has received, concatenated.
#[derive(Default)]
pub(crate) struct Record {
    replies: Vec<u8>,
    /// The end offset of each reply.
    ends: Vec<usize>,
}

impl Record {
    /// Empties the log for the next script.
    pub(crate) fn clear(&mut self) {
        self.replies.clear();
        self.replies.shrink_to(KEPT_BYTES_MAX);
        self.ends.clear();
        self.ends.shrink_to(KEPT_BYTES_MAX / size_of::<usize>());
    }
}

/// Executes a script's commands and records their replies, or replays them during a rerun.
pub(crate) struct Recorder<'c> {
    calls: &'c mut dyn Calls,
    record: &'c mut Record,
    /// The number of recorded replies that the current run has consumed.
    had: usize,
    /// Whether this is the rerun. There is no third run, so new replies are not recorded.
    is_last: bool,
    /// The total size of the arguments of all executed commands.
    requested: usize,
    /// The script's memory limit in bytes. After more replies than this, it restarts in a fresh
    /// interpreter, where replies are not recorded. Its commands may total four times as much: published
    /// messages are kept until the entry has been applied.
    limit: usize,
}

impl<'c> Recorder<'c> {
    /// Creates a recorder for a script's first run. `log` must be empty.
    pub(crate) fn new(calls: &'c mut dyn Calls, record: &'c mut Record, limit: usize) -> Self {
        Recorder { calls, record, had: 0, is_last: false, requested: 0, limit }
    }

    /// Starts the rerun. The script gets the recorded replies until it has consumed them all.
    pub(crate) fn rewind(&mut self) {
        (self.had, self.is_last) = (0, true);
    }

    /// Executes or replays the next command, and returns the range to pass to [`Self::reply`].
    /// Returns `None` if the request or reply size limit is exceeded.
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
