//! The gateway's side: a [`Forwarder`] for the streams of a node, and a [`Client`] per connection.

mod client;
mod owners;
mod split;
mod unit;

use std::collections::BTreeMap;
use std::task::{Context, Poll};
use std::time::Duration;

use quoris_config::KeyspaceEvents;
use quoris_engine::transactions::request_id;
use quoris_proto::forwarding::gateway_message::Body;
use quoris_proto::forwarding::{self as wire, leader_message};
use quoris_topology::{Epoch, ShardId, Topology};
use quoris_transactions::TransactionId;
use quoris_transactions::coordinator::{self, Coordinator};
use tokio::time::Instant;

pub use self::client::{Client, Environment, Route, Status, Target};
pub use self::owners::Owners;
pub use self::split::{Next, ShardMerge, Split};
pub use self::unit::{Effect, Failure, ForwardedTransaction, Part, UnitKind, Watch};
use crate::channel::{Link, Sender};
use crate::window::ROUND_TRIP_MIN;
use crate::{ClientId, StreamError};

/// Further commands are rejected while those that wait for a leader take this many bytes.
const HELD_BYTES_MAX: usize = 64 << 20;

/// The memory that a gateway has for responses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    /// The leader must start no large response.
    pub is_full: bool,
    /// The size of the replies that the gateway could buffer for one client.
    pub reply_bytes: usize,
}

/// Counters since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Requests sent, each with one or more commands.
    pub requests: u64,
    /// Streams that a leader has confirmed.
    pub streams_opened: u64,
    /// Requests that were answered from the session table after their stream had ended.
    pub recovered_requests: u64,
    /// Commands and transactions that got a [`Failure`].
    pub failed_commands: u64,
    /// How often the node has resumed service after it had drained and closed its clients.
    pub client_releases: u64,
    /// How often the [`Owners`] of all slots were determined.
    pub slot_scans: u64,
}

/// This gateway's session in the session table of one shard.
#[derive(Default)]
struct Session {
    /// `None` before the first stream, and after the session has expired.
    id: Option<u64>,
    /// The epoch of the latest stream that a leader has confirmed; 0 if none.
    confirmed_epoch: u64,
    /// The term of that stream, unless its leader has ended it.
    unended_term: Option<u64>,
    /// How far the gateway has the feed of another shard.
    feed_position: Option<wire::Position>,
}

struct Stream {
    shard: ShardId,
    /// Unique among all streams of this node.
    epoch: u64,
    link: Link,
    is_confirmed: bool,
    /// No response has arrived within [`ROUND_TRIP_MIN`].
    is_distant: bool,
    /// The version of the ACL users that the leader was last told.
    acl_version: u64,
    /// The log entries whose delivery was last reported, and last awaited by the leader.
    delivered_index: u64,
    awaited_index: u64,
    sender: Sender<wire::GatewayMessage>,
}

impl Stream {
    fn send(&mut self, client: ClientId, body: Body) {
        let message = wire::GatewayMessage { client, body: Some(body) };
        self.sender.send(message, /* is_push */ false);
    }

    /// Ends a client's blocking command ahead of its large message, if it has one. A later
    /// `AclVersion` overtakes that message too, and would let the command be served.
    fn unblock_early(&mut self, client: ClientId, unblock: wire::Unblock) {
        if self.sender.has_transfer(client) {
            let body = Some(Body::Unblock(unblock));
            self.sender.send_urgent(wire::GatewayMessage { client, body });
        }
    }
}

/// The caller's action after a leader's message.
pub enum Event {
    /// Pass it to [`Client::on_message`].
    Client(ClientId, leader_message::Body),
    /// Pass it to [`Client::settle`] of every client.
    Opened(Settlement),
    /// Deliver it to the subscribers.
    Publication(wire::Publication),
    /// Call [`Forwarder::on_delivered`] with the last applied entry.
    DeliveryAwaited,
    /// Pass it to [`Coordinator::on_reply`].
    StepReply(TransactionId, wire::StepReply),
}

