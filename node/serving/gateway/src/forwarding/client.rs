//! Carries out the effects of a standalone client's state machine.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use quoris_engine::error::REPLY_TOO_LARGE;
use quoris_engine::spec::{Group, Traits};
use quoris_engine::{Args, CommandError};
use quoris_forwarding::gateway::{Effect, Failure, Part, Status};
use quoris_resp::{Writer, split_reply};
use quoris_shard_api::{Client as _, ItemKind, Keys, Request, Transaction, parse_spans};
use quoris_topology::ShardId;
use quoris_types::LogIndex;
use quoris_types::latency::Stage;
use tokio::time::{Instant, sleep, timeout};

use super::RETRY_INTERVAL;
use super::route::ClientView;
use crate::clients::LARGE_OUTPUT_BYTES;
use crate::dispatch::multi::elements_of;
use crate::dispatch::{flush, script_cache};
use crate::gateway::Gateway;
use crate::hooks::Outcome;
use crate::observe::ExecutedCommand;
use crate::observe::command_timer::CommandTimer;
use crate::registry::node_error;
use crate::registry::{CommandEntry, Pipelining, Scope};
use crate::session::{ConnectionState, Kind, ReplyMode, Session, apply_reply_mode};

/// Polls a client until it has no effect left, and parks its connection accordingly.
pub(crate) fn advance(gateway: &Rc<Gateway>, session: &Rc<Session>) {
    let Some(client) = session.standalone() else { return };
    let (view, forwarder) = (ClientView { gateway, session }, &gateway.forwarder);
    let started_at = client.borrow().started_at();
    loop {
        if session.is_closed() {
            return client.borrow_mut().disconnect(&mut forwarder.borrow_mut());
        }
        let Some(effect) = client.borrow_mut().poll(&mut forwarder.borrow_mut(), &view) else {
            break;
        };
        apply(gateway, session, effect);
    }
    let client = client.borrow();
    if client.is_held() {
        gateway.client_held.notify_one();
    }
    let enter = |state| {
        let is_new = session.state() != state;
        session.set_state(state);
        is_new
    };
    if client.status() == Status::Idle
        && let Some(started_at) = started_at
        && session.request_timer.is_running()
        && !session.labels.is_observer()
    {
        gateway.stats.record_latency(Stage::Forward, started_at.elapsed());
    }
    let is_slow = |start: Instant| gateway.is_slow_response(start);
    match client.status() {
        Status::Idle if started_at.is_some_and(is_slow) => {
            session.pipeline.on_slow_response();
            session.transport.wake();
        }
        Status::Sent { may_block: false } => session.set_state(ConnectionState::Batch),
        Status::Sent { may_block: true } => session.set_state(ConnectionState::FirstAttempt),
        // This sends earlier replies, and then lets the connection watch for a disconnect.
        Status::Blocked if enter(ConnectionState::Blocked { memory_bytes: 0 }) => {
            gateway.clients.flusher.mark_dirty(session);
        }
        Status::Held if enter(ConnectionState::Forwarding) => session.transport.wake_if_stalled(),
        Status::Throttled => {
            session.set_state(ConnectionState::Forwarding);
            // The connection's task continues after the flusher has run.
            session.transport.mark_stalled();
            gateway.clients.flusher.mark_dirty(session);
        }
        Status::Idle | Status::Blocked | Status::Held => {}
    }
}

fn apply(gateway: &Rc<Gateway>, session: &Rc<Session>, effect: Effect) {
    let protocol = session.options.protocol.get();
    match effect {
        Effect::Replies { bytes, count } => {
            let mut rest = &bytes[..];
            for _ in (1..count).take_while(|_| session.options.reply_mode.get() != ReplyMode::On) {
                rest = split_reply(rest).unwrap_or_default().1;
                session.options.end_command();
            }
            reply(gateway, session, rest.len(), |output| output.extend_from_slice(rest));
        }
        Effect::NullArray => {
            reply(gateway, session, 0, |it| Writer::new(it, protocol).null_array())
        }
        Effect::Error(error) => {
            gateway.stats.count_error(&error);
            reply(gateway, session, 0, |it| Writer::new(it, protocol).error(error.as_str()));
        }
        Effect::Fail(failure) => apply(gateway, session, Effect::Error(error_of(failure))),
        Effect::Withdrawn => {
            apply(gateway, session, Effect::Error(node_error::CLOSED_WHILE_WAITING));
            session.transport.close_after_reply();
        }
        Effect::Return { commands, count } => session.return_pops(&commands, count),
        Effect::Run { command, db, follows_failure } => {
            let spans = parse_spans(&command);
            let args = Args::new(&command, &spans);
            let entry = gateway.registry.find(&args).expect("the command has been dispatched");
            if follows_failure && entry.pipelining == Pipelining::AfterCommit {
                return apply(gateway, session, Effect::Fail(Failure::NotExecuted));
            }
            reply(gateway, session, 0, |output| {
                let duration = run_node_command(gateway, session, entry, args, output);
                gateway.after_command(&ExecutedCommand { session, entry, args, db, duration });
            });
        }
        Effect::Complete(parts, bytes)
            if elements_of(&bytes).is_some() && awaits_all_nodes(gateway, session, &parts.0) =>
        {
            // Such a transaction ends its pipeline, so `Finished` follows.
            defer_completion(gateway, session, *parts, bytes);
        }
        Effect::Complete(parts, bytes) => reply(gateway, session, bytes.len(), |output| {
            complete_transaction(gateway, session, &parts, &bytes, output);
        }),
        Effect::Invalidate(keys) => gateway.tracking.relay(session, &keys),
        Effect::Reserve { used_bytes, estimated_bytes } => {
            reserve_reply(gateway, session, used_bytes, estimated_bytes);
            // The connection's task does not run between two parts.
            gateway.clients.update_client_memory(session);
        }
        Effect::Finished => {
            script_cache::on_pipeline_finished(gateway, session);
            if session.has_async_command() {
                session.set_state(ConnectionState::AsyncCommand { completes_after_eof: true });
                session.transport.wake();
            } else {
                session.set_state(ConnectionState::Ready);
                session.input.set_has_commands(session.input_bytes() > 0);
            }
            gateway.clients.flusher.mark_dirty(session);
        }
        Effect::CloseAfterReplies => session.transport.close_after_reply(),
        Effect::Close => session.transport.kill(),
    }
}

