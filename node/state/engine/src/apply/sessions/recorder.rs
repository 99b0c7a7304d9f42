//! Collects the replies to the requests of a log entry while it is executed.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{REPLY_BYTES_MAX, RequestMarker, SessionTable, append_within};
use crate::error::{REPLY_TOO_LARGE, Result};

/// The replies to the commands since the last [`RequestMarker`].
#[derive(Default)]
pub(crate) struct Recorder {
    marker: Option<RequestMarker>,
    command_count: u64,
    replies: Option<Vec<u8>>,
}

impl Recorder {
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.marker.is_some()
    }

    /// Stores what has been recorded, and continues with another request or none.
    pub(crate) fn switch(&mut self, table: &mut SessionTable, marker: Option<RequestMarker>) {
        let command_count = core::mem::take(&mut self.command_count);
        if let Some(ended) = core::mem::replace(&mut self.marker, marker)
            && command_count > 0
        {
            table.record(ended.session, ended.id, command_count, self.replies.as_deref());
        }
        self.replies.get_or_insert_default().clear();
    }

    /// Records a command whose reply starts at `mark`.
    pub(crate) fn record(
        &mut self,
        result: &Result,
        would_block: bool,
        reply: &Writer<'_>,
        mark: usize,
    ) {
        debug_assert!(self.is_recording(), "a recorded command belongs to a request");
        if would_block && self.marker.is_some_and(|marker| marker.may_block) {
            return;
        }
        // The limit of the writer differs between replicas, so that error is not the real reply.
        let is_complete = !reply.is_truncated() && result.as_ref().err() != Some(&REPLY_TOO_LARGE);
        self.command_count += 1;
        append_within(&mut self.replies, is_complete.then(|| reply.written(mark)), REPLY_BYTES_MAX);
    }
}

impl super::Executed {
    /// Adds one command. Its `reply` is discarded with the others if they would exceed `bytes_max`.
    pub(crate) fn push(&mut self, reply: Option<&[u8]>, bytes_max: usize) {
        self.command_count += 1;
        append_within(&mut self.replies, reply, bytes_max);
    }
}