/// The outcomes of earlier requests, as a new stream reports them.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Settlement {
    shard: ShardId,
    /// The executed prefixes, by client and request number.
    records: BTreeMap<(ClientId, u64), wire::Executed>,
    /// The previous leader has crashed or hung. After a transfer the leader ends the stream, and
    /// after a broken connection the term is the same.
    has_leader_failed: bool,
    pub session: u64,
    /// The shard has discarded the session, and the stream ends.
    pub is_expired: bool,
    /// Pub/sub messages in the shard's log may have been missed.
    pub has_feed_gap: bool,
    /// There was an earlier feed, so keyspace notifications may have been missed.
    pub resumes_feed: bool,
}

impl Settlement {
    /// Whether the log has commands of the client's request in doubt.
    pub fn has_executed(&self, client: ClientId) -> bool {
        self.records.range((client, 0)..=(client, u64::MAX)).next().is_some()
    }
}

/// A gateway's end of its streams to the leaders.
pub struct Forwarder {
    own_shard: ShardId,
    sessions: BTreeMap<ShardId, Session>,
    /// At most one per shard.
    streams: Vec<Stream>,
    last_epoch: u64,
    /// The version of the ACL users that this node enforces.
    acl_version: u64,
    /// Counts the changes of the topology.
    generation: u64,
    /// Built when a command needs them, with the epoch of their topology.
    owners: Option<(Epoch, Owners)>,
    /// The clients that wait for a leader, and the size of their commands.
    held: BTreeMap<ClientId, usize>,
    held_bytes: usize,
    /// A write to the own shard has timed out in doubt, and can commit until the next stream opens.
    has_unfenced_write: bool,
    /// When the last stream ended.
    disconnected_at: Option<Instant>,
    /// The number of drains in progress.
    drains: u8,
    coordinator: Coordinator,
    stats: Stats,
}

impl Forwarder {
    /// `seed` is random.
    pub fn new(own_shard: ShardId, seed: u64) -> Self {
        Forwarder {
            own_shard,
            sessions: BTreeMap::new(),
            streams: Vec::new(),
            last_epoch: 0,
            acl_version: 0,
            generation: 0,
            owners: None,
            held: BTreeMap::new(),
            held_bytes: 0,
            has_unfenced_write: false,
            disconnected_at: None,
            drains: 0,
            coordinator: Coordinator::new(seed),
            stats: Stats::default(),
        }
    }

    /// Starts a stream to a shard that has none. The caller adds the addresses and the
    /// [requests in doubt](Client::request_in_doubt) to the result. `seed` is random.
    pub fn open(&mut self, shard: ShardId, link: Link, seed: u64) -> wire::Open {
        assert!(self.streams.iter().all(|it| it.shard != shard), "a shard has one stream");
        self.last_epoch += 1;
        let (epoch, acl_version, sender) = (self.last_epoch, self.acl_version, Sender::new(link));
        self.streams.push(Stream {
            shard,
            epoch,
            link,
            is_confirmed: false,
            is_distant: link != Link::Local,
            acl_version,
            delivered_index: 0,
            awaited_index: 0,
            sender,
        });
        let session = self.sessions.entry(shard).or_default();
        wire::Open {
            session: *session.id.get_or_insert(seed),
            epoch,
            previous_epoch: session.confirmed_epoch,
            outstanding: self
                .coordinator
                .in_doubt(shard)
                .map(request_id)
                .map(|it| wire::RequestId { client: it.client, number: it.number })
                .collect(),
            acl_version,
            feed: (shard != self.own_shard)
                .then_some(wire::Feed { position: session.feed_position }),
            ..wire::Open::default()
        }
    }

    /// Ends the stream to `shard`. If it was confirmed, returns true, and the caller must call
    /// [`Client::on_stream_lost`] for every client.
    pub fn close(&mut self, shard: ShardId, now: Instant) -> bool {
        let removed = self.streams.extract_if(.., |it| it.shard == shard).next();
        let Some(mut stream) = removed else { return false };
        stream.sender.close();
        if stream.is_confirmed {
            self.disconnected_at = Some(now);
            self.coordinator.on_stream_lost(shard, now);
        }
        stream.is_confirmed
    }

