//! The standalone port, on which every node appears as one Redis primary.
//!
//! The node that holds a client's connection is its *gateway*. The gateway authenticates the client,
//! runs its node commands, and forwards its data commands to the leader of their shard. There a
//! [proxy](crate::proxy) session runs them. A gateway that is the leader forwards writes to itself,
//! and serves reads directly under its lease.
//!
//! # Exactly once
//!
//! ```text
//! gateway                                  leader                       log
//!    │── Open(epoch 1) ───────────────────►│─────────────────────────► open 1
//!    │── Request 7: INCR a, INCR b ───────►│─────────────────────────► request 7: INCR a, INCR b
//!    │                                     ✗
//!    │── Open(epoch 2, outstanding 7) ──────────► new leader ────────► open 2
//!    │◄─ Opened: 7 has executed 2 commands, with these replies
//! ```
//!
//! 1. A client has at most one request outstanding. The leader executes a prefix of it, and the
//!    gateway sends the rest as a new request.
//! 2. Every replica records the executed prefix and its replies in the
//!    [session table](quoris_engine::sessions).
//! 3. After any failure the gateway opens a new stream. The leader closes the previous one, and
//!    commits an entry for the new epoch. Requests are appended only in the term of their stream, so
//!    none of an earlier epoch can follow that entry.
//! 4. The table then tells which commands were executed. The gateway delivers their replies and
//!    sends the others again, so the leader never receives a duplicate.
//!
//! Watched keys, blocked commands and tracked keys belong to one stream. When it ends, `EXEC` fails,
//! a blocking command is sent again with the rest of its timeout, and client caches are invalidated.
//!
//! The gateway checks permissions. The leader ends a stream when the ACL users change, and accepts
//! the next one only from a gateway that has applied the change.
//!
//! A request is not sent again if its leader has [reported](quoris_bus::FatalRequests) it as the cause
//! of a stall or panic, or if two leaders in a row have failed with it in flight.
//!
//! # Several shards
//!
//! The gateway has one stream and one session per shard. A client still has at most one request
//! outstanding, so its commands take effect in order. [`plan`] chooses the shard of each request. A
//! request in doubt is settled by the shard that it was sent to, so sessions do not migrate with
//! slots. A command that concerns several shards is [split](crate::split).
//!
//! # Timeouts
//!
//! If no leader serves a command within `standalone-timeout`, it gets an error that tells whether it
//! may have been executed.

mod plan;
mod replies;
mod stream;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_engine::error::REPLY_TOO_LARGE;
use quoris_engine::{Args, CommandError};
use quoris_resp::{Writer, split_reply};
use quoris_shard_api::{UnblockReason, parse_spans};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::stream::maintain_streams;
use crate::clients::LARGE_OUTPUT_BYTES;
use crate::gateway::Gateway;
use crate::node_error;
use crate::session::{ConnectionState, Session, Standalone, Status, Unit, UnitKind};
use crate::split::Split;

/// How often held commands are sent again or checked for their deadline.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Forwards the units that dispatch has collected for a client.
pub(crate) fn start(gateway: &Rc<Gateway>, session: &Rc<Session>, now: Instant) {
    let Some(client) = session.standalone() else { return };
    let mut state = client.borrow_mut();
    if state.buffer.capacity() > LARGE_OUTPUT_BYTES {
        // Only the length of `commands` is counted as client memory.
        state.buffer.shrink_to_fit();
    }
    (state.commands, state.started_at) = (std::mem::take(&mut state.buffer).into(), Some(now));
    state.acl_version = gateway.acl.version();
    if gateway.routing.is_single_shard() {
        plan::record_cross_slot_units(gateway, session.options.db.get(), &state);
    }
    drop(state);
    advance(gateway, session);
}

