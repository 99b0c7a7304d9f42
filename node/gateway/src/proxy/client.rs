//! Runs the requests of one proxy.
//!
//! A request ends with the first batch that it joins, or before that if it has already produced a
//! reply. Its executed commands are thus either all unlogged, or a prefix that the session table
//! records.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quoris_bus::ForwardedId;
use quoris_engine::error::DB_OUT_OF_RANGE;
use quoris_engine::sessions::{RequestId, RequestMarker};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_proto::forwarding::tracking::Mode as WireMode;
use quoris_resp::Protocol;
use quoris_shard_api::{Client as _, ForwardedRequest, UnblockReason};
use quoris_types::size_class;
use tokio::time::Instant;

use crate::clients::LARGE_OUTPUT_BYTES;
use crate::dispatch::process_input;
use crate::gateway::Gateway;
use crate::outbox::PAYLOAD_BYTES_MAX;
use crate::session::{
    Assumption, CloseState, ConnectionState, Endpoint, InboundStream, Mode, Options, Origin, Proxy,
    Session,
};
use crate::users::User;

/// Creates the proxy of the client with ID `client` on the stream's gateway, and starts its task.
pub(super) fn create(
    gateway: &Rc<Gateway>,
    stream: &Rc<InboundStream>,
    client: u64,
    settings: &wire::Settings,
) -> Rc<Session> {
    let local = SocketAddr::from((Ipv4Addr::UNSPECIFIED, gateway.ports.get().main()));
    let peer = settings.address.parse().unwrap_or(local);
    let endpoint = Endpoint { peer, local, descriptor: -1, is_encrypted: false };
    let origin = Origin::Proxy(Box::new(Proxy::new(Rc::clone(stream), client)));
    let (id, now_ms) = (gateway.clients.next_id(), gateway.service.unix_ms(Instant::now()));
    let session = Rc::new(Session::new(id, Box::new(tokio::io::empty()), endpoint, origin, now_ms));
    configure(gateway, &session, settings);
    gateway.clients.insert(&session);
    tokio::task::spawn_local(serve(Rc::clone(gateway), Rc::clone(&session)));
    session
}

pub(super) fn configure(gateway: &Gateway, session: &Session, settings: &wire::Settings) {
    let catalog = gateway.registry.catalog();
    let user = User::from_script_rules(&settings.user, &settings.script_rules, catalog);
    session.auth.set_checked_user(Rc::new(user));
    session.labels.name.replace(settings.name.to_vec());
    session.options.no_touch.set(settings.no_touch);
    session.options.no_evict.set(settings.no_evict);
    let Some(tracking) = &settings.tracking else { return gateway.tracking.stop(session) };
    let mode = match tracking.mode() {
        WireMode::All => Mode::All,
        WireMode::OptIn => Mode::OptIn,
        WireMode::OptOut => Mode::OptOut,
        WireMode::Broadcast => Mode::Broadcast,
    };
    let prefixes = tracking.prefixes.iter().map(|prefix| prefix.to_vec()).collect();
    gateway
        .tracking
        .start(session, Options { mode, noloop: tracking.noloop, redirect: 0, prefixes });
}