    /// Returns the next frame of the stream with this epoch, or `None` once that is closed.
    pub fn poll_frame(&mut self, epoch: u64, cx: &Context<'_>) -> Poll<Option<wire::GatewayFrame>> {
        let Some(sender) = self.sender(epoch) else { return Poll::Ready(None) };
        let frame = |(messages, flow)| wire::GatewayFrame { open: None, messages, flow };
        sender.poll_frame(cx).map(|it| it.map(frame))
    }

    /// Handles the flow control fields of a leader's frame, and reports this node's `room`.
    pub fn on_flow(&mut self, epoch: u64, flow: Option<wire::Flow>, room: Room, now: Instant) {
        if let Some(sender) = self.sender(epoch) {
            flow.inspect(|flow| sender.on_flow(*flow, now));
            sender.set_full(room.is_full);
            sender.set_room(room.reply_bytes);
        }
    }

    /// Handles a complete message on the stream to `shard`.
    ///
    /// # Errors
    /// The caller must [close](Forwarder::close) the stream.
    #[inline]
    pub fn on_message(
        &mut self,
        shard: ShardId,
        message: wire::LeaderMessage,
    ) -> Result<Option<Event>, StreamError> {
        use leader_message::Body::{
            AwaitedIndex, Ended, FeedIndex, KeyChanged, Opened, Probe, Publication, StepReply,
        };
        let has_feed = shard != self.own_shard;
        match (message.body.ok_or(StreamError::InvalidMessage)?, self.stream(shard)) {
            (Opened(opened), None) => {
                return Ok(Some(Event::Opened(self.on_opened(shard, opened))));
            }
            (_, None) => return Err(StreamError::Refused),
            (Ended(_), _) => {
                self.on_ended(shard);
                return Err(StreamError::Ended);
            }
            (Probe(probe), Some(stream)) => stream.send(0, Body::Probe(probe)),
            (AwaitedIndex(index), Some(stream)) if has_feed => {
                stream.send(0, Body::DeliveredIndex(index));
            }
            (AwaitedIndex(index), Some(stream)) => {
                stream.awaited_index = index;
                return Ok(Some(Event::DeliveryAwaited));
            }
            (FeedIndex(log_index), _) => {
                self.session(shard).feed_position =
                    Some(wire::Position { log_index, ordinal: u64::MAX });
            }
            (Publication(message), _) => {
                message.position.inspect(|it| self.session(shard).feed_position = Some(*it));
                return Ok(Some(Event::Publication(message)));
            }
            (StepReply(reply), _) => return Ok(Some(Event::StepReply(message.client, reply))),
            (KeyChanged(key), _) => self.coordinator.on_key_changed(Some(key)),
            (body, _) => return Ok(Some(Event::Client(message.client, body))),
        }
        Ok(None)
    }

    /// Records a response from `shard`. `elapsed` returns an upper bound on its round-trip time.
    #[inline]
    pub fn on_response(&mut self, shard: ShardId, elapsed: impl FnOnce() -> Duration) {
        if let Some(stream) = self.stream(shard).filter(|it| it.is_distant) {
            stream.is_distant = elapsed() >= ROUND_TRIP_MIN;
        }
    }

    /// Records that the subscribers have the messages of this node's log up to entry `index`.
    pub fn on_delivered(&mut self, index: u64) {
        if let Some(stream) = self.stream(self.own_shard)
            && stream.delivered_index < stream.awaited_index.min(index)
        {
            stream.delivered_index = index;
            stream.send(0, Body::DeliveredIndex(index));
        }
    }

    /// Records that a leader has ended the latest confirmed stream, which may be closed already.
    pub fn on_ended(&mut self, shard: ShardId) {
        self.session(shard).unended_term = None;
    }

