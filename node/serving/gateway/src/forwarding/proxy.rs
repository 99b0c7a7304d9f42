//! Runs the requests of one proxy.
//!
//! A proxy is dispatched like any other client, so leases, memory limits, pauses, watched keys and
//! blocking apply unchanged. It has no socket, and is not listed as a client.
//!
//! A request ends with the first batch that it joins, or before that if it has already produced a
//! reply. Its executed commands are thus either all unlogged, or a prefix that the session table
//! records.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use quoris_bus::ForwardedId;
use quoris_engine::error::DB_OUT_OF_RANGE;
use quoris_engine::sessions::RequestId;
use quoris_forwarding::PAYLOAD_BYTES_MAX;
use quoris_forwarding::leader::{self, Assumption, Stream};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::tracking::Mode as WireMode;
use quoris_resp::Protocol;
use quoris_shard_api::{Client as _, ForwardedRequest, UnblockReason};
use tokio::time::Instant;

use super::feed;
use crate::clients::LARGE_OUTPUT_BYTES;
use crate::dispatch::process_input;
use crate::gateway::Gateway;
use crate::pubsub::DELIVERY;
use crate::session::{
    CloseState, ConnectionState, Endpoint, Mode, Options, Origin, Proxy, Retention, Session,
};
use crate::users::User;

/// Creates the proxy of the client with ID `client` on the stream's gateway, and starts its task.
pub(super) fn create(
    gateway: &Rc<Gateway>,
    stream: &Rc<RefCell<Stream>>,
    client: u64,
    settings: &wire::Settings,
) -> Rc<Session> {
    let local = SocketAddr::from((Ipv4Addr::UNSPECIFIED, gateway.ports.get().main()));
    let peer = settings.address.parse().unwrap_or(local);
    let endpoint = Endpoint::without_socket(peer, local);
    let state = RefCell::new(leader::Proxy::new(client));
    let gateway_id = stream.borrow().node();
    let origin = Origin::Proxy(Box::new(Proxy { gateway_id, stream: Rc::clone(stream), state }));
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

pub(super) fn start_request(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    request: wire::Request,
    now: Instant,
) {
    let Some(proxy) = session.proxy() else { return };
    let wire::Request { db, resp3, keeps_watches, has_caching_override, .. } = request;
    if !proxy.with(|state, stream| state.start(stream, request, now)) {
        return tracing::warn!("closing a forwarding stream after an invalid request");
    }
    if proxy.state.borrow().memory_usage() > LARGE_OUTPUT_BYTES {
        gateway.clients.update_client_memory(session);
    }
    session.options.protocol.set(if resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
    session.options.db.set(db as u16);
    session.notes.expire(Retention::Input);
    if !keeps_watches {
        gateway.unwatch(session);
    }
    if let Some(mut tracking) = session.tracking.settings_mut() {
        tracking.has_caching_override = has_caching_override;
    }
    advance(gateway, session, proxy);
}

/// Continues a request that has waited while its stream was [congested](is_congested).
pub(super) fn resume(gateway: &Rc<Gateway>, session: &Rc<Session>) {
    if let (Some(proxy), ConnectionState::Forwarding) = (session.proxy(), session.state()) {
        session.set_state(ConnectionState::Ready);
        advance(gateway, session, proxy);
    }
}

/// Drops a blocking command that has waited to run while its gateway fell silent. A gateway that is
/// alive sends it again.
fn drop_if_unreachable(session: &Session, proxy: &Proxy) {
    if proxy.state.borrow().has_blocking_request() && !session.is_reachable() {
        proxy.state.borrow_mut().drop_commands();
    }
}

/// Whether requests must wait until responses have been sent.
pub(crate) fn is_congested(gateway: &Gateway, stream: &RefCell<Stream>) -> bool {
    let (clients, stream) = (&gateway.clients, stream.borrow());
    stream.backlog_bytes() > clients.limits.buffers.client_bytes_min / 4
        && !stream.admits_backlog(clients.output_bytes_max())
}

/// Ends the proxy's blocking command unless it has been served.
pub(super) fn unblock(gateway: &Gateway, session: &Session, reason: UnblockReason) {
    let Some(proxy) = session.proxy() else { return };
    if !gateway.service.unblock(session.id, reason) {
        // If it has not run yet, its gateway answers it after an empty response.
        proxy.state.borrow_mut().drop_commands();
        if session.state().waits_indefinitely() {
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
            drop_if_unreachable(&session, proxy);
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
    proxy.with(leader::Proxy::close);
    gateway.release_session(&session);
}

/// Ready if the proxy had an asynchronous command, and that has now completed.
fn poll_async_command(gateway: &Gateway, session: &Rc<Session>, cx: &mut Context<'_>) -> Poll<()> {
    let result = std::task::ready!(session.poll_async_command(cx));
    if let Err(error) = result {
        gateway.stats.count_error(&error);
        gateway.clients.reply(session, |reply| reply.error(error.as_str()));
    }
    Poll::Ready(())
}

/// Dispatches the current request as far as it can run, and responds once it has ended.
fn advance(gateway: &Rc<Gateway>, session: &Rc<Session>, proxy: &Proxy) {
    while let Some(ForwardedRequest { marker, term, .. }) = session.forwarded_request()
        && !session.is_closed()
    {
        if gateway.service.leader_term() != Some(term) {
            proxy.stream.borrow_mut().close();
        }
        match session.state() {
            _ if !proxy.is_attached() => return,
            ConnectionState::Ready => {}
            ConnectionState::Blocked { .. } => {
                let rewritten = gateway.service.rewritten_command(session.id);
                gateway.clients.update_client_memory(session);
                return proxy.with(|state, stream| state.on_blocked(stream, rewritten));
            }
            _ => return,
        }
        let commands =
            proxy.with(|state, stream| state.take_commands(stream, |it| holds(gateway, it)));
        let Some(commands) = commands else { return respond(gateway, session, proxy) };
        // Like a client that is already blocked, the first blocking command is served despite the backlog.
        // If it waited, it would have to be rejected when its client closes its side.
        if !marker.may_block && is_congested(gateway, &proxy.stream) {
            session.set_state(ConnectionState::Forwarding);
            return proxy.with(|state, stream| state.wait(stream, commands));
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
        if matches!(session.state(), ConnectionState::AsyncCommand { .. }) {
            session.transport.wake_if_stalled();
        }
        if session.state().wait().is_some() {
            proxy.state.borrow_mut().keep_commands(commands.slice(progress.consumed..));
            gateway.clients.update_client_memory(session);
        } else {
            drop(commands);
            proxy.state.borrow_mut().drop_commands();
            if session.accounting.memory_bytes() > 0 {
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

fn holds(gateway: &Gateway, assumption: &Assumption) -> bool {
    match assumption {
        Assumption::None => true,
        Assumption::SingleShard => gateway.routing.is_single_shard(),
        Assumption::Ownership(ownership) => {
            gateway.routing.has_ownership(ownership) && !gateway.service.is_handing_over()
        }
    }
}

fn respond(gateway: &Gateway, session: &Rc<Session>, proxy: &Proxy) {
    if proxy.state.borrow_mut().take_published() && feed::await_delivery(gateway, session) {
        return session.set_state(ConnectionState::Waiting(&DELIVERY));
    }
    // The request may have ended inside a transaction.
    session.multi.take();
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
    let log_index = session.writes.take_last_index().map_or(0, |index| index.0);
    proxy.with(|state, stream| state.respond(stream, replies, log_index));
}
