//! The messages that wait to be sent on one direction of a forwarding stream.
//!
//! A large request or response travels in chunks, because the codec at each end of a stream keeps a
//! buffer as large as the largest frame so far.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::{Stream, stream};
use quoris_proto::forwarding::Chunk;
use tokio::sync::Notify;

/// A frame takes no more messages once it has this many bytes.
const FRAME_BYTES: usize = 256 << 10;

/// Bytes charged per message in addition to its payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The limit on the payload of one message, such that it fits into a frame of the cluster bus.
pub(crate) const PAYLOAD_BYTES_MAX: usize = quoris_bus::MESSAGE_BYTES_MAX - 4 * FRAME_BYTES;

/// A queue whose consumer runs after the tasks that are ready, and therefore receives the messages
/// of one event loop iteration as one frame.
pub(crate) struct Outbox<M> {
    /// Each message with its charged size.
    messages: RefCell<VecDeque<(M, usize)>>,
    bytes: Cell<usize>,
    chunk_bytes: usize,
    is_closed: Cell<bool>,
    consumer: Cell<Option<Waker>>,
    /// Signals that a frame was taken or that the outbox was closed.
    changed: Notify,
}

impl<M> Outbox<M> {
    pub(crate) fn new(chunk_bytes: usize) -> Rc<Self> {
        Rc::new(Outbox {
            chunk_bytes,
            messages: RefCell::default(),
            bytes: Cell::new(0),
            is_closed: Cell::new(false),
            consumer: Cell::new(None),
            changed: Notify::new(),
        })
    }

    pub(crate) fn push(&self, message: M, payload_bytes: usize) {
        let bytes = payload_bytes + MESSAGE_OVERHEAD_BYTES;
        self.bytes.update(|total| total + bytes);
        self.messages.borrow_mut().push_back((message, bytes));
        self.wake_consumer();
    }

    /// Queues all but the last part of `payload` as chunks, and returns that part.
    #[inline]
    pub(crate) fn push_chunks(&self, mut payload: Bytes, wrap: impl Fn(Chunk) -> M) -> Bytes {
        let total_bytes = payload.len() as u64;
        while payload.len() > self.chunk_bytes {
            let data = payload.split_to(self.chunk_bytes);
            self.push(wrap(Chunk { data, total_bytes }), self.chunk_bytes);
        }
        payload
    }

    /// The approximate size of the queued messages.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Ends the frames once the queue is empty.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.wake_consumer();
        self.changed.notify_waiters();
    }

    /// Whether it was closed, or its frames were dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub(crate) async fn closed(&self) {
        while !self.is_closed() {
            self.changed.notified().await;
        }
    }

    /// Waits until at most `bytes_max` are queued.
    pub(crate) async fn drained_to(&self, bytes_max: usize) {
        while self.bytes() > bytes_max {
            self.changed.notified().await;
        }
    }

    /// Returns the frames. Dropping them closes the outbox.
    pub(crate) fn frames(self: &Rc<Self>) -> impl Stream<Item = Vec<M>> + use<M> {
        let consumer = Consumer(Rc::clone(self));
        stream::poll_fn(move |cx| consumer.poll_frame(cx))
    }

    fn wake_consumer(&self) {
        if let Some(waker) = self.consumer.take() {
            waker.wake();
        }
    }
}

/// Joins the chunks that arrive on a stream.
#[derive(Default)]
pub(crate) enum Reassembly {
    #[default]
    Idle,
    Receiving(Vec<u8>),
    /// The payload does not fit into memory, or its client has gone.
    Discarding,
}

impl Reassembly {
    /// Adds a chunk. For the first of a payload, `allocate` provides a buffer of the given size.
    pub(crate) fn add(&mut self, chunk: &Chunk, allocate: impl FnOnce(usize) -> Option<Vec<u8>>) {
        if matches!(self, Self::Idle) {
            *self = allocate(chunk.total_bytes as usize).map_or(Self::Discarding, Self::Receiving);
        }
        match self {
            Self::Receiving(buffer) if chunk.data.len() <= buffer.capacity() - buffer.len() => {
                buffer.extend_from_slice(&chunk.data)
            }
            _ => *self = Self::Discarding,
        }
    }

    /// Replaces the last part of a payload with all of it. Returns false if it was discarded.
    #[inline]
    pub(crate) fn finish(&mut self, payload: &mut Bytes) -> bool {
        match std::mem::take(self) {
            Self::Idle => true,
            Self::Receiving(mut buffer) => {
                buffer.extend_from_slice(payload);
                *payload = buffer.into();
                true
            }
            Self::Discarding => false,
        }
    }
}

struct Consumer<M>(Rc<Outbox<M>>);

impl<M> Consumer<M> {
    fn poll_frame(&self, cx: &Context<'_>) -> Poll<Option<Vec<M>>> {
        let outbox = &self.0;
        let mut messages = outbox.messages.borrow_mut();
        if messages.is_empty() {
            outbox.consumer.set(Some(cx.waker().clone()));
            return if outbox.is_closed() { Poll::Ready(None) } else { Poll::Pending };
        }
        let capacity = messages.len().min(FRAME_BYTES / MESSAGE_OVERHEAD_BYTES);
        let (mut frame, mut frame_bytes) = (Vec::with_capacity(capacity), 0);
        while frame_bytes < FRAME_BYTES
            && let Some((message, bytes)) = messages.pop_front()
        {
            frame.push(message);
            frame_bytes += bytes;
        }
        outbox.bytes.update(|total| total - frame_bytes);
        outbox.changed.notify_waiters();
        Poll::Ready(Some(frame))
    }
}

impl<M> Drop for Consumer<M> {
    fn drop(&mut self) {
        self.0.close();
    }
}