    fn on_opened(&mut self, shard: ShardId, opened: wire::Opened) -> Settlement {
        let wire::Opened { is_expired, executed, has_feed_gap, term } = opened;
        let session = self.sessions.entry(shard).or_default();
        let mut settlement = Settlement {
            shard,
            records: BTreeMap::new(),
            has_leader_failed: session
                .unended_term
                .take()
                .is_some_and(|it| it != term || is_expired),
            session: session.id.unwrap_or_default(),
            is_expired,
            has_feed_gap,
            resumes_feed: session.feed_position.is_some(),
        };
        if is_expired {
            (session.id, session.confirmed_epoch) = (None, 0);
            self.coordinator.on_session_lost(shard);
            return settlement;
        }
        let stream = self.streams.iter_mut().find(|it| it.shard == shard).expect("it was opened");
        assert!(stream.epoch > session.confirmed_epoch, "the epochs of a session increase");
        (session.confirmed_epoch, session.unended_term) = (stream.epoch, Some(term));
        stream.is_confirmed = true;
        for record in executed {
            let wire::RequestId { client, number } = record.id.unwrap_or_default();
            if !self.coordinator.is_running(client) {
                stream.send(client, Body::Release(number));
            }
            settlement.records.insert((client, number), record);
        }
        self.has_unfenced_write &= shard != self.own_shard;
        self.stats.streams_opened += 1;
        self.coordinator.on_stream_opened(shard);
        self.report_acl_version();
        settlement
    }

    /// Records a change of the topology. The caller must already have
    /// [unblocked](Client::unblock) the clients whose commands the users of `acl_version` deny.
    pub fn on_topology_changed(&mut self, acl_version: u64) {
        self.generation += 1;
        self.owners = None;
        self.coordinator.on_key_changed(None);
        self.acl_version = acl_version;
        self.report_acl_version();
    }

    fn report_acl_version(&mut self) {
        let version = self.acl_version;
        for stream in self.confirmed_streams().filter(|it| it.acl_version != version) {
            stream.acl_version = version;
            stream.send(0, Body::AclVersion(version));
        }
    }

    /// Asks the leaders of the other shards for these keyspace notifications.
    pub fn request_keyspace_events(&mut self, events: KeyspaceEvents) {
        let own_shard = self.own_shard;
        for stream in self.confirmed_streams().filter(|it| it.shard != own_shard) {
            stream.send(0, Body::KeyspaceEvents(events.to_string()));
        }
    }

    /// The caller must [poll](Coordinator::poll) it.
    pub fn coordinator(&mut self) -> &mut Coordinator {
        &mut self.coordinator
    }

    /// See [`Coordinator::on_job_step`].
    pub fn on_job_step(
        &mut self,
        id: TransactionId,
        step: coordinator::JobStep,
        topology: &Topology,
        now: Instant,
    ) -> tokio::sync::oneshot::Receiver<quoris_engine::transactions::ShardResponse> {
        let connected: Vec<_> = self.confirmed_streams().map(|it| it.shard).collect();
        self.coordinator.on_job_step(
            id,
            step,
            coordinator::Routes { topology, connected: &connected },
            now,
        )
    }

    /// See [`Coordinator::on_computed`].
    pub fn on_computed(
        &mut self,
        id: TransactionId,
        result: Result<coordinator::CopyResult, coordinator::CopyError>,
        topology: &Topology,
        now: Instant,
    ) {
        let connected: Vec<_> = self.confirmed_streams().map(|it| it.shard).collect();
        let routes = coordinator::Routes { topology, connected: &connected };
        self.coordinator.on_computed(id, result, routes, now);
    }

    pub fn transaction_stats(&self) -> coordinator::Stats {
        self.coordinator.stats()
    }

    /// Sends a step of the coordinator, unless the shard has no stream.
    pub fn send_step(&mut self, shard: ShardId, id: TransactionId, step: wire::Step) {
        if let Some(stream) = self.stream(shard) {
            stream.send(id, Body::Step(step));
        }
    }