/// Continues with a client's units, of which none is in flight. Resumes the client if none is left.
pub(crate) fn advance(gateway: &Rc<Gateway>, session: &Rc<Session>) {
    let Some(state) = session.standalone() else { return };
    loop {
        let client = &mut *state.borrow_mut();
        client.status = Status::Unsent;
        if client.units.is_empty() {
            return finish(gateway, session, client);
        }
        if client.acl_version != gateway.acl.version() && client.unblock.is_none() {
            recheck_permissions(gateway, session, client);
        }
        if let Some(reply) = local_reply(session, client) {
            client.units.pop_front();
            if reply.is_empty() && client.unblock.is_some() {
                session.transport.close_after_reply();
            } else if !reply.is_empty() {
                gateway.clients.reply(session, |writer| writer.raw(&reply));
            }
        } else if session.transport.unsealed_bytes() > crate::clients::OUTPUT_PAUSE_BYTES {
            client.status = Status::Throttled;
            gateway.forwarder.unhold(session.id);
            session.state.set(ConnectionState::Forwarding);
            // The connection's task continues after the flusher has run.
            session.transport.mark_stalled();
            return gateway.clients.flusher.mark_dirty(session);
        } else if client.split().is_some_and(|split| !reserve_reply(gateway, session, split)) {
            gateway.forwarder.unhold(session.id);
            return session.state.set(ConnectionState::Forwarding);
        } else if let Some(request) = plan::next_request(gateway, session, client) {
            let forwarder = &gateway.forwarder;
            let was_accepted = client.held_since.is_some()
                || matches!(session.state(), ConnectionState::Blocked { .. });
            if forwarder.has_room() || was_accepted || forwarder.epoch(request.shard).is_some() {
                return forwarder.send(session, client, request);
            }
            time_out(gateway, client);
        }
    }
}

/// Reserves memory for the reply to a split command. Returns false if the command has to wait.
#[cold]
fn reserve_reply(gateway: &Rc<Gateway>, session: &Rc<Session>, split: &mut Split) -> bool {
    let bytes_max = gateway.clients.limits.buffers.partial_reply_bytes;
    let bytes = split.bytes_to_reserve().min(bytes_max);
    if bytes <= split.reserved_bytes()
        || bytes <= LARGE_OUTPUT_BYTES.min(bytes_max / 4)
        || gateway.clients.admits_partial_reply(bytes)
    {
        return true;
    }
    split.set_reservation(None);
    let budget = Arc::clone(&gateway.forwarder.partial_replies);
    if let Ok(reservation) = budget.try_acquire_many_owned(bytes as u32) {
        split.set_reservation(Some(reservation));
        return true;
    }
    split.restart();
    gateway.tasks.spawn(resume_with_reservation(Rc::clone(gateway), Rc::clone(session), bytes));
    false
}

