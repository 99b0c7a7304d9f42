//! The outbound pub/sub state for one other node: its interest (the channels and patterns that have
//! subscribers there) and the messages that it has yet to acknowledge.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quoris_proto::pubsub as wire;
use quoris_proto::pubsub::change::Kind as WireKind;
use tokio::time::Instant;

use super::gaps::{Gaps, age_ms, buckets_of_message, buckets_of_name};
use super::holds::Acks;
use super::patterns::ChannelMatcher;
use super::{Kind, fragments, pattern_matches};

/// Acknowledgments may be delayed while the queue is below this fraction of its limit.
const DELAYED_ACK_DIVISOR: usize = 64;
/// A node is stalled if it has acknowledged nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long messages are kept for a node without a stream.
const RETENTION: Duration = Duration::from_secs(30);
/// A batch is sent once it reaches this size.
const BATCH_BYTES: usize = 64 << 10;
/// Bytes charged per message or name in addition to its text.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

pub(super) struct Peer {
    /// Its progress in this node's messages.
    pub(super) acks: Rc<Acks>,
    /// The latest log entry with a message for its subscribers, and its progress in such entries.
    pub(super) log_index: u64,
    pub(super) log_acks: Rc<Acks>,
    /// It is a standby in another site, for which no client waits.
    pub(super) is_distant: bool,
    /// It confirms subscriptions before this node knows them, so no message may be filtered out.
    pub(super) takes_all: bool,
    epoch: u64,
    queue: Queue,
    /// The messages that did not match its interest.
    filtered: Gaps,
    /// Identifies `stream`.
    generation: u64,
    stream: Stream,
}

/// The unacknowledged messages, which have consecutive numbers.
#[derive(Default)]
struct Queue {
    /// Each message with the time of its publication.
    messages: VecDeque<(wire::Publication, Instant)>,
    /// The number of the message before the first.
    previous: u64,
    bytes: usize,
    bytes_max: usize,
    /// The size of one large message, which does not count against `bytes_max`.
    exempt_bytes: usize,
    /// The messages that were removed without an acknowledgment.
    dropped: Option<Gaps>,
}

#[derive(Default)]
struct Stream {
    /// The number of subscribers by name. The names are copied out of the received messages, so
    /// that those can be freed.
    names: [BTreeMap<Rc<[u8]>, usize>; 3],
    /// The approximate memory of `names`.
    name_bytes: usize,
    /// The latest complete interest update, and the latest that a batch has acknowledged.
    interest: Option<u64>,
    acked_interest: Option<u64>,
    /// An update is partly applied. Its gaps must be reported before the messages that follow them.
    is_updating: bool,
    /// The buckets of the names that were added since `acked_interest`.
    new_buckets: BTreeSet<u32>,
    /// The last message that was queued before the interest was known.
    replay_end: u64,
    /// The last message that was sent.
    sent: u64,
    /// The bytes of the next message that were sent as fragments.
    fragment_bytes: usize,
    /// When the node last acknowledged a message or had none outstanding. `None` once it has stalled.
    progress_at: Option<Instant>,
    waker: Option<Waker>,
}

impl Stream {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn apply(&mut self, change: &wire::Change) {
        let kind = match WireKind::try_from(change.kind) {
            Ok(WireKind::Channel) => Kind::Channel,
            Ok(WireKind::Pattern) => Kind::Pattern,
            Ok(WireKind::ShardChannel) => Kind::Shard,
            // A subscription kind from a newer release, which this node never publishes to.
            Err(_) => return,
        };
        let (names, name) = (&mut self.names[kind as usize], &change.name[..]);
        let bytes = name.len() + MESSAGE_OVERHEAD_BYTES;
        if !change.subscribed {
            self.name_bytes -= names.remove(name).map_or(0, |_| bytes);
        } else if names.insert(name.into(), change.subscriber_count as u32 as usize).is_none() {
            self.name_bytes += bytes;
            self.new_buckets.extend(buckets_of_name(kind, name));
        }
    }
}

impl Queue {
    fn last_number(&self) -> u64 {
        self.previous + self.messages.len() as u64
    }

    fn pop(&mut self) -> Option<(wire::Publication, Instant)> {
        let first = self.messages.pop_front()?;
        let bytes = charged_bytes(&first.0);
        (self.previous, self.bytes) = (self.previous + 1, self.bytes - bytes);
        if bytes >= self.exempt_bytes {
            self.exempt_bytes = 0;
        }
        Some(first)
    }