    /// Starts a drain, during which the caller dispatches no further commands.
    pub fn drain(&mut self) {
        self.drains += 1;
    }

    /// Undoes one call of [`Forwarder::drain`].
    pub fn end_drain(&mut self) {
        self.drains -= 1;
        self.stats.client_releases += 1;
    }

    #[inline]
    pub fn is_draining(&self) -> bool {
        self.drains > 0
    }

    /// Whether a gateway that holds the leader lease may serve reads without forwarding them.
    #[inline]
    pub fn allows_local_reads(&self) -> bool {
        !self.is_draining() && !self.has_unfenced_write
    }

    /// Whether this node has sent requests to itself that it has yet to receive.
    #[inline]
    pub fn has_local_backlog(&self) -> bool {
        self.streams.iter().any(|it| it.link == Link::Local && it.sender.bytes() > 0)
    }

    pub fn is_connected(&self, shard: ShardId) -> bool {
        self.streams.iter().any(|it| it.is_confirmed && it.shard == shard)
    }

    /// The number of shards whose leader has confirmed a stream.
    pub fn stream_count(&self) -> usize {
        self.streams.iter().filter(|it| it.is_confirmed).count()
    }

    /// The time since it last had any stream; `None` if it has never had one.
    pub fn disconnected_for(&self, now: Instant) -> Option<Duration> {
        let connected_at = (self.stream_count() > 0).then_some(now).or(self.disconnected_at);
        connected_at.map(|at| now - at)
    }

    /// The clients whose commands wait for a leader. The caller must [retry](Client::retry) them
    /// periodically.
    pub fn held(&self) -> impl ExactSizeIterator<Item = ClientId> {
        self.held.keys().copied()
    }

    #[inline]
    pub fn own_shard(&self) -> ShardId {
        self.own_shard
    }

    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Returns the index of the current `topology`, which is kept until that changes.
    pub fn owners(&mut self, topology: &Topology) -> &Owners {
        self.owners.take_if(|(epoch, _)| *epoch != topology.epoch());
        let (_, owners) = self.owners.get_or_insert_with(|| {
            self.stats.slot_scans += 1;
            (topology.epoch(), Owners::of(topology))
        });
        owners
    }

    fn is_distant(&self, shard: ShardId) -> bool {
        self.streams.iter().any(|it| it.is_distant && it.shard == shard)
    }

    fn set_held(&mut self, client: ClientId, bytes: Option<usize>) {
        let previous = match bytes {
            Some(bytes) => self.held.insert(client, bytes),
            None => self.held.remove(&client),
        };
        self.held_bytes = self.held_bytes + bytes.unwrap_or(0) - previous.unwrap_or(0);
        debug_assert!(!self.held.is_empty() || self.held_bytes == 0);
    }

    fn session(&mut self, shard: ShardId) -> &mut Session {
        self.sessions.entry(shard).or_default()
    }

    fn sender(&mut self, epoch: u64) -> Option<&mut Sender<wire::GatewayMessage>> {
        self.streams.iter_mut().find(|it| it.epoch == epoch).map(|it| &mut it.sender)
    }

    fn confirmed_streams(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.streams.iter_mut().filter(|it| it.is_confirmed)
    }

    #[inline]
    fn stream(&mut self, shard: ShardId) -> Option<&mut Stream> {
        self.confirmed_streams().find(|it| it.shard == shard)
    }
}

#[cfg(test)]
impl Forwarder {
    /// Holds once all `clients` have been polled.
    pub(crate) fn check_invariants<'a>(&self, clients: impl Iterator<Item = &'a Client>) {
        self.streams.iter().for_each(|stream| stream.sender.check_invariants());
        assert_eq!(self.held_bytes, self.held.values().sum::<usize>());
        let held = clients.inspect(|it| it.check_invariants(self)).filter(|it| it.is_held());
        assert_eq!(held.count(), self.held.len());
    }
}
