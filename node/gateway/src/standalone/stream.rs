//! Keeps a stream open to the leader of each shard, and settles the requests of the previous one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use futures::{FutureExt as _, StreamExt as _};
use quoris_bus::{ForwardedId, LeaderFrames};
use quoris_engine::CommandError;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_topology::ShardId;
use quoris_types::RaftId;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::replies::{on_executed, on_response};
use super::{RETRY_INTERVAL, advance, fail_unit, time_out};
use crate::forwarder::OutboundStream;
use crate::gateway::Gateway;
use crate::node_error;
use crate::outbox::{Outbox, Reassembly};
use crate::session::{ConnectionState, Kind, Session, Status, Unit, UnitKind};

/// A request is not sent again after this many leaders have failed with it in flight.
const LEADER_FAILURES_MAX: u8 = 2;

/// This gateway's session in the session table of one shard.
struct GatewaySession {
    shard: ShardId,
    id: u64,
    /// The epoch of the latest attempt to open a stream.
    epoch: u64,
    /// The epoch of the latest stream that a leader has confirmed; 0 if none.
    confirmed_epoch: u64,
    /// How far it has the [feed](crate::proxy::feed) of another shard.
    feed_position: Option<wire::Position>,
    /// The latest confirmed stream, until its leader has ended it.
    unended: Option<ConfirmedStream>,
}

struct ConfirmedStream {
    term: u64,
    frames: LeaderFrames,
}

impl ConfirmedStream {
    /// Whether its leader has crashed or hung, given the first message of the next stream. After a
    /// transfer the leader ends the stream, and after a broken connection the term is the same.
    fn has_leader_failed(mut self, next: &wire::Opened) -> bool {
        let next_frame = || tokio::task::unconstrained(self.frames.next()).now_or_never()?;
        let mut unread = std::iter::from_fn(next_frame).flat_map(|frame| frame.messages);
        (next.term != self.term || next.is_expired)
            && !unread.any(|message| matches!(message.body, Some(Body::Ended(_))))
    }
}