    fn drop_oldest(&mut self) {
        let Some((message, published_at)) = self.pop() else { return };
        let dropped = self.dropped.get_or_insert_default();
        dropped.record(buckets_of_message(&message.channel, message.is_logged));
        dropped.stamp(published_at);
    }
}

fn charged_bytes(publication: &wire::Publication) -> usize {
    publication.channel.len() + publication.payload.len() + MESSAGE_OVERHEAD_BYTES
}

impl Peer {
    /// `filtered` describes the messages that were published before the node was known.
    pub(super) fn new(epoch: u64, queue_bytes_max: usize, filtered: Gaps) -> Self {
        let queue = Queue { bytes_max: queue_bytes_max, ..Queue::default() };
        let (acks, log_acks, is_distant, takes_all, stream) = Default::default();
        Peer {
            acks,
            log_index: 0,
            log_acks,
            is_distant,
            takes_all,
            epoch,
            queue,
            filtered,
            generation: 0,
            stream,
        }
    }

    pub(super) fn knows_interest(&self) -> bool {
        self.stream.interest.is_some()
    }

    pub(super) fn interest_bytes(&self) -> usize {
        self.stream.name_bytes
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.bytes
    }

    /// The size of the queue if it advances, so that slowing down publishers would shorten it.
    pub(super) fn advancing_bytes(&self) -> usize {
        self.stream.progress_at.map_or(0, |_| self.queue.bytes)
    }

    /// The number of its subscriptions that match a channel, or `None` if it does not need the
    /// message. While its interest is unknown, it needs all.
    pub(super) fn receiver_count(&self, kind: Kind, channel: &[u8]) -> Option<usize> {
        if self.stream.interest.is_none() {
            return Some(0);
        }
        let mut total = self.stream.names[kind as usize].get(channel).copied();
        let patterns = &self.stream.names[Kind::Pattern as usize];
        if kind == Kind::Channel && !patterns.is_empty() {
            let mut matcher = ChannelMatcher::new(channel);
            for (pattern, count) in patterns {
                match matcher.matches(pattern) {
                    Some(true) => *total.get_or_insert(0) += count,
                    Some(false) => {}
                    None => total = total.or(Some(0)),
                }
            }
        }
        total
    }

    pub(super) fn subscriber_count(&self, kind: Kind, name: &[u8]) -> usize {
        self.stream.names[kind as usize].get(name).copied().unwrap_or(0)
    }

