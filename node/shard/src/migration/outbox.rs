//! Parcels between the source that fills them and the target that confirms them.
//!
//! A parcel is kept until it is confirmed, so that a stream that breaks can go on where it stopped.
//! What is kept is bounded by whoever fills: see [`Outbox::has_room`].

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quoris_proto::migration::Parcel;

/// Bytes that may be on their way.
const WINDOW_BYTES: usize = 2 << 20;

/// Parcels of one attempt that are not confirmed.
#[derive(Default)]
pub(super) struct Outbox {
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The oldest first.
    parcels: VecDeque<Bytes>,
    bytes: usize,
    /// The number of the parcel before the first of them.
    confirmed: u64,
    /// How many of them the present stream has taken.
    taken: usize,
    /// Which stream may take them.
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
    /// Adds a parcel.
    pub(super) fn push(&self, records: Vec<u8>) {
        let state = &mut *self.state.borrow_mut();
        state.bytes += records.len();
        state.parcels.push_back(records.into());
        state.wake();
    }

    /// Whether there may be another one.
    pub(super) fn has_room(&self) -> bool {
        self.state.borrow().bytes < WINDOW_BYTES
    }

    /// Whether everything is confirmed.
    pub(super) fn is_empty(&self) -> bool {
        self.state.borrow().parcels.is_empty()
    }

    /// Bytes that are not confirmed.
    pub(super) fn bytes(&self) -> usize {
        self.state.borrow().bytes
    }

    /// Everything up to a number has arrived. False if that is more than was sent, or less than was
    /// confirmed before.
    pub(super) fn confirm(&self, number: u64) -> bool {
        let state = &mut *self.state.borrow_mut();
        let Some(count) = number.checked_sub(state.confirmed) else { return false };
        let count = count as usize;
        if count > state.parcels.len() {
            return false;
        }
        state.bytes -= state.parcels.drain(..count).map(|parcel| parcel.len()).sum::<usize>();
        state.confirmed = number;
        state.taken = state.taken.saturating_sub(count);
        true
    }

    /// A new stream is about to be opened; the one before takes nothing any more. Returns its number.
    pub(super) fn begin_stream(&self) -> u64 {
        let state = &mut *self.state.borrow_mut();
        state.stream += 1;
        state.taken = 0;
        state.wake();
        state.stream
    }

    /// The next parcel for a stream.
    pub(super) fn poll_parcel(&self, stream: u64, cx: &mut Context<'_>) -> Poll<Option<Parcel>> {
        let state = &mut *self.state.borrow_mut();
        if state.stream != stream {
            return Poll::Ready(None);
        }
        let Some(records) = state.parcels.get(state.taken) else {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let records = records.clone();
        state.taken += 1;
        let number = state.confirmed + state.taken as u64;
        Poll::Ready(Some(Parcel { opening: None, number, records, now_ms: 0 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(outbox: &Outbox, stream: u64) -> Option<u64> {
        match outbox.poll_parcel(stream, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(parcel) => parcel.map(|parcel| parcel.number),
            Poll::Pending => Some(0),
        }
    }

    #[test]
    fn a_new_stream_begins_behind_what_was_confirmed() {
        let outbox = Outbox::default();
        (0..4).for_each(|_| outbox.push(vec![0; 10]));
        let old = outbox.begin_stream();
        assert_eq!([taken(&outbox, old), taken(&outbox, old)], [Some(1), Some(2)]);
        assert!(outbox.confirm(1) && outbox.confirm(1) && !outbox.confirm(0) && !outbox.confirm(5));
        assert_eq!((outbox.bytes(), taken(&outbox, old)), (30, Some(3)));
        let new = outbox.begin_stream();
        assert_eq!((taken(&outbox, old), taken(&outbox, new)), (None, Some(2)));
        assert!(outbox.confirm(4));
        assert_eq!((outbox.bytes(), taken(&outbox, new)), (0, Some(0)));
        outbox.push(vec![0; WINDOW_BYTES]);
        assert_eq!((outbox.has_room(), taken(&outbox, new)), (false, Some(5)));
    }
}