async fn resume_with_reservation(gateway: Rc<Gateway>, session: Rc<Session>, bytes: usize) {
    let limit = gateway.config.borrow().standalone_timeout();
    let budget = Arc::clone(&gateway.forwarder.partial_replies);
    let reservation = timeout(limit, budget.acquire_many_owned(bytes as u32)).await;
    // Complete replies may also be waiting for their clients.
    let deadline = Instant::now() + gateway.cluster.peers.timing().leaderless_timeout();
    while reservation.is_ok() && gateway.clients.is_contended(&session) {
        if Instant::now() >= deadline {
            gateway.clients.end_contention(&session);
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    let Some(mut client) = session.standalone().map(RefCell::borrow_mut) else { return };
    match (client.split(), reservation) {
        // The client has disconnected.
        (None, _) => return,
        (Some(split), Ok(reservation)) => split.set_reservation(reservation.ok()),
        (Some(_), Err(_)) => fail_unit(&gateway, &mut client.units[0], &REPLY_TOO_LARGE),
    }
    drop(client);
    advance(&gateway, &session);
}

fn finish(gateway: &Gateway, session: &Rc<Session>, client: &mut Standalone) {
    gateway.forwarder.unhold(session.id);
    (client.commands, client.held_since) = (bytes::Bytes::new(), None);
    client.units.shrink_to(16);
    (client.unblock, client.leader_failures) = (None, 0);
    session.state.set(ConnectionState::Ready);
    session.has_pending_commands.set(session.input_bytes() > 0);
    gateway.clients.flusher.mark_dirty(session);
}

/// Answers the units that the client may no longer run, after the ACL users have changed.
#[cold]
fn recheck_permissions(gateway: &Gateway, session: &Session, client: &mut Standalone) {
    client.acl_version = gateway.acl.version();
    if session.auth.is_unrestricted() {
        return;
    }
    for unit in &mut client.units {
        let mut commands = &client.commands[unit.range.clone()];
        while !matches!(unit.kind, UnitKind::Reply(_))
            && let Some((command, rest)) = split_reply(commands)
        {
            commands = rest;
            let spans = parse_spans(command);
            let args = Args::new(command, &spans);
            let error = match gateway.registry.find(&args) {
                Some(entry) if session.auth.is_authenticated() => {
                    gateway.acl.denial(session, entry, &args)
                }
                // The user was deleted, or the command was replaced by an internal one.
                _ => Some(node_error::TRY_AGAIN),
            };
            error.inspect(|error| fail_unit(gateway, unit, error));
        }
    }
}

/// Returns the reply to the client's first unit if that must not be sent. It is empty if the client
/// has disconnected.
fn local_reply(session: &Session, client: &mut Standalone) -> Option<Vec<u8>> {
    let mut reply = Vec::new();
    let mut writer = Writer::new(&mut reply, session.options.protocol.get());
    match (&mut client.units[0].kind, &client.unblock) {
        (UnitKind::Reply(reply), _) => return Some(std::mem::take(reply)),
        (_, Some(UnblockReason::Timeout)) => writer.null_array(),
        (_, Some(UnblockReason::Error(error))) => writer.error(error.as_str()),
        (_, Some(_)) => {}
        (_, None) => return None,
    }
    Some(reply)
}

/// Answers a unit with an error of the gateway instead of sending it.
fn fail_unit(gateway: &Gateway, unit: &mut Unit, error: &CommandError) {
    if !matches!(unit.kind, UnitKind::Reply(_)) {
        gateway.stats.count_error(error);
        gateway.forwarder.stats.failed_commands.update(|count| count + 1);
        unit.answer(format!("-{error}\r\n").into_bytes());
    }
}

/// Sends held commands again, and fails those that have exceeded `standalone-timeout`. Runs until
/// dropped.
pub(crate) async fn retry_held_commands(gateway: Rc<Gateway>) {
    loop {
        if gateway.forwarder.held_count() == 0 {
            gateway.forwarder.client_held.notified().await;
        }
        tokio::select! {
            biased;
            () = gateway.forwarder.topology_changed.notified() => {}
            () = sleep(RETRY_INTERVAL) => {}
        }
        let (now, timeout) = (Instant::now(), gateway.config.borrow().standalone_timeout());
        let election_timeout = gateway.cluster.peers.timing().quorum_timeout();
        for session in gateway.forwarder.held() {
            let Some(state) = session.standalone() else { continue };
            let mut client = state.borrow_mut();
            // The writes of a client that may have given up must not run long after its retries.
            let may_have_left = session.read_ahead.has_ended();
            let timeout = if may_have_left { timeout.min(election_timeout) } else { timeout };
            if client.held_since.is_some_and(|since| now - since >= timeout) {
                time_out(&gateway, &mut client);
                if may_have_left {
                    session.transport.close_after_reply();
                }
            } else if client.status == Status::InDoubt || !may_proceed(&gateway, &client) {
                continue;
            }
            drop(client);
            advance(&gateway, &session);
        }
    }
}

/// Whether the held commands of a client, which are not in doubt, may get further now.
fn may_proceed(gateway: &Gateway, client: &Standalone) -> bool {
    client.unblock.is_some()
        || client.shard.is_some_and(|shard| gateway.forwarder.epoch(shard).is_some())
        || client.topology_epoch != gateway.cluster.view.topology().epoch()
}

/// Fails all units of a client, none of which may be on a current stream.
fn time_out(gateway: &Gateway, client: &mut Standalone) {
    for unit in &mut client.units {
        let may_have_run = client.status == Status::InDoubt && unit.is_sent
            || unit.split.as_ref().is_some_and(|split| split.has_started());
        let is_unknown = may_have_run && unit.kind.writes();
        let error = if is_unknown { node_error::OUTCOME_UNKNOWN } else { node_error::TRY_AGAIN };
        fail_unit(gateway, unit, &error);
    }
}