/// Appends a reply of at least `bytes`, or closes the client if that does not fit.
fn reply(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    bytes: usize,
    write: impl FnOnce(&mut Vec<u8>),
) {
    session.accounting.release_reply();
    let mut output = gateway.clients.take_output(session);
    let reply_start = output.len();
    if output.try_reserve(bytes).is_err() {
        return gateway.clients.evict_for_oversized_reply(session, reply_start);
    }
    write(&mut output);
    flush::on_reply(gateway, session, &output, reply_start);
    apply_reply_mode(session, &mut output, reply_start);
    let capacity = output.capacity();
    gateway.clients.restore_output(session, output);
    gateway.clients.count_output(session, capacity);
    gateway.clients.flusher.mark_dirty(session);
}

/// Notes that the client's latest write to `shard` is at or before `log_index`.
#[inline]
pub(super) fn record_write(gateway: &Gateway, session: &Session, shard: ShardId, log_index: u64) {
    session.writes.record_shard(shard);
    if shard == gateway.forwarder.borrow().own_shard() {
        session.writes.record_index(LogIndex(log_index));
    }
}

fn error_of(failure: Failure) -> CommandError {
    match failure {
        Failure::NotExecuted => node_error::TRY_AGAIN,
        Failure::OutcomeUnknown => node_error::OUTCOME_UNKNOWN,
        Failure::ReplyLost => node_error::REPLY_LOST,
        Failure::Fatal => node_error::FATAL_REQUEST,
        Failure::LeadersFailed => node_error::LEADERS_FAILED,
        Failure::Other(error) => error,
    }
}

/// Runs and counts a node command. Returns its duration if it was timed individually.
fn run_node_command(
    gateway: &Gateway,
    session: &Rc<Session>,
    entry: &CommandEntry,
    args: Args<'_>,
    output: &mut Vec<u8>,
) -> Option<std::time::Duration> {
    let mut timer = CommandTimer::new(&gateway.stats, &gateway.instruments, Instant::now());
    timer.before_command(entry);
    gateway.run_at_delivery(session, entry, args, output);
    let duration = timer.after_command(entry);
    timer.flush();
    duration
}

/// Appends the reply to `EXEC`, merging the leader's `reply` with those that the gateway produces.
fn complete_transaction(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    (queued, parts): &(Transaction, Vec<Part>),
    reply: &[u8],
    output: &mut Vec<u8>,
) {
    let Some(mut elements) = elements_of(reply) else { return output.extend_from_slice(reply) };
    Writer::new(output, session.options.protocol.get()).array(parts.len());
    session.multi.set_executing(true);
    for ((_, request), part) in queued.requests().zip(parts) {
        elements = complete_part(gateway, session, (&request, part), elements, output);
    }
    session.leave_exec();
}

/// Appends the reply to a queued command, and returns the rest of the leader's `elements`.
fn complete_part<'a>(
    gateway: &Gateway,
    session: &Rc<Session>,
    (request, part): (&Request<'_>, &Part),
    mut elements: &'a [u8],
    output: &mut Vec<u8>,
) -> &'a [u8] {
    let entry = gateway.registry.entry(request.command_index);
    let mut element = &[][..];
    if matches!(part, Part::Leader | Part::Publish) {
        (element, elements) = split_reply(elements).unwrap_or_default();
    }
    let mut writer = Writer::new(output, session.options.protocol.get());
    match part {
        Part::Publish if element.starts_with(b"+") => {
            let is_sharded = entry.keys != Keys::None;
            let kind = if is_sharded { Kind::Shard } else { Kind::Channel };
            writer.count(gateway.pubsub.receiver_count(session, kind, &request.args[1]));
        }
        Part::Leader | Part::Publish => writer.raw(element),
        Part::Error(error) => writer.error(error.as_str()),
        Part::Gateway => {
            let (args, db) = (request.args, request.db);
            let duration = run_node_command(gateway, session, entry, args, output);
            gateway.after_command(&ExecutedCommand { session, entry, args, db, duration });
        }
    }
    elements
}

