//! The internal command behind `CLUSTER RESETTIME`. It is the only way to set back a shard's
//! replicated clock, which advances with the timestamps of its log entries.

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::spec::{Flags, Group, Spec, integer};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{NOT_INTEGER, Result};

pub(super) const COMMANDS: &[Command] = &[RESET_TIME];

/// `QUORIS.RESETTIME unix-time-milliseconds`
///
/// Takes effect at the end of the log entry. The leader must have removed everything that has
/// expired, which would otherwise become visible again.
const RESET_TIME: Command = Command {
    spec: Spec::new("quoris.resettime", Group::Server, "0.1.0", "Sets the shard's time back.")
        .args(&[integer("unix-time-milliseconds")])
        .flags(Flags::INTERNAL.or(Flags::NOSCRIPT)),
    run: Run::Write(Propagation::Skip, reset_time),
};

fn reset_time(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let target_ms = u64::try_from(options::integer(args.get(1))?).map_err(|_| NOT_INTEGER)?;
    cx.effects.time_reset_ms = Some(target_ms.min(cx.now_ms()));
    reply.ok();
    Ok(())
}
