//! CLIENT PAUSE and CLIENT UNPAUSE.

use std::time::Duration;

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Traits, integer, one_of, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::{Outcome, Pause, node_error};
use quoris_resp::{Writer, parse_i64};
use tokio::time::Instant;

use super::{ADMIN, subcommand_spec};
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};

/// About 32 years. The cap keeps the deadline from overflowing.
const PAUSE_MAX: Duration = Duration::from_secs(1_000_000_000);

/// `CLIENT PAUSE timeout [WRITE | ALL]`
pub(super) const PAUSE: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("pause", "3.0.0", "Suspends command processing.")
        .sub_args(&[
            integer("timeout"),
            one_of("mode", &[token("write", "WRITE"), token("all", "ALL")]).optional(),
        ])
        .redis_difference(
            "`ALL` does not suspend `CLIENT UNPAUSE`, nor the commands that set up a connection: \
             `AUTH`, `HELLO`, `SELECT`, `CLIENT SETINFO` and `CLIENT SETNAME`.",
        )
        .flags(ADMIN),
    pause,
);

/// CLIENT UNPAUSE
pub(super) const UNPAUSE: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("unpause", "6.2.0", "Resumes paused clients.")
        .flags(ADMIN)
        .complexity("O(N) Where N is the number of paused clients")
        .traits(Traits::IGNORES_PAUSE),
    unpause,
);

const BAD_MODE: CommandError = CommandError::fixed("ERR CLIENT PAUSE mode must be WRITE or ALL");

fn pause(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    if args.len() > 4 {
        return Err(CommandError::subcommand_syntax("CLIENT", &args[1]));
    }
    let writes_only = match args.try_get(3).map(Keyword::new).as_deref() {
        None | Some(b"all") => false,
        Some(b"write") => true,
        Some(_) => return Err(BAD_MODE),
    };
    let millis = parse_i64(&args[2]).ok_or(node_error::BAD_TIMEOUT)?;
    let millis = u64::try_from(millis).map_err(|_| node_error::NEGATIVE_TIMEOUT)?;
    if millis > i64::MAX as u64 - cx.gateway.clock.unix_ms() {
        return Err(error::TIMEOUT_OUT_OF_RANGE);
    }
    let deadline = Instant::now() + Duration::from_millis(millis).min(PAUSE_MAX);
    cx.gateway.parked.pause(if writes_only {
        Pause::Writes(deadline)
    } else {
        Pause::All(deadline)
    });
    reply_ok(reply)
}

fn unpause(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.parked.unpause();
    reply_ok(reply)
}