/// Follows the shards in the topology. Runs until dropped.
pub(crate) async fn maintain_streams(gateway: Rc<Gateway>) {
    let (view, mut tasks) = (&gateway.cluster.view, JoinSet::new());
    let (mut changes, mut running) = (view.changes(), BTreeMap::<ShardId, AbortHandle>::new());
    loop {
        let (topology, own_shard) = (view.topology(), gateway.forwarder.own_shard);
        let is_removed = |shard: &ShardId| *shard != own_shard && topology.shard(*shard).is_none();
        for (shard, task) in running.extract_if(.., |shard, _| is_removed(shard)) {
            task.abort();
            on_shard_removed(&gateway, shard);
        }
        for shard in [own_shard].into_iter().chain(topology.shards().iter().map(|it| it.id)) {
            let start = || tasks.spawn_local(maintain_stream(Rc::clone(&gateway), shard));
            running.entry(shard).or_insert_with(start);
        }
        while tasks.try_join_next().is_some() {}
        drop(topology);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn maintain_stream(gateway: Rc<Gateway>, shard: ShardId) {
    let peers = &gateway.cluster.peers;
    let (id, feed_position) = (peers.next_seed(), None);
    let mut session =
        GatewaySession { shard, id, epoch: 0, confirmed_epoch: 0, feed_position, unended: None };
    let mut backoff = peers.retry_backoff();
    loop {
        let known_leader = leader(&gateway, shard);
        let leader_change = || leader_change(&gateway, shard, known_leader);
        let Some(node) = known_leader else {
            // No change is signaled for an election before the node has started.
            let _ = timeout(RETRY_INTERVAL, leader_change()).await;
            continue;
        };
        tokio::select! {
            biased;
            () = leader_change() => {}
            Err(error) = run_stream(&gateway, &mut session, node) => {
                tracing::debug!(leader = %format_args!("{node:016x}"), %error, "forwarding stream ended");
            }
        }
        if gateway.forwarder.close_stream(shard) {
            on_stream_lost(&gateway, shard);
            backoff.reset();
        }
        tokio::select! {
            biased;
            () = leader_change() => backoff.reset(),
            () = sleep(backoff.next_delay()) => {}
        }
    }
}

fn leader(gateway: &Gateway, shard: ShardId) -> Option<RaftId> {
    let leaders = &gateway.cluster.leaders;
    let is_own = shard == gateway.forwarder.own_shard;
    // A removed node has no shard, but must still settle the requests of its clients.
    let is_settling = gateway.cluster.membership.is_removed()
        && gateway.clients.list().iter().any(|session| session.is_standalone());
    if is_own && !is_settling { leaders.leader() } else { leaders.leader_of(shard) }
        .map(|it| it.raft_id())
}

/// Completes when the shard's leader is no longer `known`.
async fn leader_change(gateway: &Gateway, shard: ShardId, known: Option<RaftId>) {
    while leader(gateway, shard) == known {
        gateway.forwarder.leader_changed.notified().await;
    }
}

/// Opens a stream and handles its messages until it fails.
async fn run_stream(
    gateway: &Rc<Gateway>,
    session: &mut GatewaySession,
    leader: RaftId,
) -> io::Result<std::convert::Infallible> {
    session.epoch = gateway.forwarder.next_epoch();
    let (shard, outbox) = (session.shard, Outbox::new(gateway.chunk_bytes_for(leader)));
    let mut reassembly = Reassembly::Idle;
    let mut frames = connect(gateway, session, leader, &outbox).await?;
    let mut first_messages = frames.next().await.unwrap_or_default().messages.into_iter();
    let Some(Body::Opened(opened)) = first_messages.next().and_then(|message| message.body) else {
        return Err(io::Error::other("refused by the leader"));
    };
    let has_leader_failed = session.unended.take().is_some_and(|it| it.has_leader_failed(&opened));
    if opened.is_expired {
        on_session_expired(gateway, session, has_leader_failed);
        (session.id, session.confirmed_epoch) = (gateway.cluster.peers.next_seed(), 0);
        return Err(io::Error::other("the session has expired"));
    }
    session.confirmed_epoch = session.epoch;
    let (epoch, is_local) = (session.epoch, leader == gateway.cluster.view.raft_id());
    gateway.forwarder.add_stream(OutboundStream { shard, epoch, is_local, outbox: outbox.clone() });
    if shard != gateway.forwarder.own_shard {
        on_feed_opened(gateway, session, opened.has_feed_gap);
    }
    on_stream_opened(gateway, session, opened.executed, has_leader_failed);
    let rest = wire::LeaderFrame { messages: first_messages.collect() };
    let frames = futures::stream::iter([rest]).chain(frames).fuse().boxed_local();
    let stream = session.unended.insert(ConfirmedStream { term: opened.term, frames });
    while let Some(frame) = stream.frames.next().await {
        for wire::LeaderMessage { client, body } in frame.messages {
            match body {
                Some(Body::Ended(_)) => {
                    session.unended = None;
                    return Err(io::Error::other("closed by the leader"));
                }
                Some(Body::Publication(message)) => {
                    session.feed_position = message.position.or(session.feed_position);
                    let kind = if message.sharded { Kind::Shard } else { Kind::Channel };
                    gateway.pubsub.deliver_from_feed(kind, (&message.channel, &message.payload));
                }
                Some(Body::FeedIndex(log_index)) => {
                    session.feed_position = Some(wire::Position { log_index, ordinal: u64::MAX });
                }
                Some(Body::Probe(probe)) => {
                    let body = Some(wire::gateway_message::Body::Probe(probe));
                    outbox.push(wire::GatewayMessage { client: 0, body }, 0);
                }
                Some(Body::Chunk(chunk)) => {
                    let clients = &gateway.clients;
                    reassembly.add(&chunk, |bytes| clients.allocate(&*clients.get(client)?, bytes));
                }
                Some(mut body) => {
                    if let Body::Response(response) = &mut body
                        && !reassembly.finish(&mut response.replies)
                    {
                        body = Body::Closed(wire::Closed {});
                    }
                    gateway.clients.get(client).inspect(|client| on_message(gateway, client, body));
                }
                None => return Err(io::Error::other("unknown message")),
            }
        }
    }
    Err(io::Error::other("the connection has failed"))
}

/// Disconnects the subscribers that may have missed a message or notification of another shard.
fn on_feed_opened(gateway: &Gateway, session: &GatewaySession, has_gap: bool) {
    let events = gateway.notifications.events();
    gateway.forwarder.request_keyspace_events(events);
    if has_gap {
        gateway.close_standalone_subscribers(|_| true);
    } else if events.is_enabled() && session.feed_position.is_some() {
        gateway.close_standalone_subscribers(crate::notifications::may_receive_notifications);
    }
}

async fn connect(
    gateway: &Rc<Gateway>,
    session: &GatewaySession,
    leader: RaftId,
    outbox: &Rc<Outbox<wire::GatewayMessage>>,
) -> io::Result<LeaderFrames> {
    let view = &gateway.cluster.view;
    let open = wire::Open {
        cluster_id: view.cluster_id(),
        from: view.raft_id(),
        to: leader,
        session: session.id,
        epoch: session.epoch,
        previous_epoch: session.confirmed_epoch,
        acl_version: gateway.acl.version(),
        outstanding: gateway
            .forwarder
            .held()
            .iter()
            .filter_map(|it| request_in_doubt(it, session.shard))
            .collect(),
        feed: (session.shard != gateway.forwarder.own_shard)
            .then_some(wire::Feed { position: session.feed_position }),
    };
    let frames = outbox.frames().map(|messages| wire::GatewayFrame { open: None, messages });
    if leader == open.from {
        return Ok(gateway.forwarding_handler().accept(open, frames.boxed_local()));
    }
    gateway.cluster.peers.open_forwarding_stream(open, frames.boxed_local()).await
}

fn request_in_doubt(session: &Session, shard: ShardId) -> Option<wire::RequestId> {
    let client = session.standalone()?.borrow();
    let id = wire::RequestId { client: session.id, number: client.number };
    (client.status == Status::InDoubt && client.shard == Some(shard)).then_some(id)
}

fn on_message(gateway: &Rc<Gateway>, session: &Rc<Session>, body: Body) {
    let Some(state) = session.standalone() else { return };
    match body {
        Body::Response(response) => on_response(gateway, session, &response),
        Body::Blocked(wire::Blocked { command }) => {
            let client = &mut *state.borrow_mut();
            let Some(unit) = client.units.front_mut() else { return };
            if !command.is_empty() {
                // A copy, so that the buffer of the whole frame can be freed.
                (unit.range, client.commands) = (0..command.len(), command.to_vec().into());
            }
            client.held_since = None;
            session.state.set(ConnectionState::Blocked { memory_bytes: 0 });
            // This sends earlier replies, and then lets the connection watch for a disconnect.
            gateway.clients.flusher.mark_dirty(session);
        }
        Body::Stopped(wire::Stopped { position, error }) => {
            let mut client = state.borrow_mut();
            let mut sent = client.units.iter_mut().filter(|unit| unit.is_sent);
            if let Some(unit) = sent.nth(position as usize) {
                fail_unit(gateway, unit, &CommandError::text(error));
            }
            // Nothing is left in doubt, and a leader that reloads closes its own clients.
            if client.units.iter().all(|unit| matches!(unit.kind, UnitKind::Reply(_))) {
                drop(client);
                advance(gateway, session);
            }
        }
        Body::Invalidation(invalidation) => gateway.tracking.relay(session, &invalidation.keys),
        Body::Closed(_) => session.transport.kill(),
        Body::Opened(_)
        | Body::Chunk(_)
        | Body::Ended(_)
        | Body::Probe(_)
        | Body::Publication(_)
        | Body::FeedIndex(_) => {}
    }
}

/// Marks the requests in flight as in doubt, and invalidates the caches of clients.
fn on_stream_lost(gateway: &Rc<Gateway>, shard: ShardId) {
    for session in gateway.clients.list() {
        let Some(state) = session.standalone() else { continue };
        gateway.tracking.relay(&session, &[]);
        let client = &mut *state.borrow_mut();
        if client.status == Status::Sent && client.shard == Some(shard) {
            client.status = Status::InDoubt;
            gateway.forwarder.hold(&session, client);
        }
    }
}

/// Settles the requests in doubt, and sends the commands that are held for the shard.
fn on_stream_opened(
    gateway: &Rc<Gateway>,
    own: &GatewaySession,
    executed: Vec<wire::Executed>,
    has_leader_failed: bool,
) {
    let (forwarder, shard) = (&gateway.forwarder, own.shard);
    forwarder.stats.streams_opened.update(|count| count + 1);
    let mut records = BTreeMap::new();
    for record in executed {
        let wire::RequestId { client, number } = record.id.unwrap_or_default();
        forwarder.release(shard, client, number);
        records.insert((client, number), record);
    }
    for session in gateway.clients.list().iter().filter(|it| it.tracking.borrow().is_some()) {
        forwarder.on_settings_changed(session);
    }
    for session in held_for(gateway, shard) {
        if let Some(wire::RequestId { client, number }) = request_in_doubt(&session, shard) {
            match records.get(&(client, number)) {
                Some(record) => on_executed(gateway, &session, record),
                None => fail_unrepeatable(gateway, &session),
            }
            fail_if_fatal(gateway, &session, own.id, has_leader_failed);
        }
        advance(gateway, &session);
    }
    // The old leader tracked the keys of recovered replies, and nothing tracked broadcast prefixes
    // in between.
    gateway.clients.list().iter().for_each(|session| gateway.tracking.relay(session, &[]));
}

/// Returns the clients whose commands wait for `shard`.
fn held_for(gateway: &Gateway, shard: ShardId) -> Vec<Rc<Session>> {
    let mut held = gateway.forwarder.held();
    held.retain(|session| session.standalone().is_some_and(|it| it.borrow().shard == Some(shard)));
    held
}

/// Routes the commands for a removed shard again. The writes in doubt can no longer be settled.
fn on_shard_removed(gateway: &Rc<Gateway>, shard: ShardId) {
    if gateway.forwarder.close_stream(shard) {
        on_stream_lost(gateway, shard);
    }
    for session in held_for(gateway, shard) {
        let Some(mut client) = session.standalone().map(RefCell::borrow_mut) else { continue };
        let is_unsettled = |unit: &Unit| {
            unit.is_sent
                && unit.kind.writes()
                && unit.split.as_ref().is_none_or(|it| !it.is_broadcast())
        };
        if client.status == Status::InDoubt && client.units.iter().any(is_unsettled) {
            time_out(gateway, &mut client);
        }
        drop(client);
        advance(gateway, &session);
    }
}

/// Fails a node command in doubt that must not run twice.
fn fail_unrepeatable(gateway: &Gateway, session: &Session) {
    if let Some(state) = session.standalone()
        && let Some(unit) = state.borrow_mut().units.front_mut()
        && matches!(unit.kind, UnitKind::Node { is_repeatable: false })
    {
        fail_unit(gateway, unit, &node_error::OUTCOME_UNKNOWN);
    }
}

/// Fails the unexecuted units of a request that was in doubt, if they could stop the next leader.
fn fail_if_fatal(gateway: &Gateway, session: &Session, session_id: u64, has_leader_failed: bool) {
    let Some(mut client) = session.standalone().map(RefCell::borrow_mut) else { return };
    // A command that has blocked has run without harm, and can outlive any number of leaders.
    let is_blocked = matches!(session.state(), ConnectionState::Blocked { .. });
    client.leader_failures += u8::from(has_leader_failed && !is_blocked);
    let id = ForwardedId { session: session_id, client: session.id, number: client.number };
    let error = if gateway.cluster.peers.fatal_requests().is_reported(id) {
        node_error::FATAL_REQUEST
    } else if client.leader_failures >= LEADER_FAILURES_MAX {
        node_error::LEADERS_FAILED
    } else {
        return;
    };
    client.leader_failures = 0;
    for unit in client.units.iter_mut().filter(|unit| unit.is_sent) {
        let is_partial =
            unit.kind.writes() && unit.split.as_ref().is_some_and(|it| it.has_started());
        fail_unit(
            gateway,
            unit,
            &if is_partial { node_error::OUTCOME_UNKNOWN } else { error.clone() },
        );
    }
}

/// Closes the clients whose writes in doubt can no longer be settled.
fn on_session_expired(gateway: &Gateway, own: &GatewaySession, has_leader_failed: bool) {
    tracing::warn!("the forwarding session has expired; closing clients with writes in flight");
    for session in held_for(gateway, own.shard) {
        let Some(mut client) = session.standalone().map(RefCell::borrow_mut) else { continue };
        let was_in_doubt = std::mem::take(&mut client.status) == Status::InDoubt;
        if was_in_doubt && client.units.iter().any(|unit| unit.kind.writes()) {
            client.units.clear();
            session.transport.kill();
        } else if was_in_doubt {
            drop(client);
            fail_if_fatal(gateway, &session, own.id, has_leader_failed);
        }
    }
}
