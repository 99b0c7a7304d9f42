//! `XTRIM`.

use quoris_resp::Writer;

use super::trim_options::{self, Options};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::propagation::rewrite;
use crate::command::spec::{Group, KeyAccess, Spec, block, key};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result, SYNTAX};
use crate::types::Stream;

pub(super) const COMMANDS: &[Command] = &[XTRIM];

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
const XTRIM: Command = Command {
    spec: Spec::new("xtrim", Group::Stream, "5.0.0", "Removes the oldest entries of a stream.")
        .args(&[
            key("key").access(KeyAccess::DELETE_PART),
            block(
                "trim",
                &[
                    trim_options::STRATEGY,
                    trim_options::OPERATOR,
                    trim_options::THRESHOLD,
                    trim_options::LIMIT,
                    trim_options::REFERENCE_POLICY_ARG,
                ],
            ),
        ])
        .tips(&["nondeterministic_output"])
        .complexity("O(N), with N being the number of evicted entries. Constant times are very small however, since entries are organized in macro nodes containing multiple entries that can be released with a single deallocation."),
    run: Run::Write(Propagation::Rewritten(rewrite::xtrim), xtrim),
};

const NO_STRATEGY: CommandError =
    CommandError::fixed("ERR syntax error, XTRIM must be called with a trimming strategy");

fn xtrim(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (options, end) = Options::parse(&args, false)?;
    if end < args.len() || options.no_mkstream {
        return Err(SYNTAX);
    }
    let trim = match options.trim_operation(cx) {
        _ if options.has_no_strategy() => return Err(NO_STRATEGY),
        trim => trim?.expect("a trimming strategy was given"),
    };
    let key = cx.key(&args, 1);
    let removed = cx.get_mut::<Stream>(&key)?.map(|stream| stream.trim(trim)).unwrap_or_default();
    reply.integer(removed.len() as i64);
    if !removed.is_empty() {
        cx.note_trimmed(removed.ids());
        cx.discard(removed);
        cx.record_change(&key, EventClass::Stream, "xtrim");
    }
    Ok(())
}