pub(super) fn start_request(gateway: &Rc<Gateway>, session: &Rc<Session>, request: wire::Request) {
    let Some(proxy) = session.proxy() else { return };
    let (Ok(db), None) = (u16::try_from(request.db), proxy.request.get()) else {
        tracing::warn!(
            client = proxy.client,
            "closing a forwarding stream after an invalid request"
        );
        return proxy.stream.outbox.close();
    };
    let protocol = if request.resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let id = RequestId { client: proxy.client, number: request.number };
    let marker =
        RequestMarker { session: proxy.stream.session, id, protocol, may_block: request.may_block };
    let elapsed = Duration::from_millis(request.elapsed_ms);
    proxy.request.set(Some(ForwardedRequest { marker, term: proxy.stream.term, elapsed }));
    let is_local = proxy.stream.node == gateway.cluster.view.raft_id();
    if request.may_block && !is_local {
        proxy.stream.pop_lease.start(Instant::now());
    }
    proxy.request_bytes.set(if is_local { 0 } else { size_class(request.commands.len()) });
    let mut commands = request.commands;
    if proxy.request_bytes.get() > LARGE_OUTPUT_BYTES {
        // The copy frees the buffer of the frame, which can be twice as large.
        if commands.len() <= gateway.chunk_bytes_for(proxy.stream.node) {
            commands = Bytes::copy_from_slice(&commands);
        }
        gateway.clients.update_client_memory(session);
    }
    proxy.commands.set(commands);
    proxy.assumption.replace(match request.ownership {
        Some(ownership) => Assumption::Ownership(ownership),
        None if request.is_routed => Assumption::None,
        None => Assumption::SingleShard,
    });
    session.options.protocol.set(protocol);
    session.options.db.set(db);
    // Leadership was confirmed only for earlier requests.
    session.waits.read_index_confirmed.set(false);
    if !request.keeps_watches {
        gateway.unwatch(session);
    }
    if let Some(tracking) = &mut *session.tracking.borrow_mut() {
        tracking.has_caching_override = request.has_caching_override;
    }
    advance(gateway, session, proxy);
    if matches!(session.state(), ConnectionState::AsyncCommand { .. }) {
        session.transport.wake_if_stalled();
    }
}

/// Ends the proxy's blocking command unless it has been served.
pub(super) fn unblock(gateway: &Gateway, session: &Session, reason: UnblockReason) {
    let Some(proxy) = session.proxy() else { return };
    if !gateway.service.unblock(session.id, reason) {
        // If it has not run yet, its gateway answers it after an empty response.
        proxy.commands.take();
        if matches!(session.state(), ConnectionState::Paused | ConnectionState::Script) {
            session.unpark();
        }
    }
}

/// Continues the proxy's requests after they have waited, until it is closed.
async fn serve(gateway: Rc<Gateway>, session: Rc<Session>) {
    let _node_commands = gateway.node_commands.upgrade();
    let Some(proxy) = session.proxy() else { return };
    poll_fn(|cx| {
        session.transport.register_waker(cx);
        loop {
            if proxy.has_blocking_request() && !session.is_reachable() {
                // It has not run if it was parked. A gateway that is alive then sends it again.
                proxy.commands.take();
            }
            advance(&gateway, &session, proxy);
            if session.transport.close_state() == CloseState::Now {
                return Poll::Ready(());
            }
            if poll_async_command(&gateway, &session, cx).is_pending() {
                session.transport.mark_stalled();
                return Poll::Pending;
            }
        }
    })
    .await;
    if proxy.is_attached() {
        proxy.send(Body::Closed(wire::Closed {}), 0);
    }
    gateway.release_session(&session);
}

/// Ready if the proxy had an asynchronous command, and that has now completed.
fn poll_async_command(gateway: &Gateway, session: &Rc<Session>, cx: &mut Context<'_>) -> Poll<()> {
    let mut command = session.async_command.borrow_mut();
    let Some(future) = command.as_mut() else { return Poll::Pending };
    let result = std::task::ready!(future.as_mut().poll(cx));
    *command = None;
    session.state.set(ConnectionState::Ready);
    if let Err(error) = result {
        gateway.stats.count_error(&error);
        gateway.clients.reply(session, |reply| reply.error(error.as_str()));
    }
    Poll::Ready(())
}

