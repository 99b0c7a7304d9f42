//! Sends the commands of standalone clients to the leaders of the shards, and holds them while
//! there is none.
//!
//! [`crate::standalone`] describes the protocol, maintains the streams and delivers the replies.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quoris_config::KeyspaceEvents;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::gateway_message::Body;
use quoris_proto::forwarding::tracking::Mode as WireMode;
use quoris_proto::forwarding::unblock::Reason;
use quoris_resp::Protocol;
use quoris_shard_api::UnblockReason;
use quoris_topology::ShardId;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::cross_slot::CrossSlotStats;
use crate::outbox::Outbox;
use crate::session::{ConnectionState, Mode, RemoteProxy, Session, Standalone, Status, UnitKind};

/// Further commands are rejected while those that wait for a leader take this many bytes.
const HELD_BYTES_MAX: usize = 64 << 20;

/// A stream that the leader has confirmed.
pub(crate) struct OutboundStream {
    pub(crate) shard: ShardId,
    /// Unique among all streams of this node.
    pub(crate) epoch: u64,
    /// This node is the leader, so the stream is in memory.
    pub(crate) is_local: bool,
    pub(crate) outbox: Rc<Outbox<wire::GatewayMessage>>,
}

impl OutboundStream {
    pub(crate) fn send(&self, client: u64, body: Body, payload_bytes: usize) {
        self.outbox.push(wire::GatewayMessage { client, body: Some(body) }, payload_bytes);
    }
}

/// The commands that a client sends next.
pub(crate) struct Request {
    pub(crate) shard: ShardId,
    pub(crate) commands: Bytes,
    pub(crate) ownership: Option<wire::Ownership>,
    /// The shard was chosen among several.
    pub(crate) is_routed: bool,
}

/// Counters of [`Forwarder`] since the node started.
#[derive(Debug, Default)]
pub struct ForwardingStats {
    /// Requests sent, each with one or more commands.
    pub requests: Cell<u64>,
    /// Streams that a leader has confirmed.
    pub streams_opened: Cell<u64>,
    /// Requests that were answered from the session table after their stream had ended.
    pub recovered_requests: Cell<u64>,
    /// Commands and transactions that got an error because no leader served them in time, or
    /// because their reply was lost.
    pub failed_commands: Cell<u64>,
    /// How often the node has closed its standalone clients because it was unfit as a gateway.
    pub client_releases: Cell<u64>,
}

/// This node's end of its streams to the leaders.
pub struct Forwarder {
    pub(crate) own_shard: ShardId,
    /// At most one per shard. That of the own shard comes first.
    streams: RefCell<Vec<OutboundStream>>,
    last_epoch: Cell<u64>,
    /// The clients whose commands wait for a leader, and the size of those commands.
    held: RefCell<BTreeMap<u64, (Rc<Session>, usize)>>,
    held_bytes: Cell<usize>,
    /// When the last stream ended.
    disconnected_at: Cell<Option<Instant>>,
    /// The number of drains in progress, during which no further commands are dispatched.
    drains: Cell<u8>,
    /// Signals that a client has been added to `held`.
    pub(crate) client_held: Notify,
    /// Signals that a shard may have another leader.
    pub(crate) leader_changed: Notify,
    /// Signals that held commands may have another shard.
    pub(crate) topology_changed: Notify,
    /// The unreserved bytes for the replies to [split](crate::split) commands.
    pub(crate) partial_replies: Arc<Semaphore>,
    pub stats: ForwardingStats,
    pub cross_slot: CrossSlotStats,
}

impl Forwarder {
    pub(crate) fn new(own_shard: ShardId, partial_reply_bytes: usize) -> Self {
        Forwarder {
            own_shard,
            streams: RefCell::default(),
            last_epoch: Cell::default(),
            held: RefCell::default(),
            held_bytes: Cell::default(),
            disconnected_at: Cell::default(),
            drains: Cell::default(),
            client_held: Notify::new(),
            leader_changed: Notify::new(),
            topology_changed: Notify::new(),
            partial_replies: Arc::new(Semaphore::new(partial_reply_bytes)),
            stats: ForwardingStats::default(),
            cross_slot: CrossSlotStats::default(),
        }
    }

    /// The number of shards to whose leader it has a stream.
    pub fn stream_count(&self) -> usize {
        self.streams.borrow().len()
    }

