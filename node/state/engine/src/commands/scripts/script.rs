//! `SCRIPT`: management of the script cache.
//!
//! The shard's cache is replicated through the log. Each node also has a local cache for scripts
//! that it compiled outside the log.

use alloc::rc::Rc;

use quoris_resp::Writer;

use super::effects::CACHE;
use super::eval::compile;
use crate::command::context::{ReadCx, ScriptCx, WriteCx};
use crate::command::growth::MemoryGrowth;
use crate::command::scripting::{Script, Sha};
use crate::command::spec::{
    DataScope, Flags, Group, ScriptRole, ShardMerge, Spec, Traits, one_of, string, token,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::commands::{FLUSH_MODE, help};
use crate::error::{CommandError, Result};

pub(super) const COMMANDS: &[Command] = &[SCRIPT];

/// SCRIPT subcommand
const SCRIPT: Command = Command {
    spec: Spec::new("script", Group::Scripting, "2.6.0", "Manages the script cache.").arity(-2),
    run: Run::Container(&[DEBUG, EXISTS, FLUSH, HELP, KILL, LOAD, SHOW]),
};

/// SCRIPT DEBUG <YES | SYNC | NO>
const DEBUG: Command = Command {
    spec: Spec::new(
        "debug",
        Group::Scripting,
        "3.2.0",
        "Sets the script debug mode. Only NO is supported.",
    )
    .sub_args(&[one_of("mode", &[token("yes", "YES"), token("sync", "SYNC"), token("no", "NO")])])
    .flags(Flags::NOSCRIPT)
    .scope(DataScope::AnyShard),
    run: Run::Read(debug),
};

/// `SCRIPT EXISTS sha1 [sha1 ...]`
const EXISTS: Command = Command {
    spec: Spec::new("exists", Group::Scripting, "2.6.0", "Checks whether scripts exist in the cache.")
        .sub_args(&[string("sha1").multiple()])
        .complexity("O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).")
        .flags(Flags::NOSCRIPT)
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .scope(DataScope::AllShards(ShardMerge::LogicalAnd))
        .script_role(ScriptRole::LooksUp),
    run: Run::Read(exists),
};

/// `SCRIPT FLUSH [ASYNC | SYNC]`
const FLUSH: Command = Command {
    spec: FLUSH_LOCAL.spec.read_variant(&FLUSH_LOCAL),
    run: Run::Write(Propagation::Skip, flush),
};

const FLUSH_LOCAL: Command = Command {
    spec: Spec::new("flush", Group::Scripting, "2.6.0", "Removes all scripts from the cache.")
        .sub_args(&[FLUSH_MODE])
        .complexity("O(N) with N being the number of scripts in cache")
        .redis_difference(
            "On a node that is not the shard leader, removes only the scripts cached locally \
             on that node.",
        )
        .flags(Flags::NOSCRIPT)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .scope(DataScope::AllShards(ShardMerge::AllSucceeded))
        .script_role(ScriptRole::Flushes),
    run: Run::Read(flush_local),
};

/// SCRIPT HELP
const HELP: Command = Command {
    spec: help::spec(Group::Scripting, "5.0.0"),
    run: Run::Read(|_, _, reply| help::write(reply, HELP_TEXT)),
};

/// SCRIPT KILL
const KILL: Command = Command {
    spec: Spec::new("kill", Group::Scripting, "2.6.0", "Terminates the running script.").redis_difference("A script that has written is killed too. Its writes are rolled back, which can cost a failover.")
        .sub_args(&[])
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .scope(DataScope::Node)
        .traits(Traits::ANSWERS_PEERS)
        .script_role(ScriptRole::Kills),
    run: Run::Read(kill),
};

/// SCRIPT LOAD script
const LOAD: Command =
    Command { spec: LOAD_LOCAL.spec.read_variant(&LOAD_LOCAL), run: Run::Script(load) };

const LOAD_LOCAL: Command = Command {
    spec: Spec::new("load", Group::Scripting, "2.6.0", "Loads a script into the cache.")
        .sub_args(&[string("script")])
        .complexity("O(N) with N being the length in bytes of the script body.")
        .redis_difference(
            "On a node that is not the shard leader, the script is cached only locally.",
        )
        .flags(Flags::NOSCRIPT.or(Flags::STALE))
        .growth(MemoryGrowth::Unknown)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .scope(DataScope::AllShards(ShardMerge::AllSucceeded))
        .script_role(ScriptRole::Loads),
    run: Run::Read(load_local),
};

/// SCRIPT SHOW sha1
const SHOW: Command = Command {
    spec: Spec::new("show", Group::Scripting, "8.0.0", "Returns the source of a cached script.")
        .sub_args(&[string("sha1")])
        .flags(Flags::NOSCRIPT)
        .scope(DataScope::AllShards(ShardMerge::OneSucceeded)),
    run: Run::Read(show),
};

const NO_SUCH_SCRIPT: CommandError = CommandError::fixed("NOSCRIPT No matching script.");
const NOT_BUSY: CommandError = CommandError::fixed("NOTBUSY No scripts in execution right now.");
const INVALID_FLUSH_MODE: CommandError =
    CommandError::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
const DEBUG_UNSUPPORTED: CommandError =
    CommandError::fixed("ERR the script debugger is not supported");
const INVALID_DEBUG_MODE: CommandError = CommandError::fixed("ERR Use SCRIPT DEBUG YES/SYNC/NO");

const HELP_TEXT: &[&str] = &[
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DEBUG (YES|SYNC|NO)",
    "    Set the debug mode for subsequent scripts executed.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return information about the existence of the scripts in the script cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Flush the Lua scripts cache. Very dangerous on replicas.",
    "    When called without the optional mode argument, the behavior is determined by the",
    "    lazyfree-lazy-user-flush configuration directive. Valid modes are:",
    "    * ASYNC: Asynchronously flush the scripts cache.",
    "    * SYNC: Synchronously flush the scripts cache.",
    "KILL",
    "    Kill the currently executing Lua script.",
    "LOAD <script>",
    "    Load a script into the scripts cache without executing it.",
    "SHOW <sha1>",
    "    Return the text of a script in the script cache.",
    "HELP",
    "    Print this help.",
];

fn debug(_: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    match &*args.keyword(2) {
        b"no" => {
            reply.ok();
            Ok(())
        }
        b"yes" | b"sync" => Err(DEBUG_UNSUPPORTED),
        _ => Err(INVALID_DEBUG_MODE),
    }
}

fn exists(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.array(args.len() - 2);
    for arg in args.from(2) {
        // Locally cached scripts count if they were loaded explicitly or are declared read-only.
        let is_cached = Sha::parse(arg).is_some_and(|sha| {
            cx.scripting.cache.get(&sha).is_some()
                || cx.scripting.local_cache.borrow().is_pinned(&sha)
                || cx.scripting.declares_no_writes(ScriptRole::RunsDigest, arg)
        });
        reply.integer(is_cached.into());
    }
    Ok(())
}

fn flush(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    options::check_flush_mode(&args, 2, INVALID_FLUSH_MODE)?;
    cx.scripting.flush_scripts();
    reply.ok();
    Ok(())
}

/// Reached only inside a transaction, where no script can be running concurrently.
pub(in crate::commands) fn kill(_: &ReadCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result {
    Err(NOT_BUSY)
}

fn load(cx: &mut ScriptCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let script = Rc::new(Script::new(&args[2])?);
    if cx.entry.scripting().cache.is_pinned(&script.sha) {
        reply.bulk(&script.sha.hex());
        return Ok(());
    }
    cx.with_host(|_, host| compile(host, &script))?;
    cx.write_internal(&CACHE, [b"LOAD", args.get(2)], reply)
}

/// `SCRIPT LOAD` into this node's local cache, without replication.
fn load_local(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let script = Rc::new(Script::new(&args[2])?);
    compile(&mut *cx.scripting.borrow_host()?, &script)?;
    reply.bulk(&script.sha.hex());
    cx.scripting.local_cache.borrow_mut().insert_pinned_local(script);
    Ok(())
}

/// `SCRIPT FLUSH` of this node's local cache, without replication.
fn flush_local(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    options::check_flush_mode(&args, 2, INVALID_FLUSH_MODE)?;
    cx.scripting.local_cache.take();
    cx.scripting.evaluated.clear();
    reply.ok();
    Ok(())
}

fn show(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let script = Sha::parse(&args[2]).and_then(|sha| cx.scripting.cache.get(&sha));
    reply.bulk(&script.ok_or(NO_SUCH_SCRIPT)?.source);
    Ok(())
}
