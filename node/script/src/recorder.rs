//! Records command replies, so that a script can be rerun without executing its commands twice.
//!
//! A script that allocates too much in the shared interpreter is stopped and rerun in a fresh one;
//! see [`crate::host`].

use std::ops::Range;

use quoris_engine::Args;
use quoris_engine::scripting::ScriptContext;
use quoris_resp::Protocol;

/// The buffer capacity that is retained from one script to the next.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// The RESP replies that a script has received, concatenated.
#[derive(Default)]
pub(crate) struct ReplyLog {
    replies: Vec<u8>,
    /// The end offset of each reply.
    ends: Vec<usize>,
}

impl ReplyLog {
    /// Empties the log for the next script.
    pub(crate) fn clear(&mut self) {
        self.replies.clear();
        self.replies.shrink_to(RETAINED_BYTES_MAX);
        self.ends.clear();
        self.ends.shrink_to(RETAINED_BYTES_MAX / size_of::<usize>());
    }
}

/// Executes a script's commands and records their replies, or replays them during a rerun.
pub(crate) struct Recorder<'c> {
    context: &'c mut dyn ScriptContext,
    log: &'c mut ReplyLog,
    /// The number of recorded replies that the current run has consumed.
    consumed: usize,
    /// Whether this is the rerun. There is no third run, so new replies are not recorded.
    is_rerun: bool,
    /// The total size of the arguments of all executed commands.
    request_bytes: usize,
    /// The script's memory limit in bytes. After more replies than this, it restarts in a fresh
    /// interpreter, where replies are not recorded. Its commands may total four times as much:
    /// published messages are kept until the entry has been applied.
    limit: usize,
}

impl<'c> Recorder<'c> {
    /// Creates a recorder for a script's first run. `log` must be empty.
    pub(crate) fn new(
        context: &'c mut dyn ScriptContext,
        log: &'c mut ReplyLog,
        limit: usize,
    ) -> Self {
        Recorder { context, log, consumed: 0, is_rerun: false, request_bytes: 0, limit }
    }

    /// Starts the rerun. The script gets the recorded replies until it has consumed them all.
    pub(crate) fn rewind(&mut self) {
        (self.consumed, self.is_rerun) = (0, true);
    }

    /// Executes or replays the next command, and returns the range to pass to [`Self::reply`].
    /// Returns `None` if the request or reply size limit is exceeded.
    pub(crate) fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Option<Range<usize>> {
        let start = self.consumed.checked_sub(1).map_or(0, |last| self.log.ends[last]);
        if self.consumed == self.log.ends.len() {
            self.request_bytes += args.from(0).map(<[u8]>::len).sum::<usize>();
            if self.request_bytes > 4 * self.limit {
                return None;
            }
            self.log.replies.truncate(start);
            self.context.call(args, protocol, self.limit, &mut self.log.replies);
            if self.is_rerun {
                return Some(start..self.log.replies.len());
            }
            self.log.ends.push(self.log.replies.len());
        }
        self.consumed += 1;
        let end = self.log.ends[self.consumed - 1];
        (self.is_rerun || end <= self.limit).then_some(start..end)
    }

    pub(crate) fn reply(&self, range: Range<usize>) -> &[u8] {
        &self.log.replies[range]
    }

    pub(crate) fn context(&self) -> &dyn ScriptContext {
        self.context
    }
}
