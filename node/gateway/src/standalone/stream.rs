//! Keeps a stream open to the leader of the shard, and settles the requests of the previous one.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use futures::StreamExt as _;
use quoris_bus::LeaderFrames;
use quoris_engine::CommandError;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_types::RaftId;
use tokio::time::{sleep, timeout};

use super::replies::{on_executed, on_response};
use super::{RETRY_INTERVAL, advance, fail_unit};
use crate::forwarder::OutboundStream;
use crate::gateway::Gateway;
use crate::node_error;
use crate::outbox::Outbox;
use crate::session::{ConnectionState, Session, Status, UnitKind};

/// This gateway's session in the shard's session table.
struct GatewaySession {
    id: u64,
    /// The epoch of the latest attempt to open a stream.
    epoch: u64,
    /// The epoch of the latest stream that a leader has confirmed; 0 if none.
    confirmed_epoch: u64,
}

/// Runs until dropped.
pub(crate) async fn maintain_stream(gateway: Rc<Gateway>) {
    let peers = &gateway.cluster.peers;
    let mut session = GatewaySession { id: peers.next_seed(), epoch: 0, confirmed_epoch: 0 };
    let mut backoff = peers.retry_backoff();
    loop {
        let known_leader = leader(&gateway);
        let Some(node) = known_leader else {
            // No change is signaled for an election before the node has started.
            let _ = timeout(RETRY_INTERVAL, leader_change(&gateway, known_leader)).await;
            continue;
        };
        tokio::select! {
            biased;
            () = leader_change(&gateway, known_leader) => {}
            Err(error) = run_stream(&gateway, &mut session, node) => {
                tracing::debug!(leader = %format_args!("{node:016x}"), %error, "forwarding stream ended");
            }
        }
        if let Some(stream) = gateway.forwarder.replace_stream(None) {
            stream.outbox.close();
            on_stream_lost(&gateway);
            backoff.reset();
        }
        tokio::select! {
            biased;
            () = leader_change(&gateway, known_leader) => backoff.reset(),
            () = sleep(backoff.next_delay()) => {}
        }
    }
}

fn leader(gateway: &Gateway) -> Option<RaftId> {
    gateway.cluster.leaders.leader().map(|leader| leader.raft_id())
}

/// Completes when the shard's leader is no longer `known`.
async fn leader_change(gateway: &Gateway, known: Option<RaftId>) {
    while leader(gateway) == known {
        gateway.forwarder.leader_changed.notified().await;
    }
}

/// Opens a stream and handles its messages until it fails.
async fn run_stream(
    gateway: &Rc<Gateway>,
    session: &mut GatewaySession,
    leader: RaftId,
) -> io::Result<std::convert::Infallible> {
    session.epoch += 1;
    let outbox = Outbox::new();
    let mut frames = connect(gateway, session, leader, &outbox).await?;
    while let Some(frame) = frames.next().await {
        for wire::LeaderMessage { client, body } in frame.messages {
            match body {
                Some(Body::Opened(opened)) if opened.is_expired => {
                    on_session_expired(gateway);
                    (session.id, session.confirmed_epoch) = (gateway.cluster.peers.next_seed(), 0);
                    return Err(io::Error::other("the session has expired"));
                }
                Some(Body::Opened(opened)) => {
                    session.confirmed_epoch = session.epoch;
                    let is_local = leader == gateway.cluster.view.raft_id();
                    let stream =
                        OutboundStream { epoch: session.epoch, is_local, outbox: outbox.clone() };
                    gateway.forwarder.replace_stream(Some(stream));
                    on_stream_opened(gateway, opened.executed);
                }
                Some(body) => {
                    gateway.clients.get(client).inspect(|client| on_message(gateway, client, body));
                }
                None => return Err(io::Error::other("unknown message")),
            }
        }
    }
    Err(io::Error::other("closed by the leader"))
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
            .filter_map(|it| request_in_doubt(it))
            .collect(),
    };
    let frames = outbox.frames().map(|messages| wire::GatewayFrame { open: None, messages });
    if leader == open.from {
        return Ok(gateway.forwarding_handler().accept(open, frames.boxed_local()));
    }
    gateway.cluster.peers.open_forwarding_stream(open, frames.boxed_local()).await
}

fn request_in_doubt(session: &Session) -> Option<wire::RequestId> {
    let client = session.standalone()?.borrow();
    let id = wire::RequestId { client: session.id, number: client.number };
    (client.status == Status::InDoubt).then_some(id)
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
            let client = &mut *state.borrow_mut();
            let mut sent = client.units.iter_mut().filter(|unit| !unit.range.is_empty());
            if let Some(unit) = sent.nth(position as usize) {
                fail_unit(gateway, unit, &CommandError::text(error));
            }
        }
        Body::Invalidation(invalidation) => gateway.tracking.relay(session, &invalidation.keys),
        Body::Closed(_) => session.transport.kill(),
        Body::Opened(_) => {}
    }
}

/// Marks the requests in flight as in doubt, and invalidates the caches of clients.
fn on_stream_lost(gateway: &Rc<Gateway>) {
    for session in gateway.clients.list() {
        let Some(state) = session.standalone() else { continue };
        gateway.tracking.relay(&session, &[]);
        let client = &mut *state.borrow_mut();
        if client.status == Status::Sent {
            client.status = Status::InDoubt;
            gateway.forwarder.hold(&session, client);
        }
    }
}

/// Settles the requests in doubt, and sends all commands that are held.
fn on_stream_opened(gateway: &Rc<Gateway>, executed: Vec<wire::Executed>) {
    let forwarder = &gateway.forwarder;
    forwarder.stats.streams_opened.update(|count| count + 1);
    let mut records = BTreeMap::new();
    for record in executed {
        let wire::RequestId { client, number } = record.id.unwrap_or_default();
        forwarder.release(client, number);
        records.insert((client, number), record);
    }
    for session in gateway.clients.list().iter().filter(|it| it.tracking.borrow().is_some()) {
        forwarder.on_settings_changed(session);
    }
    for session in forwarder.held() {
        if let Some(wire::RequestId { client, number }) = request_in_doubt(&session) {
            match records.get(&(client, number)) {
                Some(record) => on_executed(gateway, &session, record),
                None => fail_unrepeatable(gateway, &session),
            }
        }
        advance(gateway, &session);
    }
    // The old leader tracked the keys of recovered replies, and nothing tracked broadcast prefixes
    // in between.
    gateway.clients.list().iter().for_each(|session| gateway.tracking.relay(session, &[]));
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

/// Closes the clients whose writes in doubt can no longer be settled.
fn on_session_expired(gateway: &Gateway) {
    tracing::warn!("the forwarding session has expired; closing clients with writes in flight");
    for session in gateway.forwarder.held() {
        let Some(state) = session.standalone() else { continue };
        let client = &mut *state.borrow_mut();
        let was_in_doubt = std::mem::take(&mut client.status) == Status::InDoubt;
        if was_in_doubt && client.units.iter().any(|unit| unit.kind.writes()) {
            client.units.clear();
            session.transport.kill();
        }
    }
}
