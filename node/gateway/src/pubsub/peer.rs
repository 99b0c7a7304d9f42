//! The outbound pub/sub state for one other node: its interest (the channels and patterns that have
//! subscribers there) and the queue of messages to forward to it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quoris_proto::pubsub as wire;
use quoris_proto::pubsub::change::Kind as WireKind;
use quoris_types::RaftId;
use tokio::time::Instant;

use super::patterns::ChannelMatcher;
use super::{Kind, pattern_matches};

/// Publishers wait while the queue of a node that is not stalled exceeds this fraction of its limit.
const CONGESTED_DIVISOR: usize = 8;
/// A node is stalled if its stream has taken no message for this long.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// A batch is sent once it reaches this size.
const BATCH_BYTES: usize = 64 << 10;
/// Bytes charged per message or name in addition to its text.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

pub(super) struct Peer {
    pub(super) id: RaftId,
    /// It is in this node's shard.
    pub(super) is_same_shard: Cell<bool>,
    /// Beyond this, the oldest messages are dropped.
    queue_bytes_max: usize,
    interest: RefCell<PeerInterest>,
    queue: RefCell<Queue>,
}

/// The names that a node has subscribers for.
#[derive(Default)]
struct PeerInterest {
    /// The full set has been received, so other messages need not be forwarded.
    is_complete: bool,
    /// The number of subscribers by name. The names are copied out of the received messages, so
    /// that those can be freed.
    names: [BTreeMap<Rc<[u8]>, usize>; 3],
    /// The approximate memory of `names`.
    bytes: usize,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<wire::Publication>,
    bytes: usize,
    /// The latest interest update received, which is yet to be acknowledged.
    pending_ack: Option<u64>,
    /// Generation of the stream that may take from the queue.
    generation: u64,
    /// Messages dropped since the queue was last empty.
    dropped: u64,
    /// When the stream last took a message, or the queue was last empty.
    progress_at: Option<Instant>,
    waker: Option<Waker>,
}

impl Queue {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn take_first(&mut self) -> Option<wire::Publication> {
        let first = self.messages.pop_front()?;
        self.bytes -= charged_bytes(&first);
        Some(first)
    }
}

fn charged_bytes(publication: &wire::Publication) -> usize {
    publication.channel.len() + publication.payload.len() + MESSAGE_OVERHEAD_BYTES
}

impl Peer {
    pub(super) fn new(id: RaftId, queue_bytes_max: usize) -> Self {
        let (interest, queue) = (RefCell::default(), RefCell::default());
        Peer { id, is_same_shard: Cell::new(false), queue_bytes_max, interest, queue }
    }

    pub(super) fn interest_bytes(&self) -> usize {
        self.interest.borrow().bytes
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.borrow().bytes
    }

    /// Whether to forward a message to this node. While its interest is unknown, that is so except
    /// for the shard channels of another shard.
    pub(super) fn is_interested(&self, kind: Kind, channel: &[u8]) -> bool {
        let known_interest = self.interest.borrow();
        if !known_interest.is_complete && (kind != Kind::Shard || self.is_same_shard.get())
            || known_interest.names[kind as usize].contains_key(channel)
        {
            return true;
        }
        let mut patterns = known_interest.names[Kind::Pattern as usize].keys();
        let mut matcher = ChannelMatcher::new(channel);
        kind == Kind::Channel && patterns.any(|pattern| matcher.matches(pattern) != Some(false))
    }

    pub(super) fn subscriber_count(&self, kind: Kind, name: &[u8]) -> usize {
        self.interest.borrow().names[kind as usize].get(name).copied().unwrap_or(0)
    }

    /// The number of its subscriptions that match a channel.
    pub(super) fn receiver_count(&self, kind: Kind, channel: &[u8]) -> usize {
        let patterns = &self.interest.borrow().names[Kind::Pattern as usize];
        let mut matcher = ChannelMatcher::new(channel);
        let matching = patterns
            .iter()
            .filter(|(pattern, _)| kind == Kind::Channel && matcher.matches(pattern) == Some(true));
        self.subscriber_count(kind, channel) + matching.map(|(_, count)| count).sum::<usize>()
    }