/// Whether a command runs on all nodes, or on the one that has passed the connection to this node.
fn needs_other_nodes(entry: &CommandEntry, session: &Session) -> bool {
    match entry.scope {
        Scope::AllNodes(_) => true,
        Scope::Process => {
            entry.has_trait(Traits::ANSWERS_PEERS) && session.endpoint.accepted_by.is_some()
        }
        _ => false,
    }
}

/// Whether a transaction has a command for other nodes, and its reply may wait for them. Messages and
/// invalidations would overtake that reply.
pub(crate) fn awaits_all_nodes(gateway: &Gateway, session: &Session, queued: &Transaction) -> bool {
    let (mut has_all_nodes, mut has_pubsub) = (false, false);
    for (kind, request) in queued.requests() {
        let entry = gateway.registry.entry(request.command_index);
        has_all_nodes |= kind == ItemKind::Node && needs_other_nodes(entry, session);
        has_pubsub |= entry.command.spec.group == Group::PubSub;
    }
    has_all_nodes
        && !has_pubsub
        && !session.tracking.is_on()
        && !gateway.cluster.view.is_single_node()
}

/// Like [`complete_transaction`] if [`awaits_all_nodes`] holds. It becomes the client's asynchronous
/// command.
pub(crate) fn defer_completion(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    parts: (Transaction, Vec<Part>),
    reply: Bytes,
) {
    session.multi.set_executing(true);
    let future = complete_on_all_nodes(Rc::clone(gateway), Rc::clone(session), parts, reply);
    session.set_async_command(Box::pin(future));
}

async fn complete_on_all_nodes(
    gateway: Rc<Gateway>,
    session: Rc<Session>,
    (queued, parts): (Transaction, Vec<Part>),
    reply: Bytes,
) -> quoris_engine::Result {
    let mut elements = elements_of(&reply).unwrap_or_default();
    let (protocol, mut output, mut closes) = (session.options.protocol.get(), Vec::new(), false);
    Writer::new(&mut output, protocol).array(parts.len());
    for ((_, request), part) in queued.requests().zip(&parts) {
        let (index, args) = (request.command_index, request.args);
        if let Part::Gateway = part
            && needs_other_nodes(gateway.registry.entry(index), &session)
            && let Some(commands) = gateway.node_commands.upgrade()
        {
            gateway.stats.record_calls(index, 1, std::time::Duration::ZERO);
            let result = commands.run_on_other_nodes(index, &session, args, &mut output).await;
            closes |= matches!(result, Ok(Outcome::Close));
            if let Err(error) = result {
                gateway.stats.record_failed(index);
                gateway.stats.count_error(&error);
                Writer::new(&mut output, protocol).error(error.as_str());
            }
        } else {
            elements = complete_part(&gateway, &session, (&request, part), elements, &mut output);
        }
        gateway.clients.check_output(&session, &mut output);
        if session.is_closed() || session.auth.is_revoked.get() {
            session.transport.kill();
            return Ok(());
        }
    }
    session.leave_exec();
    let removal = flush::drop_indexes(&gateway, &session, &output);
    if session.options.end_command() {
        gateway.clients.push_encoded(&session, &[&output]);
    }
    gateway.clients.flusher.mark_dirty(&session);
    if closes {
        session.transport.close_after_reply();
    }
    match removal {
        Some(removal) => removal.await,
        None => Ok(()),
    }
}

/// Reserves memory for the reply to a split command, or postpones the command until there is some.
fn reserve_reply(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    used_bytes: usize,
    estimated_bytes: usize,
) {
    let bytes_max = gateway.clients.limits.buffers.partial_reply_bytes;
    let bytes = estimated_bytes.min(bytes_max);
    if used_bytes.min(bytes) <= session.accounting.reserved_reply_bytes()
        || bytes <= LARGE_OUTPUT_BYTES.min(bytes_max / 4)
        || gateway.clients.admits_partial_reply(bytes)
    {
        return;
    }
    session.accounting.release_reply();
    let budget = Arc::clone(&gateway.clients.partial_replies);
    if let Ok(permit) = budget.try_acquire_many_owned(bytes as u32) {
        session.accounting.reserve_reply(permit);
    } else if let Some(client) = session.standalone() {
        client.borrow_mut().postpone();
        gateway.tasks.spawn(resume_with_reservation(Rc::clone(gateway), Rc::clone(session), bytes));
    }
}

async fn resume_with_reservation(gateway: Rc<Gateway>, session: Rc<Session>, bytes: usize) {
    let limit = gateway.config.borrow().standalone_timeout();
    let budget = Arc::clone(&gateway.clients.partial_replies);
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
    let error = reservation.is_err().then_some(REPLY_TOO_LARGE);
    if session.standalone().is_some_and(|client| client.borrow_mut().resume(error)) {
        if let Ok(Ok(permit)) = reservation {
            session.accounting.reserve_reply(permit);
        }
        advance(&gateway, &session);
    }
}
