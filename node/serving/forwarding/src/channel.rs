//! One direction of a stream: bounded frames, chunks and flow control.
//!
//! A small message is sent at once. A large one is *paced*: it travels in chunks, and the sender has
//! at most one [`Window`] of those in flight until the receiver returns credit. HTTP/2 and socket buffers
//! therefore never hold more than a window ahead of another client's small message. The messages of
//! one client keep their order.
//!
//! Large messages queue by size class, and the classes take turns. A message thus waits only for
//! others of about its size, and the partial messages at the receiver take less than three times the
//! largest of them. A receiver that is *full* lets those complete, but no further one start.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use prost::Message as _;
use quoris_proto::forwarding::{self as wire, Chunk, Flow, gateway_message, leader_message};
use tokio::time::Instant;

use crate::window::{CHUNKS_MAX, Window};
use crate::{ClientId, StreamError};

/// The limit on the commands of one request, and on the replies of one response.
pub const PAYLOAD_BYTES_MAX: usize = 1023 << 20;

/// A frame takes no more messages once it has this many bytes.
const FRAME_BYTES: usize = 256 << 10;

/// Bytes charged per message in addition to its payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// How the two ends of a stream are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// They are the same node, so no message is paced.
    Local,
    /// Messages of more than a quarter of `chunk_bytes` are paced.
    Remote { chunk_bytes: usize },
}

/// A message of either direction.
pub trait Message: prost::Message + Default {
    fn client(&self) -> ClientId;
    fn from_chunk(client: ClientId, chunk: Chunk) -> Self;
    fn as_chunk(&self) -> Option<&Chunk>;
    /// The commands or replies, which are divided into chunks without a copy.
    fn payload(&mut self) -> Option<&mut Bytes>;
    /// The size of the payload, or else of the whole message.
    fn size(&self) -> usize;
}

macro_rules! impl_message {
    ($message:ty, $module:ident, $variant:ident . $payload:ident) => {
        impl Message for $message {
            fn client(&self) -> ClientId {
                self.client
            }

            fn from_chunk(client: ClientId, chunk: Chunk) -> Self {
                Self { client, body: Some($module::Body::Chunk(chunk)) }
            }

            #[inline]
            fn as_chunk(&self) -> Option<&Chunk> {
                if let Some($module::Body::Chunk(chunk)) = &self.body { Some(chunk) } else { None }
            }

            #[inline]
            fn payload(&mut self) -> Option<&mut Bytes> {
                let Some($module::Body::$variant(body)) = &mut self.body else { return None };
                Some(&mut body.$payload)
            }

            #[inline]
            fn size(&self) -> usize {
                match &self.body {
                    Some($module::Body::$variant(body)) => body.$payload.len(),
                    _ => self.encoded_len(),
                }
            }
        }
    };
}

impl_message!(wire::GatewayMessage, gateway_message, Request.commands);
impl_message!(wire::LeaderMessage, leader_message, Response.replies);

struct Queued<M> {
    message: M,
    /// The memory that is released once it has been sent.
    bytes: usize,
    /// It answers no request.
    is_push: bool,
    /// The credit that it has used.
    paced_bytes: usize,
}

/// A large message.
struct Transfer<M> {
    queued: Queued<M>,
    /// The unsent part of its payload, or else of its encoding.
    rest: Bytes,
    total_bytes: usize,
}

/// The messages that wait to be sent. The consumer of the frames runs after the tasks that are
/// ready, and therefore receives the messages of one event loop iteration together.
pub(crate) struct Sender<M> {
    chunk_bytes: usize,
    /// The contents of the next frames.
    ready: VecDeque<Queued<M>>,
    /// By the logarithm of their size. Only the first of each class can have started.
    transfers: BTreeMap<u32, VecDeque<Transfer<M>>>,
    next_class: u32,
    /// For each client with a transfer, its later messages.
    behind: BTreeMap<ClientId, VecDeque<Queued<M>>>,
    bytes: usize,
    push_bytes: usize,
    window: Window,
    is_peer_full: bool,
    is_full: bool,
    /// The size of a message that the peer could buffer, and that this side could.
    peer_room_bytes: usize,
    room_bytes: usize,
    /// The credit to return, if the peer needs an update.
    owed_credit: Option<u64>,
    is_closed: bool,
    consumer: Option<Waker>,
}

