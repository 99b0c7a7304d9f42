//! The source shard's window of unacknowledged migration chunks.
//!
//! A chunk is kept until it is acknowledged, so that a broken stream can resume. The producer
//! bounds the window by checking [`Outbox::has_room`].

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use quoris_proto::migration::MigrationChunk;

/// The unacknowledged chunks of one transfer attempt. Chunks are numbered from 1.
#[derive(Default)]
pub(super) struct Outbox {
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// Oldest first.
    chunks: VecDeque<MigrationChunk>,
    bytes: usize,
    /// Number of the last acknowledged chunk.
    acked: u64,
    /// How many of the chunks the current stream has sent.
    sent: usize,
    /// Id of the current stream.
    stream: u64,
    waker: Option<Waker>,
}

impl State {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Outbox {
    /// Adds a chunk. See [`MigrationChunk::reserved_bytes`].
    pub(super) fn push(&self, records: Vec<u8>, reserved_bytes: u64) {
        let state = &mut *self.state.borrow_mut();
        state.bytes += records.len();
        let records = records.into();
        state.chunks.push_back(MigrationChunk { records, reserved_bytes, ..Default::default() });
        state.wake();
    }

    /// Whether a window of `window_bytes` has room for another chunk.
    pub(super) fn has_room(&self, window_bytes: usize) -> bool {
        self.state.borrow().bytes < window_bytes
    }

    /// Whether all chunks are acknowledged.
    pub(super) fn is_empty(&self) -> bool {
        self.state.borrow().chunks.is_empty()
    }

    /// Bytes of unacknowledged chunks.
    pub(super) fn bytes(&self) -> usize {
        self.state.borrow().bytes
    }

    /// Acknowledges all chunks up to `number`. Returns false if it is beyond the last chunk or
    /// below an earlier acknowledgment.
    pub(super) fn ack(&self, number: u64) -> bool {
        let state = &mut *self.state.borrow_mut();
        let Some(count) = number.checked_sub(state.acked) else { return false };
        let count = count as usize;
        if count > state.chunks.len() {
            return false;
        }
        state.bytes -= state.chunks.drain(..count).map(|chunk| chunk.records.len()).sum::<usize>();
        assert!(state.bytes == 0 || !state.chunks.is_empty(), "an empty window has no bytes");
        state.acked = number;
        // An earlier stream may have sent more than this one.
        state.sent = state.sent.saturating_sub(count);
        assert!(state.sent <= state.chunks.len(), "the stream skips no future chunk");
        true
    }

    /// Ends the previous stream and returns the id of a new one, which starts at the first
    /// unacknowledged chunk.
    pub(super) fn begin_stream(&self) -> u64 {
        let state = &mut *self.state.borrow_mut();
        state.stream += 1;
        state.sent = 0;
        state.wake();
        state.stream
    }

    /// Returns the next chunk for `stream`, or `None` if a newer stream has replaced it.
    pub(super) fn poll_chunk(
        &self,
        stream: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Option<MigrationChunk>> {
        let state = &mut *self.state.borrow_mut();
        if state.stream != stream {
            return Poll::Ready(None);
        }
        let Some(chunk) = state.chunks.get(state.sent).cloned() else {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        state.sent += 1;
        let number = state.acked + state.sent as u64;
        Poll::Ready(Some(MigrationChunk { number, ..chunk }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls for a chunk and returns its number: `Some(0)` if pending, `None` if the stream has
    /// ended.
    fn next_chunk_number(outbox: &Outbox, stream: u64) -> Option<u64> {
        match outbox.poll_chunk(stream, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(chunk) => chunk.map(|chunk| chunk.number),
            Poll::Pending => Some(0),
        }
    }

    #[test]
    fn new_stream_resumes_after_the_last_ack() {
        let outbox = Outbox::default();
        (0..4).for_each(|_| outbox.push(vec![0; 10], 0));
        let old = outbox.begin_stream();
        assert_eq!(
            [next_chunk_number(&outbox, old), next_chunk_number(&outbox, old)],
            [Some(1), Some(2)]
        );
        assert!(outbox.ack(1) && outbox.ack(1) && !outbox.ack(0) && !outbox.ack(5));
        assert_eq!((outbox.bytes(), next_chunk_number(&outbox, old)), (30, Some(3)));
        let new = outbox.begin_stream();
        assert_eq!(
            (next_chunk_number(&outbox, old), next_chunk_number(&outbox, new)),
            (None, Some(2))
        );
        assert!(outbox.ack(4));
        assert_eq!((outbox.bytes(), next_chunk_number(&outbox, new)), (0, Some(0)));
        outbox.push(vec![0; 100], 0);
        assert_eq!((outbox.has_room(100), next_chunk_number(&outbox, new)), (false, Some(5)));
    }
}
