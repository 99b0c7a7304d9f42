//! The internal command for consistency checks. The leader proposes it so that all replicas compute
//! a digest of their state at the same log entry.

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::effects::Effect;
use crate::command::spec::{Flags, Group, Spec};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;

pub(super) const COMMANDS: &[Command] = &[VERIFY];

/// QUORIS.VERIFY
const VERIFY: Command = Command {
    spec: Spec::new(
        "quoris.verify",
        Group::Server,
        "0.1.0",
        "Starts a consistency check among the replicas.",
    )
    .flags(Flags::INTERNAL.or(Flags::NOSCRIPT)),
    run: Run::Write(Propagation::Skip, verify),
};

fn verify(cx: &mut WriteCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result {
    cx.effects.list.push(Effect::Verify);
    reply.ok();
    Ok(())
}