impl<M: Message> Sender<M> {
    pub(crate) fn new(link: Link) -> Self {
        let chunk_bytes = match link {
            Link::Local => usize::MAX,
            Link::Remote { chunk_bytes } => chunk_bytes,
        };
        Sender {
            chunk_bytes,
            ready: VecDeque::new(),
            transfers: BTreeMap::new(),
            next_class: 0,
            behind: BTreeMap::new(),
            bytes: 0,
            push_bytes: 0,
            window: Window::new(chunk_bytes),
            is_peer_full: false,
            is_full: false,
            peer_room_bytes: 0,
            room_bytes: 0,
            owed_credit: None,
            is_closed: false,
            consumer: None,
        }
    }

    /// Queues a message behind the earlier ones of its client.
    pub(crate) fn send(&mut self, message: M, is_push: bool) {
        let (client, bytes) = (message.client(), message.size() + MESSAGE_OVERHEAD_BYTES);
        self.bytes += bytes;
        self.push_bytes += if is_push { bytes } else { 0 };
        let queued = Queued { message, bytes, is_push, paced_bytes: 0 };
        if let Some(behind) = self.behind.get_mut(&client) {
            behind.push_back(queued);
        } else if self.enqueue(queued) {
            self.behind.insert(client, VecDeque::new());
        }
        self.wake_consumer();
    }

    /// Queues a small message that waits for no transfer.
    pub(crate) fn send_urgent(&mut self, message: M) {
        self.ready.push_back(Queued { message, bytes: 0, is_push: false, paced_bytes: 0 });
        self.wake_consumer();
    }

    /// Returns true if the message becomes a transfer.
    fn enqueue(&mut self, mut queued: Queued<M>) -> bool {
        let total_bytes = queued.bytes - MESSAGE_OVERHEAD_BYTES;
        if total_bytes <= self.chunk_bytes / 4 {
            self.ready.push_back(queued);
            return false;
        }
        let rest = queued.message.payload().map(std::mem::take).unwrap_or_else(|| {
            let placeholder = M::from_chunk(queued.message.client(), Chunk::default());
            std::mem::replace(&mut queued.message, placeholder).encode_to_vec().into()
        });
        let transfer = Transfer { queued, rest, total_bytes };
        self.transfers.entry(total_bytes.ilog2()).or_default().push_back(transfer);
        true
    }