    #[inline]
    fn stream(&self, shard: ShardId) -> Option<Ref<'_, OutboundStream>> {
        Ref::filter_map(self.streams.borrow(), |it| it.iter().find(|it| it.shard == shard)).ok()
    }

    /// The time since it last had any stream; `None` if it has never had one.
    pub(crate) fn disconnected_for(&self) -> Option<Duration> {
        if self.stream_count() > 0 {
            return Some(Duration::ZERO);
        }
        self.disconnected_at.get().map(|at| at.elapsed())
    }

    /// The number of clients whose commands wait for a leader.
    pub fn held_count(&self) -> usize {
        self.held.borrow().len()
    }

    /// Stops dispatching the commands of standalone clients. Those in flight are still answered.
    pub(crate) fn drain(&self) {
        self.drains.update(|count| count + 1);
    }

    /// Undoes one call of [`Forwarder::drain`].
    pub(crate) fn end_drain(&self) {
        self.drains.update(|count| count - 1);
    }

    #[inline]
    pub fn is_draining(&self) -> bool {
        self.drains.get() > 0
    }

    /// The epoch of the current stream to `shard`.
    #[inline]
    pub(crate) fn epoch(&self, shard: ShardId) -> Option<u64> {
        self.stream(shard).map(|stream| stream.epoch)
    }

    pub(crate) fn next_epoch(&self) -> u64 {
        self.last_epoch.update(|epoch| epoch + 1);
        self.last_epoch.get()
    }

    /// Adds the stream to a shard that has none.
    pub(crate) fn add_stream(&self, stream: OutboundStream) {
        let streams = &mut *self.streams.borrow_mut();
        streams.insert(if stream.shard == self.own_shard { 0 } else { streams.len() }, stream);
    }

    /// Closes the stream to `shard`. Returns whether there was one.
    pub(crate) fn close_stream(&self, shard: ShardId) -> bool {
        let removed = self.streams.borrow_mut().extract_if(.., |it| it.shard == shard).next();
        let Some(stream) = removed else { return false };
        stream.outbox.close();
        self.disconnected_at.set(Some(Instant::now()));
        true
    }

    /// Asks the leaders of the other shards for these keyspace notifications.
    pub fn request_keyspace_events(&self, events: KeyspaceEvents) {
        for stream in self.streams.borrow().iter().filter(|it| it.shard != self.own_shard) {
            stream.send(0, Body::KeyspaceEvents(events.to_string()), 0);
        }
    }

    /// Whether this node has sent requests to itself that it has yet to receive.
    #[inline]
    pub(crate) fn has_local_backlog(&self) -> bool {
        self.streams.borrow().first().is_some_and(|it| it.is_local && it.outbox.bytes() > 0)
    }

    /// Whether more commands may wait for a leader.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.held_bytes.get() < HELD_BYTES_MAX
    }

    /// Keeps a client's units until there is a stream, or until they are tried again.
    pub(crate) fn hold(&self, session: &Rc<Session>, client: &mut Standalone) {
        client.held_since.get_or_insert_with(Instant::now);
        self.unhold(session.id);
        self.held.borrow_mut().insert(session.id, (Rc::clone(session), client.commands.len()));
        self.held_bytes.update(|bytes| bytes + client.commands.len());
        self.client_held.notify_one();
        if !matches!(session.state(), ConnectionState::Blocked { .. }) {
            session.state.set(ConnectionState::Forwarding);
            session.transport.wake_if_stalled();
        }
    }

    #[inline]
    pub(crate) fn unhold(&self, client: u64) {
        if let Some((_, bytes)) = self.held.borrow_mut().remove(&client) {
            self.held_bytes.update(|total| total - bytes);
        }
    }

    /// Returns the held clients in the order in which their commands arrived.
    pub(crate) fn held(&self) -> Vec<Rc<Session>> {
        let mut held: Vec<_> = self.held.borrow().values().map(|it| Rc::clone(&it.0)).collect();
        held.sort_by_key(|session| session.standalone().map(|client| client.borrow().started_at));
        held
    }

    /// Sends a request for the units that are marked as sent, or holds them if there is no stream.
    pub(crate) fn send(&self, session: &Rc<Session>, client: &mut Standalone, request: Request) {
        let Request { shard, commands, ownership, is_routed } = request;
        client.shard = Some(shard);
        let Some(stream) = self.stream(shard) else { return self.hold(session, client) };
        self.unhold(session.id);
        send_settings(&stream, session, client);
        let may_block = matches!(client.units[0].kind, UnitKind::Blocking { .. });
        let wrap =
            |chunk| wire::GatewayMessage { client: session.id, body: Some(Body::Chunk(chunk)) };
        let commands = stream.outbox.push_chunks(commands, wrap);
        let bytes = commands.len();
        client.number += 1;
        client.status = Status::Sent;
        let elapsed = client.started_at.filter(|_| may_block).map(|it| Instant::now() - it);
        let request = wire::Request {
            number: client.number,
            commands,
            db: session.options.db.get().into(),
            resp3: session.options.protocol.get() == Protocol::Resp3,
            may_block,
            elapsed_ms: elapsed.map_or(0, |elapsed| elapsed.as_millis() as u64),
            keeps_watches: client.keeps_watches,
            has_caching_override: client.has_caching_override,
            ownership,
            is_routed,
        };
        stream.send(session.id, Body::Request(request), bytes);
        self.stats.requests.update(|count| count + 1);
        if !matches!(session.state(), ConnectionState::Blocked { .. }) {
            let state =
                if may_block { ConnectionState::FirstAttempt } else { ConnectionState::Batch };
            session.state.set(state);
        }
    }

    /// Tells the leader that the replies to a request need no longer be stored.
    pub(crate) fn release(&self, shard: ShardId, client: u64, number: u64) {
        if let Some(stream) = self.stream(shard) {
            stream.send(client, Body::Release(number), 0);
        }
    }

    /// Has the client's settings sent again. If it tracks keys or has just stopped to, the leaders
    /// need them before its next request.
    pub(crate) fn on_settings_changed(&self, session: &Session) {
        let Some(client) = session.standalone() else { return };
        let client = &mut *client.borrow_mut();
        client.proxies.iter_mut().for_each(|proxy| proxy.user = None);
        for stream in self.streams.borrow().iter() {
            let has_proxy = client.proxies.iter().any(|proxy| proxy.epoch == stream.epoch);
            if has_proxy || session.tracking.borrow().is_some() {
                send_settings(stream, session, client);
            }
        }
    }

    /// Ends a client's blocking command unless it has been served. Returns false if it has none.
    pub(crate) fn unblock(&self, session: &Session, reason: UnblockReason) -> bool {
        let Some(mut client) = session.standalone().map(RefCell::borrow_mut) else { return false };
        if client.blocking_command().is_none() {
            return false;
        }
        if client.unblock.is_none()
            && client.status == Status::Sent
            && let Some(stream) = client.shard.and_then(|shard| self.stream(shard))
        {
            let reason = Some(match &reason {
                UnblockReason::Timeout => Reason::Timeout(true),
                UnblockReason::Error(error) => Reason::Error(error.as_str().to_owned()),
                _ => Reason::Disconnected(true),
            });
            stream.send(session.id, Body::Unblock(wire::Unblock { reason }), 0);
        }
        client.unblock.get_or_insert(reason);
        true
    }

    /// Drops the commands of a client that has disconnected, and has its proxies removed.
    pub(crate) fn on_disconnect(&self, session: &Session) {
        let Some(client) = session.standalone().map(RefCell::take) else { return };
        self.unhold(session.id);
        for stream in client.proxies.iter().filter_map(|proxy| self.stream(proxy.shard)) {
            stream.send(session.id, Body::Closed(wire::Closed {}), 0);
        }
    }
}