/// Dispatches the current request as far as it can run, and responds once it has ended.
fn advance(gateway: &Rc<Gateway>, session: &Rc<Session>, proxy: &Proxy) {
    while let Some(ForwardedRequest { marker, .. }) = proxy.request.get()
        && session.transport.close_state() != CloseState::Now
    {
        if gateway.service.leader_term() != Some(proxy.stream.term) {
            proxy.stream.outbox.close();
        }
        if !proxy.is_attached() {
            return;
        }
        match session.state() {
            ConnectionState::Ready => {}
            ConnectionState::Blocked { .. } if !proxy.is_reported_blocked.replace(true) => {
                let command = gateway.service.rewritten_command(session.id).unwrap_or_default();
                let bytes = command.len();
                gateway.clients.update_client_memory(session);
                return proxy.send(Body::Blocked(wire::Blocked { command: command.into() }), bytes);
            }
            _ => return,
        }
        let commands = proxy.commands.take();
        if commands.is_empty() || !is_routed_correctly(gateway, proxy) {
            return respond(gateway, session, proxy);
        }
        if proxy.stream.outbox.bytes() > super::backlog_bytes_max(gateway) {
            // The request has waited, and many others can have resumed together with it.
            proxy.commands.set(commands);
            return gateway.parked.park(session, ConnectionState::InFlight);
        }
        let db = session.options.db.get();
        if db > 0 && u32::from(db) >= gateway.config.borrow().databases() {
            return reject_database(gateway, session, proxy);
        }
        let (requests, RequestId { client, number }) =
            (gateway.cluster.peers.fatal_requests(), marker.id);
        requests.set_running(Some(ForwardedId { session: marker.session, client, number }));
        let progress = process_input(gateway, session, &commands, Instant::now());
        requests.set_running(None);
        if session.state().retries_command() {
            proxy.commands.set(commands.slice(progress.consumed..));
            gateway.clients.update_client_memory(session);
        } else {
            drop(commands);
            proxy.request_bytes.set(0);
            if session.accounting.memory_bytes.get() > 0 {
                gateway.clients.update_client_memory(session);
            }
        }
    }
}

/// Fails the first command of a request for a database that the gateway has, but this shard lacks.
#[cold]
fn reject_database(gateway: &Gateway, session: &Rc<Session>, proxy: &Proxy) {
    // A new leader may have yet to replicate its `databases`. The gateway then tries again.
    if gateway.service.leader_state(Instant::now(), 0, 0).is_leader {
        gateway.stats.count_error(&DB_OUT_OF_RANGE);
        gateway.clients.reply(session, |reply| reply.error(DB_OUT_OF_RANGE.as_str()));
    }
    respond(gateway, session, proxy);
}

fn is_routed_correctly(gateway: &Gateway, proxy: &Proxy) -> bool {
    match &*proxy.assumption.borrow() {
        Assumption::None => true,
        Assumption::SingleShard => gateway.routing.is_single_shard(),
        Assumption::Ownership(ownership) => {
            gateway.routing.has_ownership(ownership) && !gateway.service.is_handing_over()
        }
    }
}

fn respond(gateway: &Gateway, session: &Session, proxy: &Proxy) {
    proxy.request.set(None);
    proxy.request_bytes.set(0);
    proxy.is_reported_blocked.set(false);
    // The request may have ended inside a transaction.
    session.transaction.take();
    let output = session.transport.take_output();
    let bytes = output.len();
    if bytes > PAYLOAD_BYTES_MAX {
        return gateway.clients.evict_for_oversized_reply(session, bytes);
    }
    let replies = if bytes > LARGE_OUTPUT_BYTES {
        output.into()
    } else {
        let copy = Bytes::copy_from_slice(&output);
        gateway.clients.recycle_buffer(output);
        copy
    };
    gateway.clients.set_memory_usage(session, session.retained_bytes());
    gateway.service.note_allocation(bytes);
    let log_index = session.last_write_index.take().map_or(0, |index| index.0);
    let wrap = |chunk| wire::LeaderMessage { client: proxy.client, body: Some(Body::Chunk(chunk)) };
    let replies = proxy.stream.outbox.push_chunks(replies, wrap);
    let bytes = replies.len();
    proxy.send(Body::Response(wire::Response { replies, log_index }), bytes);
    proxy.deferred_invalidations.take().into_iter().for_each(|it| proxy.send_invalidation(it));
}
