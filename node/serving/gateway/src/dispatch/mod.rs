//! Parses a connection's input and dispatches each command.
//!
//! Commands are parsed sixteen at a time and run in order. Each passes the checks of Redis's
//! `processCommand` in the same order: existence, arity, permissions, slot ownership and client
//! pause.
//!
//! ```text
//! reads            run immediately while this node holds the leader lease
//! writes           join the open batch; the connection is parked until it is applied
//! polls            are writes that find nothing, such as a pop from an absent key; they run as reads
//! pipelined reads  that follow a write join the batch too, but are not logged
//! node commands    run immediately, or behind a write in its batch or after it
//! ```
//!
//! The open batch holds the commands that will become the next log entry. A parked connection runs
//! no commands.
//!
//! A command that can be neither run nor rejected yet stops the pipeline. It stays in the input
//! buffer and is dispatched again when the connection is unparked; see [`wait`].

mod acl;
mod admission;
mod checks;
mod expiry;
pub(crate) mod flush;
mod forward;
mod lease;
mod messages;
pub mod multi;
mod node_commands;
mod own_writes;
mod pipelining;
mod reads;
mod remote;
mod route;
mod run;
mod script;
pub(crate) mod script_cache;
mod wait;

use std::rc::Rc;

use quoris_bus::Work;
use quoris_engine::PREFETCH_BATCH;
use quoris_resp::{RequestParser, Writer};
use quoris_types::latency::Stage;
use tokio::time::Instant;

pub(crate) use self::checks::LOCKS;
pub(crate) use self::forward::PUBLISH_COMMAND;
pub(crate) use self::run::is_http;
use self::run::{Runner, StepResult};
use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::gateway::Gateway;
use crate::gateway::chunk::{ParseStop, ParsedCommand};
use crate::observe::ExecutedCommand;
use crate::observe::slots::ResourceUsage;
use crate::session::{ConnectionState, Retention, Session};

/// Bytes of pending output at which an unauthenticated connection pauses. Also bounds its work per
/// event loop iteration.
const UNAUTHENTICATED_OUTPUT_PAUSE: usize = 4 << 10;

/// How much of a connection's input was processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) consumed: usize,
    /// The remaining input is an incomplete command.
    pub(crate) needs_input: bool,
}

/// Dispatches as much of `input` as possible. All of it was received before `now`.
pub(crate) fn process_input(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    input: &[u8],
    now: Instant,
) -> Progress {
    if gateway.parked.park_if_slow(session) {
        return Progress { consumed: 0, needs_input: false };
    }
    let peers = &gateway.cluster.peers;
    let _executing = peers.liveness().activity().execute(Work::Read);
    let mut output = gateway.clients.take_output(session);
    session.activity.set_running_bytes(input.len());
    let mut runner = Runner::new(gateway, session, now);
    let (progress, park_reason) =
        dispatch_commands(gateway, session, input, &mut runner, &mut output);
    if runner.state.has_locks && progress.consumed > 0 && park_reason.wait() != Some(&LOCKS) {
        gateway.service.unlock(session.id);
    }
    let park_reason =
        if runner.pop_count > 0 { ConnectionState::FirstAttempt } else { park_reason };
    let has_batch = runner.finish();
    session.activity.set_running_bytes(0);
    let has_output = !output.is_empty();
    gateway.clients.restore_output(session, output);
    let park_reason = if has_batch && park_reason != ConnectionState::FirstAttempt {
        ConnectionState::Batch
    } else {
        park_reason
    };
    if progress.consumed > 0 {
        session.notes.expire(Retention::Command);
        if let Some(delay) = peers.timing().slow_client_delay(now.elapsed()) {
            gateway.parked.delay_slow_clients(session, delay);
        }
    }
    if let Some(waited) = session.end_attempt(park_reason, now) {
        gateway.stats.record_latency(Stage::Wait, waited);
    }
    if park_reason != ConnectionState::Ready {
        gateway.parked.park(session, park_reason);
    }
    // Output that precedes a batch is sent together with the batch's replies.
    if has_output && !has_batch && session.proxy().is_none() {
        gateway.clients.flusher.mark_dirty(session);
    }
    progress
}

/// Whether a proxy's response should grow beyond `bytes`, because its gateway is far away.
#[cold]
fn extends_response(gateway: &Gateway, session: &Session, bytes: usize) -> bool {
    session.proxy().is_some_and(|proxy| bytes < proxy.stream.borrow().response_bytes())
        && bytes < gateway.clients.output_budget_bytes() / 8
}