    /// Its names that have subscribers, optionally filtered by `pattern`.
    pub(super) fn names(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Rc<[u8]>> {
        let matching = self.stream.names[kind as usize].iter().filter(|(name, count)| {
            **count > 0 && pattern.is_none_or(|pattern| pattern_matches(pattern, name))
        });
        matching.map(|(name, _)| Rc::clone(name)).collect()
    }

    pub(super) fn record_filtered(&mut self, buckets: [u32; 2]) {
        self.filtered.record(buckets);
    }

    /// Queues a message and returns its number. Drops the oldest ones if the queue is full.
    pub(super) fn push(&mut self, publication: wire::Publication, now: Instant) -> u64 {
        let (queue, bytes) = (&mut self.queue, charged_bytes(&publication));
        if queue.messages.is_empty() {
            self.stream.progress_at = self.stream.interest.map(|_| now);
        }
        queue.bytes += bytes;
        queue.messages.push_back((publication, now));
        while queue.bytes > queue.bytes_max + queue.exempt_bytes.max(bytes) {
            queue.drop_oldest();
        }
        queue.exempt_bytes = queue.exempt_bytes.max(bytes);
        self.stream.wake();
        queue.last_number()
    }

    /// Applies a part of an interest update. Returns the number of the message that it acknowledges.
    pub(super) fn apply_interest(&mut self, interest: &wire::Interest, now: Instant) -> u64 {
        let Peer { queue, stream, .. } = self;
        interest.changes.iter().for_each(|change| stream.apply(change));
        let was_updating = std::mem::replace(&mut stream.is_updating, !interest.complete);
        if interest.complete && stream.interest.replace(interest.number).is_none() {
            (stream.replay_end, stream.progress_at) = (queue.last_number(), Some(now));
        }
        if was_updating || stream.interest != stream.acked_interest {
            stream.wake();
        }
        let acked = interest.acked_message.min(stream.sent);
        if acked > self.acks.acked() {
            stream.progress_at = Some(now);
        }
        if acked >= queue.previous {
            queue.dropped = None;
        }
        while queue.previous < acked && queue.pop().is_some() {}
        acked
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Forgets the interest. The next stream starts with the oldest unacknowledged message.
    pub(super) fn end_stream(&mut self) {
        std::mem::take(&mut self.stream).wake();
        self.generation += 1;
    }

    /// Periodic maintenance. Returns `true` if the node has stalled since the last call.
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        let Peer { queue, stream, .. } = self;
        self.filtered.stamp(now);
        while stream.interest.is_none()
            && queue.messages.front().is_some_and(|(_, at)| now - *at > RETENTION)
        {
            queue.drop_oldest();
        }
        if queue.messages.is_empty() {
            queue.messages.shrink_to(BATCH_BYTES / MESSAGE_OVERHEAD_BYTES);
            return false;
        }
        stream.progress_at.take_if(|at| now - *at >= STALL_TIMEOUT).is_some()
    }

    /// Polls for the next batch of messages. Yields `None` if the stream of `generation` has ended.
    pub(super) fn poll_batch(
        &mut self,
        generation: u64,
        now: Instant,
        cx: &Context<'_>,
    ) -> Poll<Option<wire::PublishBatch>> {
        if self.generation != generation {
            return Poll::Ready(None);
        }
        let Peer { queue, stream, filtered, .. } = self;
        let is_due = stream.sent < queue.last_number() || stream.acked_interest != stream.interest;
        let Some(acked_interest) = stream.interest.filter(|_| is_due && !stream.is_updating) else {
            stream.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let dropped = queue.dropped.as_ref().filter(|_| stream.sent < queue.previous);
        let new_buckets = std::mem::take(&mut stream.new_buckets).into_iter();
        if stream.sent < queue.previous {
            (stream.sent, stream.fragment_bytes) = (queue.previous, 0);
        }
        stream.acked_interest = stream.interest;
        let mut batch = wire::PublishBatch {
            acked_interest,
            epoch: self.epoch,
            previous: stream.sent,
            needs_ack: self.acks.is_awaited()
                || queue.bytes > queue.bytes_max / DELAYED_ACK_DIVISOR,
            dropped: dropped.map(|gaps| gaps.report_all(now)).unwrap_or_default(),
            filtered: new_buckets.filter_map(|bucket| filtered.report(bucket, now)).collect(),
            ..wire::PublishBatch::default()
        };
        let mut unsent = queue.messages.range((stream.sent - queue.previous) as usize..);
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some((message, published_at)) = unsent.next()
        {
            let mut message = message.clone();
            if let Some(fragment) = fragments::next(&mut message, stream.fragment_bytes) {
                stream.fragment_bytes += fragment.data.len();
                // The previous fragment has left, although nothing is acknowledged yet.
                stream.progress_at = Some(now);
                batch.fragment = Some(fragment);
                break;
            }
            bytes += charged_bytes(&message);
            (stream.sent, stream.fragment_bytes) = (stream.sent + 1, 0);
            let is_replayed = stream.sent <= stream.replay_end;
            let age_ms = if is_replayed { age_ms(*published_at, now) } else { 0 };
            batch.publications.push(wire::Publication { age_ms, ..message });
        }
        Poll::Ready(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE_BYTES_MAX: usize = 1 << 20;

    fn new_peer() -> Peer {
        Peer::new(7, QUEUE_BYTES_MAX, Gaps::default())
    }

    fn push(peer: &mut Peer, channel: &'static str, bytes: usize) {
        let (channel, payload) = (channel.into(), vec![0; bytes].into());
        peer.push(wire::Publication { channel, payload, ..Default::default() }, Instant::now());
    }

    fn update(peer: &mut Peer, complete: bool, changes: &[(WireKind, &'static str, bool)]) {
        let change = |&(kind, name, subscribed): &(WireKind, &'static str, bool)| wire::Change {
            kind: kind.into(),
            name: name.into(),
            subscribed,
            subscriber_count: 1,
        };
        let number = peer.stream.interest.unwrap_or(0) + 1;
        let changes = changes.iter().map(change).collect();
        let interest = wire::Interest { number, complete, changes, ..Default::default() };
        peer.apply_interest(&interest, Instant::now());
    }

    fn acknowledge(peer: &mut Peer, acked_message: u64) {
        let interest = wire::Interest { complete: true, acked_message, ..Default::default() };
        peer.apply_interest(&interest, Instant::now());
    }

    fn next_batch(peer: &mut Peer) -> Option<wire::PublishBatch> {
        let cx = Context::from_waker(Waker::noop());
        match peer.poll_batch(peer.generation(), Instant::now(), &cx) {
            Poll::Ready(batch) => batch,
            Poll::Pending => None,
        }
    }

    #[test]
    fn peer_needs_everything_until_its_interest_is_known() {
        let peer = &mut new_peer();
        let counts = |peer: &Peer, kind| {
            ["a", "bee", "s"].map(|channel| peer.receiver_count(kind, channel.as_bytes()))
        };
        update(peer, false, &[(WireKind::Channel, "a", true)]);
        assert_eq!(counts(peer, Kind::Channel), [Some(0); 3]);
        update(peer, true, &[(WireKind::Pattern, "b*", true), (WireKind::ShardChannel, "s", true)]);
        assert_eq!(counts(peer, Kind::Channel), [Some(1), Some(1), None]);
        assert_eq!(counts(peer, Kind::Shard), [None, None, Some(1)]);
        update(peer, true, &[(WireKind::Channel, "a", false)]);
        assert_eq!(counts(peer, Kind::Channel), [None, Some(1), None]);
        peer.end_stream();
        assert_eq!(counts(peer, Kind::Shard), [Some(0); 3]);
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn next_stream_replays_unacknowledged_messages_with_their_age() {
        let peer = &mut new_peer();
        update(peer, true, &[]);
        (0..3).for_each(|_| push(peer, "a", 1));
        assert_eq!(next_batch(peer).unwrap().publications.len(), 3);
        acknowledge(peer, 2);
        peer.end_stream();
        tokio::time::advance(Duration::from_secs(1)).await;
        // A message that this stream has not sent cannot be acknowledged.
        acknowledge(peer, u64::MAX);
        push(peer, "a", 1);
        let cx = Context::from_waker(Waker::noop());
        assert_eq!(peer.poll_batch(0, Instant::now(), &cx), Poll::Ready(None));
        let batch = next_batch(peer).unwrap();
        let ages: Vec<_> = batch.publications.iter().map(|it| it.age_ms).collect();
        assert_eq!((batch.previous, ages, batch.dropped), (2, vec![990, 0], vec![]));
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn stalled_node_does_not_delay_publishers() {
        let peer = &mut new_peer();
        update(peer, true, &[]);
        (0..2).for_each(|_| push(peer, "a", 1));
        next_batch(peer);
        assert!(!peer.tick(Instant::now()) && peer.advancing_bytes() > 0);
        assert!(peer.tick(Instant::now() + STALL_TIMEOUT) && peer.advancing_bytes() == 0);
        acknowledge(peer, 1);
        assert!(peer.advancing_bytes() > 0);
    }

    #[test]
    fn full_queue_reports_the_channels_of_the_messages_that_it_drops() {
        let peer = &mut new_peer();
        update(peer, true, &[]);
        for (channel, bytes) in [("a", QUEUE_BYTES_MAX), ("b", 1), ("c", 2 * QUEUE_BYTES_MAX)] {
            push(peer, channel, bytes);
        }
        let batch = next_batch(peer).unwrap();
        let buckets: Vec<_> = batch.dropped.iter().map(|gap| gap.bucket).collect();
        assert_eq!((batch.previous, batch.publications.len()), (1, 1));
        assert_eq!(buckets, buckets_of_message(b"a", false));
        // The last message follows in fragments.
        let rest: Vec<_> = std::iter::from_fn(|| next_batch(peer)).collect();
        assert!(rest.iter().all(|batch| batch.dropped.is_empty()));
        assert_eq!(rest.iter().map(|batch| batch.publications.len()).sum::<usize>(), 1);
    }

    #[test]
    fn filtered_message_is_reported_before_the_next_of_its_channel() {
        let peer = &mut new_peer();
        update(peer, true, &[]);
        for channel in [b"a", b"b"] {
            peer.record_filtered(buckets_of_message(channel, false));
        }
        update(peer, false, &[(WireKind::Channel, "a", true)]);
        push(peer, "a", 1);
        assert_eq!(next_batch(peer), None);
        update(peer, true, &[(WireKind::Channel, "c", true)]);
        let [bucket, _] = buckets_of_name(Kind::Channel, b"a");
        assert_eq!(next_batch(peer).unwrap().filtered, [wire::Gap { bucket, age_ms: 0 }]);
    }
}
