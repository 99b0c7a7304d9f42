//! Announces this node's *interest*, the channels and patterns that have subscribers here, to the
//! other nodes. They forward only matching messages.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use quoris_proto::pubsub as wire;
use quoris_proto::pubsub::change::Kind as WireKind;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::{ACK_TIMEOUT, Hub, Kind};

/// Limit on the names in one message.
const NAMES_MAX: usize = 1000;
/// Updates that a stream may lag by. A stream that lags further is closed, and its replacement
/// starts with the full set.
const LAG_UPDATES_MAX: usize = 4096;

/// The sequence number of the latest interest update, and the streams that receive updates.
#[derive(Default)]
pub(super) struct Interest {
    sequence: Cell<u64>,
    streams: RefCell<Vec<Rc<PeerStream>>>,
    acks_changed: Notify,
}

/// An inbound stream from another node.
struct PeerStream {
    outbound: mpsc::Sender<wire::Interest>,
    /// The latest update that the peer has acknowledged.
    acked: Cell<u64>,
}

/// Keeps a [`PeerStream`] registered until dropped.
pub(super) struct StreamRegistration {
    hub: Weak<Hub>,
    stream: Rc<PeerStream>,
}

impl StreamRegistration {
    /// Records the peer's acknowledgment of update `sequence`.
    pub(super) fn record_ack(&self, sequence: u64) {
        if sequence > self.stream.acked.get() {
            self.stream.acked.set(sequence);
            if let Some(hub) = self.hub.upgrade() {
                hub.interest.acks_changed.notify_waiters();
            }
        }
    }
}

impl Drop for StreamRegistration {
    fn drop(&mut self) {
        let Some(hub) = self.hub.upgrade() else { return };
        let interest = &hub.interest;
        interest.streams.borrow_mut().retain(|stream| !Rc::ptr_eq(stream, &self.stream));
        interest.acks_changed.notify_waiters();
    }
}

impl Hub {
    /// Registers a stream that another node opened, and returns its interest updates, starting with
    /// the full set.
    pub(super) fn register_stream(
        self: &Rc<Self>,
    ) -> (StreamRegistration, ReceiverStream<wire::Interest>) {
        let mut subscribed = Vec::new();
        self.for_each_name(|kind, name, count| {
            subscribed.push(wire_change(kind, name, Some(count)))
        });
        let sequence = self.interest.sequence.get();
        let parts = subscribed.chunks(NAMES_MAX).map(<[wire::Change]>::to_vec);
        let parts = parts.map(|changes| wire::Interest { number: 0, complete: false, changes });
        let last = wire::Interest { number: sequence, complete: true, changes: Vec::new() };
        let parts: Vec<_> = parts.chain([last]).collect();
        let (outbound, inbound) = mpsc::channel(parts.len() + LAG_UPDATES_MAX);
        for part in parts {
            outbound.try_send(part).expect("the channel was made large enough");
        }
        let stream = Rc::new(PeerStream { outbound, acked: Cell::new(0) });
        self.interest.streams.borrow_mut().push(Rc::clone(&stream));
        let hub = Rc::downgrade(self);
        (StreamRegistration { hub, stream }, ReceiverStream::new(inbound))
    }
}

pub(super) const fn wire_kind(kind: Kind) -> WireKind {
    match kind {
        Kind::Channel => WireKind::Channel,
        Kind::Pattern => WireKind::Pattern,
        Kind::Shard => WireKind::ShardChannel,
    }
}

impl Interest {
    /// Whether no other node has a stream to this one.
    pub(super) fn has_no_peers(&self) -> bool {
        self.streams.borrow().is_empty()
    }

    /// Announces the number of subscribers of `names`, or with `None` that their messages are no
    /// longer needed. Returns the update's sequence number.
    pub(super) fn broadcast(&self, kind: Kind, names: &[Rc<[u8]>], count: Option<usize>) -> u64 {
        for names in names.chunks(NAMES_MAX) {
            self.sequence.set(self.sequence.get() + 1);
            let change = |name: &Rc<[u8]>| wire_change(kind, name, count);
            let mut streams = self.streams.borrow_mut();
            if streams.is_empty() {
                continue;
            }
            let changes = names.iter().map(change).collect();
            let update = wire::Interest { number: self.sequence.get(), complete: true, changes };
            streams.retain(|stream| stream.outbound.try_send(update.clone()).is_ok());
        }
        self.sequence.get()
    }

    /// Whether all peers have acknowledged update `sequence`.
    pub(super) fn is_acknowledged(&self, sequence: u64) -> bool {
        self.streams.borrow().iter().all(|stream| stream.acked.get() >= sequence)
    }

    /// Waits until all peers have acknowledged update `sequence`, or for [`ACK_TIMEOUT`].
    pub(super) async fn wait_for_acks(&self, sequence: u64) {
        let all_acked = async {
            while !self.is_acknowledged(sequence) {
                self.acks_changed.notified().await;
            }
        };
        // A peer that does not respond is about to lose its stream.
        let _ = timeout(ACK_TIMEOUT, all_acked).await;
    }
}

fn wire_change(kind: Kind, name: &[u8], count: Option<usize>) -> wire::Change {
    let name = bytes::Bytes::copy_from_slice(name);
    let (subscribed, subscriber_count) = (count.is_some(), count.unwrap_or(0) as u64);
    wire::Change { kind: wire_kind(kind).into(), name, subscribed, subscriber_count }
}
