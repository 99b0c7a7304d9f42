//! `FCALL` and `FCALL_RO`.

use alloc::rc::Rc;

use quoris_resp::Writer;

use crate::command::context::{ReadCx, ScriptCx};
use crate::command::functions::Functions;
use crate::command::growth::MemoryGrowth;
use crate::command::scripting::{Script, ScriptParams};
use crate::command::spec::{AcrossShards, Arg, Group, ScriptRole, Spec, integer, key, string};
use crate::command::{Args, Command, Run};
use crate::commands::scripts::eval::{FLAGS, run_as_read, run_as_write};
use crate::error::{CommandError, Result};

pub(super) const COMMANDS: &[Command] = &[FCALL, FCALL_RO];

const ARGS: &[Arg] = &[
    string("function"),
    integer("numkeys"),
    key("key").optional().multiple(),
    string("arg").optional().multiple(),
];

const LOCAL_STATE_NOTE: &str = "A library's local variables belong to one node, and are reset by a failover, a restart, or when all libraries together exceed the script memory limit.";

/// `FCALL function numkeys [key ...] [arg ...]`
const FCALL: Command = Command {
    spec: Spec::new("fcall", Group::Scripting, "7.0.0", "Calls a function.")
        .args(ARGS)
        .complexity("Depends on the function that is executed.")
        .flags(FLAGS)
        .redis_difference(LOCAL_STATE_NOTE)
        .growth(MemoryGrowth::Unknown)
        .across_shards(AcrossShards::Copy)
        .script_role(ScriptRole::RunsFunction)
        .read_variant(&FCALL_RO),
    run: Run::Script(fcall),
};

/// `FCALL_RO` function numkeys [key ...] [arg ...]
const FCALL_RO: Command = Command {
    spec: Spec::new("fcall_ro", Group::Scripting, "7.0.0", "Calls a read-only function.")
        .args(ARGS)
        .complexity("Depends on the function that is executed.")
        .flags(FLAGS)
        .redis_difference(LOCAL_STATE_NOTE)
        .across_shards(AcrossShards::Copy)
        .script_role(ScriptRole::RunsFunction),
    run: Run::Read(fcall_ro),
};

const NOT_FOUND: CommandError = CommandError::fixed("ERR Function not found");
const INVALID_NUMKEYS: CommandError = CommandError::fixed("ERR Bad number of keys provided");

fn fcall(cx: &mut ScriptCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let function = find_function(&cx.entry.scripting().functions, &args)?;
    run_as_write(cx, &function, ScriptParams::parse(args, INVALID_NUMKEYS)?, reply)
}

fn fcall_ro(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let function = find_function(&cx.scripting.functions, &args)?;
    run_as_read(cx, &function, ScriptParams::parse(args, INVALID_NUMKEYS)?, reply)
}

fn find_function(functions: &Functions, args: &Args<'_>) -> Result<Rc<Script>> {
    functions.find(&args[1]).cloned().ok_or(NOT_FOUND)
}
