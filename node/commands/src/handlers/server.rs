//! TIME and SHUTDOWN.

use quoris_engine::spec::{Flags, Group, Spec, one_of, token};
use quoris_engine::{Args, Result, error};
use quoris_env::Exit;
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;
use tokio::time::Instant;

use crate::declare::{NodeCommand, NodeCx};

pub(super) const COMMANDS: &[NodeCommand] = &[TIME, SHUTDOWN];

/// TIME
const TIME: NodeCommand = NodeCommand::new(
    Spec::new("time", Group::Server, "2.6.0", "Returns the time of day.")
        .tips(&["nondeterministic_output"])
        .flags(Flags::FAST.or(Flags::LOADING).or(Flags::STALE)),
    time,
);

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`
const SHUTDOWN: NodeCommand = NodeCommand::new(
    Spec::new("shutdown", Group::Server, "1.0.0", "Transfers leadership and stops the node.")
        .redis_difference(
            "`SAVE`, `NOSAVE` and `FORCE` have no effect: every acknowledged write is already \
             in the log, and with `persistence none` nothing is saved. `ABORT` always fails, \
             because a shutdown cannot be canceled.",
        )
        .args(&[
            one_of("save", &[token("nosave", "NOSAVE"), token("save", "SAVE")]).optional(),
            token("now", "NOW").optional(),
            token("force", "FORCE").optional(),
            token("abort", "ABORT").optional(),
        ])
        .flags(
            Flags::ADMIN
                .or(Flags::NOSCRIPT)
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::NO_MULTI)
                .or(Flags::ALLOW_BUSY),
        ),
    shutdown,
);

fn time(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let now_us = cx.gateway.clock.unix_us();
    reply.array(2);
    reply.bulk_integer((now_us / 1_000_000) as i64);
    reply.bulk_integer((now_us % 1_000_000) as i64);
    Ok(Outcome::Done)
}

/// Every acknowledged write is already in the log, so there is nothing to save.
fn shutdown(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let (mut save_options, mut modifiers, mut abort_options) = (0, 0, 0);
    for arg in args.from(1) {
        match arg.to_ascii_lowercase().as_slice() {
            b"nosave" | b"save" => save_options += 1,
            b"now" | b"force" => modifiers += 1,
            b"abort" => abort_options += 1,
            _ => return Err(error::SYNTAX),
        }
    }
    if save_options > 1 || abort_options > 0 && save_options + modifiers > 0 {
        return Err(error::SYNTAX);
    }
    if abort_options > 0 {
        return Err(node_error::NO_SHUTDOWN);
    }
    let wants_save = !args.from(1).any(|arg| arg.eq_ignore_ascii_case(b"nosave"));
    if let Some(error) = cx.gateway.busy_error(Instant::now()).filter(|_| wants_save) {
        return Err(error);
    }
    cx.server.stop(Exit::Shutdown);
    // On success there is no reply; the connection just closes.
    Ok(Outcome::Async(Box::pin(std::future::pending())))
}