/// Sends the client's settings unless its proxy has them.
#[inline]
fn send_settings(stream: &OutboundStream, session: &Session, client: &mut Standalone) {
    let user = session.auth.user().expect("the connection has been set up");
    let proxy = client.proxies.iter().find(|proxy| proxy.epoch == stream.epoch);
    if proxy.and_then(|proxy| proxy.user.as_ref()).is_some_and(|known| Rc::ptr_eq(known, &user)) {
        return;
    }
    let tracking = session.tracking.borrow().as_ref().map(|tracking| wire::Tracking {
        mode: i32::from(match tracking.mode {
            Mode::All => WireMode::All,
            Mode::OptIn => WireMode::OptIn,
            Mode::OptOut => WireMode::OptOut,
            Mode::Broadcast => WireMode::Broadcast,
        }),
        noloop: tracking.noloop,
        prefixes: tracking.prefixes.iter().cloned().map(Bytes::from).collect(),
    });
    let prefix_bytes: usize = tracking.iter().flat_map(|it| &it.prefixes).map(Bytes::len).sum();
    let settings = wire::Settings {
        address: session.endpoint.peer.to_string(),
        name: session.labels.name.borrow().clone().into(),
        user: user.name.clone().into(),
        script_rules: user.script_rules().into(),
        no_touch: session.options.no_touch.get(),
        no_evict: session.options.no_evict.get(),
        tracking,
    };
    let bytes = settings.name.len() + settings.script_rules.len() + prefix_bytes;
    stream.send(session.id, Body::Settings(settings), bytes);
    client.proxies.retain(|proxy| proxy.shard != stream.shard);
    client.proxies.push(RemoteProxy { shard: stream.shard, epoch: stream.epoch, user: Some(user) });
}
