//! Parses a connection's input and dispatches each command.
//!
//! Commands are parsed sixteen at a time and run in order. Each passes the checks of Redis's
//! `processCommand` in the same order: existence, arity, permissions, slot ownership and client
//! pause.
//!
//! ```text
//! reads            run immediately while this node holds the leader lease
//! writes           join the open batch; the connection is parked until it is applied
//! pipelined reads  that follow a write join the batch too, but are not logged
//! node commands    run immediately, or after the batch if they follow a write
//! ```
//!
//! A command that can be neither run nor rejected yet stops the pipeline. It stays in the input
//! buffer and is dispatched again when the connection is unparked.

mod admission;
mod chunk;
mod expiry;
mod rights;
mod route;
mod run;
mod script;
mod transaction;

use std::rc::Rc;

use quoris_engine::AHEAD;
use quoris_resp::{RequestParser, Writer};
use tokio::time::Instant;

pub(crate) use self::chunk::Chunk;
use self::chunk::{Found, Tail};
pub(crate) use self::route::slot_of;
use self::run::{Runner, Step};
use crate::gateway::Gateway;
use crate::observe::Ran;
use crate::observe::slots::SlotUse;
use crate::session::{Hold, ReplyMode, Session};

/// A pipeline pauses after producing this many bytes of output, until they are sent.
pub(crate) const OUTPUT_PAUSE: usize = 1 << 20;

/// Bytes of pending output at which an unauthenticated connection pauses. Also bounds its work per
/// event loop iteration.
const UNAUTHENTICATED_OUTPUT_PAUSE: usize = 4 << 10;

/// How much of a connection's input was processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) consumed: usize,
    /// The remaining input is an incomplete command.
    pub(crate) wants_more: bool,
}

/// Dispatches as much of `input` as possible. All of it was received before `now`.
pub(crate) fn process(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    input: &[u8],
    now: Instant,
) -> Progress {
    let mut output = gateway.output_of(session);
    session.running_bytes.set(input.len());
    let mut runner = Runner::new(gateway, session, now);
    let (progress, hold) = walk(gateway, session, input, &mut runner, &mut output);
    let has_batch = runner.finish();
    session.running_bytes.set(0);
    let has_output = !output.is_empty();
    gateway.output_to(session, output);
    let hold = if has_batch { Hold::Batch } else { hold };
    session.time_committed.set(false);
    if !matches!(hold, Hold::Lease | Hold::Expiry | Hold::Leader | Hold::InFlight) {
        session.leaderless.set(None);
    }
    if hold != Hold::Free {
        gateway.hold(session, hold);
    }
    // Output that precedes a batch is sent together with the batch's replies.
    if has_output && !has_batch {
        gateway.flusher.mark(session);
    }
    progress
}

fn walk(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    input: &[u8],
    runner: &mut Runner<'_>,
    output: &mut Vec<u8>,
) -> (Progress, Hold) {
    let mut chunk = gateway.chunk.borrow_mut();
    let mut at = 0;
    loop {
        // Before a client has authenticated, every command can change what is allowed next.
        let authenticated = session.authenticated.get();
        let most = if authenticated { AHEAD } else { 1 };
        let limits = quoris_resp::Limits { authenticated, ..gateway.limits.get() };
        let state = &mut *session.input.borrow_mut();
        let tail = chunk.parse(state, &limits, &gateway.registry, (input, at), most);
        chunk.prepare(&gateway.shard.engine.borrow(), &gateway.registry, input, session.db.get());
        for found in chunk.found() {
            let mark = output.len();
            let step = runner.step(found, input, output);
            if matches!(step, Step::Next | Step::Done(_)) {
                weigh(gateway, session, found, input, output.len().saturating_sub(mark));
            }
            match step {
                Step::Next if output.len() > OUTPUT_PAUSE => {
                    gateway.shard.note_allocation(output.len());
                    state.parser = RequestParser::default();
                    return (Progress { consumed: found.end, wants_more: false }, Hold::Free);
                }
                Step::Next => {}
                Step::Stop(hold) => {
                    state.parser = RequestParser::default();
                    return (Progress { consumed: found.start, wants_more: false }, hold);
                }
                Step::Done(hold) => {
                    state.parser = RequestParser::default();
                    return (Progress { consumed: found.end, wants_more: false }, hold);
                }
                Step::Close => {
                    session.close_after_reply();
                    return (Progress { consumed: input.len(), wants_more: true }, Hold::Free);
                }
            }
        }
        at = chunk.end;
        match tail {
            Tail::Incomplete => {
                return (Progress { consumed: at, wants_more: true }, Hold::Free);
            }
            Tail::Broken(_) if runner.has_batch() => {
                state.parser = RequestParser::default();
                return (Progress { consumed: at, wants_more: false }, Hold::Batch);
            }
            Tail::Broken(error) => {
                let text = format!("ERR {error}");
                Writer::new(output, session.protocol.get()).error(&text);
                gateway.stats.error("ERR");
                session.close_after_reply();
                return (Progress { consumed: input.len(), wants_more: true }, Hold::Free);
            }
            Tail::More if !authenticated && output.len() > UNAUTHENTICATED_OUTPUT_PAUSE => {
                return (Progress { consumed: at, wants_more: false }, Hold::Free);
            }
            Tail::More => {}
        }
    }
}

/// Records a dispatched command's request and reply sizes for the slot statistics, hot keys and
/// command logs. `reply` excludes replies that are produced later by a batch.
#[inline]
fn weigh(gateway: &Gateway, session: &Session, found: &Found, input: &[u8], reply: usize) {
    let (observe, request) = (&gateway.observe, found.end - found.start);
    if observe.charges()
        && let Some(number) = found.number
    {
        let (bytes_in, bytes_out) = (request as u64, reply as u64);
        let spent = SlotUse { bytes_in, bytes_out, ..SlotUse::default() };
        observe.charge(gateway.registry.entry(number), &found.args(input), spent);
    }
    let logs = [(&observe.large_requests, request), (&observe.large_replies, reply)];
    for (log, bytes) in logs {
        if log.wants(bytes)
            && let Some(number) = found.number
        {
            let (entry, args) = (gateway.registry.entry(number), found.args(input));
            let ran = Ran { session, entry, args, db: session.db.get(), time: None };
            gateway.note_large(log, bytes, &ran);
        }
    }
}

/// Applies `CLIENT REPLY`: discards the reply that starts at `reply_start` if the client suppressed
/// it.
#[inline]
pub(crate) fn silence(session: &Session, output: &mut Vec<u8>, mark: usize) {
    match session.reply_mode.get() {
        ReplyMode::On => {}
        ReplyMode::Off => output.truncate(mark),
        ReplyMode::Skip => {
            output.truncate(mark);
            session.reply_mode.set(ReplyMode::On);
        }
        ReplyMode::SkipNext => session.reply_mode.set(ReplyMode::Skip),
    }
}