fn dispatch_commands(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    input: &[u8],
    runner: &mut Runner<'_>,
    output: &mut Vec<u8>,
) -> (Progress, ConnectionState) {
    let mut chunk = gateway.chunk.borrow_mut();
    let (mut offset, arguments_max) = (0, gateway.service.request_arguments_max());
    let (is_proxy, hasher) = (session.proxy().is_some(), gateway.service.key_hasher());
    loop {
        // Before a client has authenticated, every command can change what is allowed next.
        let authenticated = session.auth.is_authenticated();
        let commands_max = if authenticated { PREFETCH_BATCH } else { 1 };
        let limits = quoris_resp::Limits { authenticated, arguments_max, ..gateway.limits.get() };
        // The gateway of a proxy has enforced its own limits.
        let limits = if is_proxy {
            quoris_resp::Limits { bulk_bytes_max: u32::MAX, ..quoris_resp::Limits::default() }
        } else {
            limits
        };
        let state = &mut *session.input.parse_state();
        let parse_stop = chunk.parse(
            state,
            &limits,
            (&gateway.registry, &hasher, session),
            (input, offset),
            commands_max,
        );
        chunk.prefetch(&*gateway.service, &gateway.registry, input, session.options.db.get());
        for parsed in chunk.parsed() {
            let reply_start = output.len();
            let step = runner.run(parsed, input, output);
            if matches!(step, StepResult::Next | StepResult::ParkAfter(_)) {
                record_sizes(
                    gateway,
                    session,
                    parsed,
                    input,
                    output.len().saturating_sub(reply_start),
                );
            }
            match step {
                StepResult::Next
                    if output.len() > OUTPUT_PAUSE_BYTES
                        && !extends_response(gateway, session, output.len()) =>
                {
                    gateway.service.note_allocation(output.len());
                    state.parser = RequestParser::default();
                    return (
                        Progress { consumed: parsed.end, needs_input: false },
                        ConnectionState::Ready,
                    );
                }
                StepResult::Next => {}
                StepResult::ParkAndRetry(park_reason) => {
                    state.parser = RequestParser::default();
                    return (Progress { consumed: parsed.start, needs_input: false }, park_reason);
                }
                StepResult::ParkAfter(park_reason) => {
                    state.parser = RequestParser::default();
                    return (Progress { consumed: parsed.end, needs_input: false }, park_reason);
                }
                StepResult::Close => {
                    session.transport.close_after_reply();
                    return (
                        Progress { consumed: input.len(), needs_input: true },
                        ConnectionState::Ready,
                    );
                }
            }
        }
        offset = chunk.end;
        match parse_stop {
            ParseStop::Incomplete => {
                return (Progress { consumed: offset, needs_input: true }, ConnectionState::Ready);
            }
            ParseStop::Invalid(_) if runner.has_joined_batch() => {
                state.parser = RequestParser::default();
                return (Progress { consumed: offset, needs_input: false }, ConnectionState::Batch);
            }
            ParseStop::Invalid(error) => {
                let text = format!("ERR {error}");
                Writer::new(output, session.options.protocol.get()).error(&text);
                gateway.stats.record_error("ERR");
                session.transport.close_after_reply();
                return (
                    Progress { consumed: input.len(), needs_input: true },
                    ConnectionState::Ready,
                );
            }
            ParseStop::More if !authenticated && output.len() > UNAUTHENTICATED_OUTPUT_PAUSE => {
                return (Progress { consumed: offset, needs_input: false }, ConnectionState::Ready);
            }
            ParseStop::More => {}
        }
    }
}

/// Records a dispatched command's request and reply sizes for the slot statistics, hot keys and
/// command logs. `reply_bytes` excludes replies that are produced later by a batch.
#[inline]
fn record_sizes(
    gateway: &Gateway,
    session: &Session,
    parsed: &ParsedCommand,
    input: &[u8],
    reply_bytes: usize,
) {
    let (instruments, request_bytes) = (&gateway.instruments, parsed.end - parsed.start);
    if instruments.tracks_key_usage()
        && let Some(command_index) = parsed.command_index
        && !is_counted_by_proxy(session, reply_bytes)
    {
        let (bytes_in, bytes_out) = (request_bytes as u64, reply_bytes as u64);
        let usage = ResourceUsage { bytes_in, bytes_out, ..ResourceUsage::default() };
        instruments.record_key_usage(
            gateway.registry.entry(command_index),
            &parsed.args(input),
            usage,
        );
    }
    let logs =
        [(&instruments.large_requests, request_bytes), (&instruments.large_replies, reply_bytes)];
    for (log, bytes) in logs {
        if log.reaches_threshold(bytes)
            && let Some(command_index) = parsed.command_index
            && !is_counted_by_proxy(session, reply_bytes)
        {
            let (entry, args) = (gateway.registry.entry(command_index), parsed.args(input));
            let executed = ExecutedCommand {
                session,
                entry,
                args,
                db: session.options.db.get(),
                duration: None,
            };
            gateway.instruments.log_large_command(log, bytes, &executed);
        }
    }
}

/// Whether a command of a standalone client is dispatched a second time, by its proxy.
#[cold]
fn is_counted_by_proxy(session: &Session, reply_bytes: usize) -> bool {
    session.standalone().is_some() && (reply_bytes == 0 || session.is_in_multi())
}