    /// Its names that have subscribers, optionally filtered by `pattern`.
    pub(super) fn names(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Rc<[u8]>> {
        let names = &self.interest.borrow().names[kind as usize];
        let matching = names.iter().filter(|(name, count)| {
            **count > 0 && pattern.is_none_or(|pattern| pattern_matches(pattern, name))
        });
        matching.map(|(name, _)| Rc::clone(name)).collect()
    }

    /// Whether messages are published faster than this node receives them, so that slowing down the
    /// publishers would prevent their loss.
    pub(super) fn is_congested(&self) -> bool {
        let queue = self.queue.borrow();
        queue.bytes > self.queue_bytes_max / CONGESTED_DIVISOR
            && queue.progress_at.is_some_and(|at| at.elapsed() < STALL_TIMEOUT)
    }

    /// Queues a message, dropping the oldest ones if the queue is full.
    pub(super) fn push(&self, publication: wire::Publication) {
        let queue = &mut *self.queue.borrow_mut();
        if queue.messages.is_empty() {
            queue.progress_at = Some(Instant::now());
        }
        queue.bytes += charged_bytes(&publication);
        queue.messages.push_back(publication);
        while queue.bytes > self.queue_bytes_max && queue.messages.len() > 1 {
            queue.take_first();
            if queue.dropped == 0 {
                let peer = self.id;
                tracing::warn!(peer = %format_args!("{peer:016x}"), "pub/sub queue is full; dropping the oldest messages");
            }
            queue.dropped += 1;
        }
        queue.wake();
    }

    /// Applies an interest update and schedules its acknowledgment.
    pub(super) fn apply_interest(&self, interest: wire::Interest) {
        let mut known_interest = self.interest.borrow_mut();
        for change in interest.changes {
            let kind = match WireKind::try_from(change.kind) {
                Ok(WireKind::Channel) => Kind::Channel,
                Ok(WireKind::Pattern) => Kind::Pattern,
                Ok(WireKind::ShardChannel) => Kind::Shard,
                // A subscription kind from a newer release, which this node never publishes to.
                Err(_) => continue,
            };
            let names = &mut known_interest.names[kind as usize];
            let bytes = change.name.len() + MESSAGE_OVERHEAD_BYTES;
            if !change.subscribed {
                known_interest.bytes -= names.remove(&change.name[..]).map_or(0, |_| bytes);
            } else if names
                .insert(change.name[..].into(), change.subscriber_count as u32 as usize)
                .is_none()
            {
                known_interest.bytes += bytes;
            }
        }
        known_interest.is_complete |= interest.complete;
        if interest.complete {
            let queue = &mut *self.queue.borrow_mut();
            queue.pending_ack = Some(interest.number);
            queue.wake();
        }
    }

    /// Invalidates the previous stream and returns the generation of the next one.
    pub(super) fn begin_stream(&self) -> u64 {
        *self.interest.borrow_mut() = PeerInterest::default();
        let queue = &mut *self.queue.borrow_mut();
        queue.generation += 1;
        queue.pending_ack = None;
        queue.wake();
        queue.generation
    }

    /// Discards the queue and the known interest after the stream to the node has ended.
    pub(super) fn on_disconnect(&self) {
        *self.interest.borrow_mut() = PeerInterest::default();
        let queue = &mut *self.queue.borrow_mut();
        queue.messages.clear();
        queue.bytes = 0;
    }

    /// Polls for the next batch of messages. Returns `None` if the stream of `generation` has been
    /// superseded.
    pub(super) fn poll_batch(
        &self,
        generation: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Option<wire::PublishBatch>> {
        let queue = &mut *self.queue.borrow_mut();
        if queue.generation != generation {
            return Poll::Ready(None);
        }
        let mut batch = wire::PublishBatch::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(publication) = queue.take_first()
        {
            bytes += charged_bytes(&publication);
            batch.publications.push(publication);
        }
        let ack = queue.pending_ack.take();
        if batch.publications.is_empty() && ack.is_none() {
            queue.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if queue.messages.is_empty() && queue.dropped > 0 {
            let (peer, dropped) = (self.id, std::mem::take(&mut queue.dropped));
            tracing::warn!(peer = %format_args!("{peer:016x}"), dropped, "dropped pub/sub messages for a slow node");
        }
        queue.progress_at = Some(Instant::now());
        batch.acked_interest = ack.unwrap_or_default();
        Poll::Ready(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE_BYTES_MAX: usize = 32 << 20;

    fn publication(channel: &str, payload: &str) -> wire::Publication {
        let (channel, payload) = (channel.to_owned().into(), payload.to_owned().into());
        wire::Publication { channel, payload, ..wire::Publication::default() }
    }

    fn change(kind: WireKind, name: &str, subscribed: bool) -> wire::Change {
        wire::Change {
            kind: kind.into(),
            name: name.to_owned().into(),
            subscribed,
            subscriber_count: 1,
        }
    }

    fn next_batch(peer: &Peer, generation: u64) -> Option<wire::PublishBatch> {
        match peer.poll_batch(generation, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(batch) => batch,
            Poll::Pending => Some(wire::PublishBatch::default()),
        }
    }

    #[test]
    fn peer_receives_everything_until_its_interest_is_known() {
        let peer = Peer::new(7, QUEUE_BYTES_MAX);
        let is_interested = |kind, channel: &str| peer.is_interested(kind, channel.as_bytes());
        assert!(is_interested(Kind::Channel, "news"));
        assert!(!is_interested(Kind::Shard, "news"), "it is in another shard");
        let first = vec![change(WireKind::Channel, "a", true)];
        peer.apply_interest(wire::Interest { number: 0, complete: false, changes: first });
        assert!(is_interested(Kind::Channel, "news"));
        let rest =
            vec![change(WireKind::Pattern, "b*", true), change(WireKind::ShardChannel, "s", true)];
        peer.apply_interest(wire::Interest { number: 3, complete: true, changes: rest });
        assert!(is_interested(Kind::Channel, "a") && is_interested(Kind::Channel, "bee"));
        assert!(!is_interested(Kind::Channel, "news") && !is_interested(Kind::Channel, "s"));
        peer.is_same_shard.set(true);
        assert!(is_interested(Kind::Shard, "s") && !is_interested(Kind::Shard, "bee"));
        let unsubscribed = vec![change(WireKind::Channel, "a", false)];
        peer.apply_interest(wire::Interest { number: 4, complete: true, changes: unsubscribed });
        assert!(!is_interested(Kind::Channel, "a"));
        peer.begin_stream();
        assert!(is_interested(Kind::Channel, "news"), "a new stream starts without known interest");
    }

    #[test]
    fn only_the_newest_stream_gets_messages_and_acks() {
        let peer = Peer::new(7, QUEUE_BYTES_MAX);
        let old = peer.begin_stream();
        peer.apply_interest(wire::Interest { number: 5, complete: true, changes: Vec::new() });
        assert_eq!(next_batch(&peer, old).map(|batch| batch.acked_interest), Some(5));
        let new = peer.begin_stream();
        peer.push(publication("a", "1"));
        assert_eq!(next_batch(&peer, old), None);
        let batch = next_batch(&peer, new).expect("the stream is open");
        assert_eq!(batch.publications, [publication("a", "1")]);
        assert_eq!(batch.acked_interest, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn long_queue_is_congested_only_while_it_advances() {
        let peer = Peer::new(7, QUEUE_BYTES_MAX);
        let generation = peer.begin_stream();
        let large = "x".repeat(QUEUE_BYTES_MAX / CONGESTED_DIVISOR / 2);
        peer.push(publication("a", &large));
        assert!(!peer.is_congested());
        (0..2).for_each(|_| peer.push(publication("a", &large)));
        assert!(peer.is_congested());
        tokio::time::advance(STALL_TIMEOUT).await;
        assert!(!peer.is_congested(), "a stalled node does not delay publishers");
        next_batch(&peer, generation);
        assert!(peer.is_congested());
        next_batch(&peer, generation);
        assert!(!peer.is_congested());
    }

    #[test]
    fn full_queue_drops_the_oldest_messages() {
        let peer = Peer::new(7, QUEUE_BYTES_MAX);
        let generation = peer.begin_stream();
        let large = "x".repeat(QUEUE_BYTES_MAX / 2);
        for channel in ["a", "b", "c"] {
            peer.push(publication(channel, &large));
        }
        let batch = next_batch(&peer, generation).expect("the stream is open");
        let channels: Vec<_> =
            batch.publications.iter().map(|queued| &queued.channel[..]).collect();
        assert_eq!(channels, [b"c"]);
        assert_eq!(next_batch(&peer, generation), Some(wire::PublishBatch::default()));
    }
}
