//! The internal command that gives an entry its allocation budget; see [`crate::growth`].

use quoris_resp::Writer;

use super::options;
use crate::command::{Args, Command, Run};
use crate::context::WriteCx;
use crate::error::Result;
use crate::growth::BUDGET_MIN;
use crate::spec::{Flags, Group, Spec, integer};
use crate::version::RESOURCE_LIMITS;

pub(super) const COMMANDS: &[Command] = &[BUDGET];

/// `QUORIS.BUDGET total [script-memory-limit]`
const BUDGET: Command = Command {
    spec: Spec::new(
        "quoris.budget",
        Group::Server,
        "0.1.0",
        "Limits the shard's running total of charged bytes for the rest of the entry.",
    )
    .args(&[integer("total"), integer("script-memory-limit").optional()])
    .min_engine_version(RESOURCE_LIMITS)
    .flags(Flags::INTERNAL.or(Flags::NOSCRIPT)),
    run: Run::Write(budget),
};

fn budget(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let total = u64::try_from(options::integer(args.get(1))?).unwrap_or(0);
    let limit = args.try_get(2).map(options::integer).transpose()?;
    cx.effects.script_memory_limit = limit.and_then(|bytes| usize::try_from(bytes).ok());
    let charged = cx.effects.charged_before + cx.effects.charged;
    let remaining = total.saturating_sub(charged);
    cx.effects.budget = Some(remaining.max(BUDGET_MIN));
    cx.effects.is_memory_exhausted = remaining < BUDGET_MIN;
    reply.ok();
    Ok(())
}