    /// The approximate size of the queued messages.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn largest_transfer_bytes(&self) -> usize {
        self.transfers.values().rev().find_map(VecDeque::front).map_or(0, |it| it.total_bytes)
    }

    pub(crate) fn has_transfer(&self, client: ClientId) -> bool {
        self.behind.contains_key(&client)
    }

    pub(crate) fn is_peer_full(&self) -> bool {
        self.is_peer_full
    }

    pub(crate) fn push_bytes(&self) -> usize {
        self.push_bytes
    }

    /// See [`Window::message_bytes`]. It is 0 until the peer has reported its room.
    pub(crate) fn message_bytes(&self) -> usize {
        self.window.message_bytes().min(self.peer_room_bytes)
    }

    /// Sets the size of a message that this side could buffer. It is reported with the next credit.
    pub(crate) fn set_room(&mut self, bytes: usize) {
        self.room_bytes = bytes;
    }

    /// Handles the flow control fields of a frame of the other direction.
    pub(crate) fn on_flow(&mut self, flow: Flow, now: Instant) {
        let has_backlog = !flow.is_full && self.transfers.values().any(|it| !it.is_empty());
        self.window.on_credit(flow.credit_bytes as usize, has_backlog, now);
        (self.is_peer_full, self.peer_room_bytes) = (flow.is_full, flow.room_bytes as usize);
        if flow.paced_bytes > 0 {
            self.owed_credit = Some(flow.paced_bytes.saturating_add(self.owed_credit.unwrap_or(0)));
        }
        self.wake_consumer();
    }

    /// Sets whether the peer must start no further large message.
    pub(crate) fn set_full(&mut self, is_full: bool) {
        if std::mem::replace(&mut self.is_full, is_full) != is_full {
            self.owed_credit.get_or_insert(0);
            self.wake_consumer();
        }
    }

    /// Ends the frames once all messages are sent, for which no more credit is needed.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.wake_consumer();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn poll_frame(&mut self, cx: &Context<'_>) -> Poll<Option<(Vec<M>, Option<Flow>)>> {
        while let Some(class) = self.next_transfer() {
            self.release_chunk(class);
        }
        if self.ready.is_empty() && self.owed_credit.is_none() {
            debug_assert!(
                !self.behind.is_empty() || (self.bytes, self.push_bytes) == (0, 0),
                "only queued messages are counted"
            );
            self.consumer = Some(cx.waker().clone());
            return if self.is_closed { Poll::Ready(None) } else { Poll::Pending };
        }
        let capacity = self.ready.len().min(FRAME_BYTES / MESSAGE_OVERHEAD_BYTES);
        let (mut messages, mut frame_bytes, mut paced_bytes) = (Vec::with_capacity(capacity), 0, 0);
        while frame_bytes < FRAME_BYTES
            && let Some(queued) = self.ready.pop_front()
        {
            messages.push(queued.message);
            frame_bytes += queued.bytes.max(queued.paced_bytes);
            paced_bytes += queued.paced_bytes as u64;
            self.bytes -= queued.bytes;
            self.push_bytes -= if queued.is_push { queued.bytes } else { 0 };
        }
        let credit = self.owed_credit.take().or((paced_bytes > 0).then_some(0));
        let (is_full, room_bytes) = (self.is_full, self.room_bytes as u64);
        let flow = |credit_bytes| Flow { paced_bytes, credit_bytes, is_full, room_bytes };
        Poll::Ready(Some((messages, credit.map(flow))))
    }

    /// Returns the class that may send the next chunk.
    fn next_transfer(&self) -> Option<u32> {
        let may_send = |it: &Transfer<M>| {
            self.is_closed
                || self.window.is_open() && (!self.is_peer_full || it.rest.len() < it.total_bytes)
        };
        let mut classes = self.transfers.range(self.next_class..).chain(&self.transfers);
        classes.find(|(_, queue)| queue.front().is_some_and(may_send)).map(|(class, _)| *class)
    }

    fn release_chunk(&mut self, class: u32) {
        let queue = self.transfers.get_mut(&class).expect("the class has a transfer");
        let Transfer { queued, rest, total_bytes } = &mut queue[0];
        let data = rest.split_to(rest.len().min(self.chunk_bytes));
        let (client, paced_bytes) = (queued.message.client(), data.len());
        let (total_bytes, is_encoded) = (*total_bytes as u64, queued.message.payload().is_none());
        let chunk = |data| M::from_chunk(client, Chunk { data, total_bytes, is_encoded });
        self.window.on_sent(paced_bytes);
        debug_assert!(
            self.is_closed || self.window.in_flight_bytes() / (CHUNKS_MAX + 1) < self.chunk_bytes,
            "only the last chunk can exceed the window"
        );
        debug_assert!(self.behind.contains_key(&client), "later messages wait for a transfer");
        self.next_class = class + 1;
        let Some(Transfer { mut queued, .. }) = queue.pop_front_if(|it| it.rest.is_empty()) else {
            let message = chunk(data);
            return self.ready.push_back(Queued { message, bytes: 0, is_push: false, paced_bytes });
        };
        match queued.message.payload() {
            Some(payload) => *payload = data,
            None => queued.message = chunk(data),
        }
        self.ready.push_back(Queued { paced_bytes, ..queued });
        let mut behind = self.behind.remove(&client).unwrap_or_default();
        if std::iter::from_fn(|| behind.pop_front()).any(|next| self.enqueue(next)) {
            self.behind.insert(client, behind);
        }
    }

    fn wake_consumer(&mut self) {
        if let Some(waker) = self.consumer.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
impl<M: Message> Sender<M> {
    pub(crate) fn is_drained(&self) -> bool {
        (self.bytes, self.window.in_flight_bytes()) == (0, 0)
    }

    pub(crate) fn check_invariants(&self) {
        let transfers = || self.transfers.values().flatten().map(|it| &it.queued);
        let mut clients: Vec<_> = transfers().map(|it| it.message.client()).collect();
        clients.sort_unstable();
        assert!(clients.iter().eq(self.behind.keys()), "a client has one transfer at a time");
        let queued = transfers().chain(&self.ready).chain(self.behind.values().flatten());
        assert_eq!(self.bytes, queued.map(|it| it.bytes).sum::<usize>());
    }
}

/// A message whose chunks are arriving.
enum Partial {
    Kept(Vec<u8>),
    /// It does not fit. This many bytes of it have arrived.
    Discarded(usize),
}

/// Joins the chunks that arrive on a stream.
#[derive(Default)]
pub struct Reassembly {
    partials: BTreeMap<ClientId, Partial>,
}

impl Reassembly {
    /// The memory of the partial messages.
    pub fn bytes(&self) -> usize {
        let bytes =
            |it: &Partial| if let Partial::Kept(buffer) = it { buffer.capacity() } else { 0 };
        self.partials.values().map(bytes).sum()
    }

    /// Returns the message that `message` completes. `allocate` provides the buffer for a large
    /// message. If it cannot, the message is discarded, and `allocate` must fail its client, its
    /// transaction or the stream.
    ///
    /// # Errors
    /// Fails if the chunks are invalid.
    #[inline]
    pub fn add<M: Message>(
        &mut self,
        mut message: M,
        allocate: impl FnOnce(ClientId, usize) -> Option<Vec<u8>>,
    ) -> Result<Option<M>, StreamError> {
        let client = message.client();
        if let Some(chunk) = message.as_chunk() {
            let encoded = self.add_chunk(client, chunk, allocate)?;
            return encoded.map(M::decode).transpose().map_err(|_| StreamError::InvalidMessage);
        }
        if let Some(payload) = message.payload()
            && let Some(partial) = self.partials.remove(&client)
        {
            let Partial::Kept(mut buffer) = partial else { return Ok(None) };
            append(&mut buffer, payload)?;
            *payload = buffer.into();
        }
        Ok(Some(message))
    }

    /// Returns the encoded message that the chunk completes.
    fn add_chunk(
        &mut self,
        client: ClientId,
        chunk: &Chunk,
        allocate: impl FnOnce(ClientId, usize) -> Option<Vec<u8>>,
    ) -> Result<Option<Bytes>, StreamError> {
        let total_bytes = chunk.total_bytes as usize;
        if total_bytes > 2 * PAYLOAD_BYTES_MAX || self.partials.len() > u32::BITS as usize {
            return Err(StreamError::InvalidMessage);
        }
        let start = || allocate(client, total_bytes).map_or(Partial::Discarded(0), Partial::Kept);
        let received_bytes = match self.partials.entry(client).or_insert_with(start) {
            Partial::Kept(buffer) => append(buffer, &chunk.data).map(|()| buffer.len())?,
            Partial::Discarded(bytes) => {
                *bytes += chunk.data.len();
                *bytes
            }
        };
        let is_complete = chunk.is_encoded && received_bytes >= total_bytes;
        match is_complete.then(|| self.partials.remove(&client)).flatten() {
            Some(Partial::Kept(buffer)) => Ok(Some(buffer.into())),
            _ => Ok(None),
        }
    }
}

fn append(buffer: &mut Vec<u8>, data: &[u8]) -> Result<(), StreamError> {
    let fits = data.len() <= buffer.capacity() - buffer.len();
    fits.then(|| buffer.extend_from_slice(data)).ok_or(StreamError::InvalidMessage)
}
