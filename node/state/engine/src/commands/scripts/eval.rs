//! `EVAL`, `EVALSHA` and their read-only variants.
//!
//! Scripts that may write run on the leader and use the replicated script cache. The scripts that
//! reads compile go into the node's local cache. The "host" is the Lua interpreter.

use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;

use quoris_resp::{Protocol, Writer};

use super::effects::CACHE;
use crate::command::context::{ReadCx, ScriptCx};
use crate::command::growth::MemoryGrowth;
use crate::command::scripting::{
    NO_REPLICAS, READ_ONLY_REPLICA, ReadDispatcher, ReadOnlyReason, Script, ScriptFlags,
    ScriptHost, ScriptParams, Scripting, Sha, WRITE_SCRIPT_IN_RO_COMMAND,
};
use crate::command::spec::{
    AcrossShards, Arg, Flags, Group, ScriptRole, Spec, integer, key, string,
};
use crate::command::{Args, Command, Run};
use crate::error::{CommandError, NOT_INTEGER, Result};
use crate::settings::Settings;

pub(in crate::commands) const FLAGS: Flags = Flags::NOSCRIPT
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLE_KEYS);

pub(super) const COMMANDS: &[Command] = &[EVAL, EVALSHA, EVAL_RO, EVALSHA_RO];

const KEYS_AND_ARGS: [Arg; 3] =
    [integer("numkeys"), key("key").optional().multiple(), string("arg").optional().multiple()];

/// `EVAL script numkeys [key ...] [arg ...]`
const EVAL: Command = Command {
    spec: Spec::new("eval", Group::Scripting, "2.6.0", "Executes a Lua script.")
        .args(&[string("script"), KEYS_AND_ARGS[0], KEYS_AND_ARGS[1], KEYS_AND_ARGS[2]])
        .complexity("Depends on the script that is executed.")
        .flags(FLAGS)
        .growth(MemoryGrowth::Unknown)
        .across_shards(AcrossShards::Copy)
        .script_role(ScriptRole::RunsSource)
        .read_variant(&EVAL_RO),
    run: Run::Script(eval),
};

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`
const EVALSHA: Command = Command {
    spec: Spec::new(
        "evalsha",
        Group::Scripting,
        "2.6.0",
        "Executes a cached script by its SHA-1 digest.",
    )
    .args(&[string("sha1"), KEYS_AND_ARGS[0], KEYS_AND_ARGS[1], KEYS_AND_ARGS[2]])
    .complexity("Depends on the script that is executed.")
    .flags(FLAGS)
    .growth(MemoryGrowth::Unknown)
    .across_shards(AcrossShards::Copy)
    .script_role(ScriptRole::RunsDigest)
    .read_variant(&EVALSHA_RO),
    run: Run::Script(evalsha),
};

/// `EVAL_RO` script numkeys [key ...] [arg ...]
const EVAL_RO: Command = Command {
    spec: Spec::new("eval_ro", Group::Scripting, "7.0.0", "Executes a read-only Lua script.")
        .args(&[string("script"), KEYS_AND_ARGS[0], KEYS_AND_ARGS[1], KEYS_AND_ARGS[2]])
        .complexity("Depends on the script that is executed.")
        .redis_difference(
            "Runs as a read, so the script is cached for `EVALSHA_RO` only on this node.",
        )
        .flags(FLAGS)
        .across_shards(AcrossShards::Copy)
        .script_role(ScriptRole::RunsSource),
    run: Run::Read(eval_ro),
};

/// `EVALSHA_RO` sha1 numkeys [key ...] [arg ...]
const EVALSHA_RO: Command = Command {
    spec: Spec::new(
        "evalsha_ro",
        Group::Scripting,
        "7.0.0",
        "Executes a cached read-only script by its SHA-1 digest.",
    )
    .args(&[string("sha1"), KEYS_AND_ARGS[0], KEYS_AND_ARGS[1], KEYS_AND_ARGS[2]])
    .complexity("Depends on the script that is executed.")
    .flags(FLAGS)
    .across_shards(AcrossShards::Copy)
    .script_role(ScriptRole::RunsDigest),
    run: Run::Read(evalsha_ro),
};

const NO_SCRIPT: CommandError =
    CommandError::fixed("NOSCRIPT No matching script. Please use EVAL.");
const SCRIPT_OOM: CommandError = CommandError::fixed(
    "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
);
const NO_CLUSTER: CommandError =
    CommandError::fixed("ERR Can not run script on cluster, 'no-cluster' flag is set.");

/// Length of a SHA-1 digest in hexadecimal.
const SHA_HEX_LEN: usize = 40;

fn eval(cx: &mut ScriptCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let parameters = ScriptParams::parse(args, NOT_INTEGER)?;
    let cached = cx.entry.scripting().cache.touch(&Sha::digest(&args[1]));
    if let Some(script) = cached {
        return run_as_write(cx, &script, parameters, reply);
    }
    let script = Rc::new(Script::new(&args[1])?);
    cx.with_host(|_, host| compile(host, &script))?;
    let result = run_as_write(cx, &script, parameters, reply);
    // Caching is a write, which a script that is stopped should not have to roll back.
    if !cx.control().is_some_and(|it| it.was_stopped()) {
        add_to_cache(cx, &script);
    }
    result
}

fn add_to_cache(cx: &mut ScriptCx<'_>, script: &Script) {
    let victims: Vec<_> = cx.entry.scripting().cache.victims().iter().map(Sha::hex).collect();
    let arguments =
        [b"EVAL", &*script.source].into_iter().chain(victims.iter().map(|sha| &sha[..]));
    let mut discarded = Vec::new();
    // If the entry is full, the script stays out of the cache and `EVALSHA` reports that.
    let _ = cx.write_internal(&CACHE, arguments, &mut Writer::new(&mut discarded, Protocol::Resp2));
}

fn evalsha(cx: &mut ScriptCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (sha, parameters) = parse_evalsha(args)?;
    let script = sha.and_then(|sha| cx.entry.scripting().cache.touch(&sha)).ok_or(NO_SCRIPT)?;
    run_as_write(cx, &script, parameters, reply)
}

fn eval_ro(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let parameters = ScriptParams::parse(args, NOT_INTEGER)?;
    let script = if let Some(script) = find_for_read(cx, &Sha::digest(&args[1])) {
        script
    } else {
        let script = Rc::new(Script::new(&args[1])?);
        compile(&mut *cx.scripting.borrow_host()?, &script)?;
        cx.scripting.local_cache.borrow_mut().insert_evaluated_local(script.clone());
        script
    };
    run_as_read(cx, &script, parameters, reply)
}

fn evalsha_ro(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (sha, parameters) = parse_evalsha(args)?;
    let script = sha.and_then(|sha| find_for_read(cx, &sha)).ok_or(NO_SCRIPT)?;
    run_as_read(cx, &script, parameters, reply)
}

/// Parses the digest and parameters of `EVALSHA`. A digest of the wrong length fails before the
/// other arguments are checked.
fn parse_evalsha(args: Args<'_>) -> Result<(Option<Sha>, ScriptParams<'_>)> {
    if args[1].len() != SHA_HEX_LEN {
        return Err(NO_SCRIPT);
    }
    Ok((Sha::parse(&args[1]), ScriptParams::parse(args, NOT_INTEGER)?))
}

/// Looks up a script for a read: first in the replicated cache, then in this node's local cache.
fn find_for_read(cx: &ReadCx<'_>, sha: &Sha) -> Option<Rc<Script>> {
    let cached = cx.scripting.cache.get(sha);
    cached.or_else(|| cx.scripting.local_cache.borrow().touch(sha))
}

pub(in crate::commands) fn run_as_write(
    cx: &mut ScriptCx<'_>,
    script: &Rc<Script>,
    parameters: ScriptParams<'_>,
    reply: &mut Writer<'_>,
) -> Result {
    check_no_cluster_flag(&cx.entry.settings(), &cx.entry.scripting(), script.flags)?;
    if cx.entry.settings().out_of_memory && script.flags.is_denyoom() {
        return Err(SCRIPT_OOM);
    }
    cx.with_host(|cx, host| cx.entry.run(host, script, parameters, reply))
}

pub(in crate::commands) fn run_as_read(
    cx: &ReadCx<'_>,
    script: &Rc<Script>,
    parameters: ScriptParams<'_>,
    reply: &mut Writer<'_>,
) -> Result {
    check_no_cluster_flag(cx.settings, cx.scripting, script.flags)?;
    if script.flags.declares_writes() {
        match cx.scripting.reads.read_only_reason() {
            ReadOnlyReason::Declared => return Err(WRITE_SCRIPT_IN_RO_COMMAND),
            ReadOnlyReason::NotLeader => return Err(READ_ONLY_REPLICA),
            ReadOnlyReason::NoReplicas => return Err(NO_REPLICAS),
        }
    }
    let mut dispatcher = ReadDispatcher::new(cx, &parameters);
    cx.scripting.borrow_host()?.run(script, parameters, &mut dispatcher, reply)
}

fn check_no_cluster_flag(settings: &Settings, scripting: &Scripting, flags: ScriptFlags) -> Result {
    let is_rejected = settings.multi_shard
        && flags.has(ScriptFlags::NO_CLUSTER)
        && !scripting.hooks.as_ref().is_some_and(|it| it.has_standalone_client());
    if is_rejected { Err(NO_CLUSTER) } else { Ok(()) }
}

pub(super) fn compile(host: &mut dyn ScriptHost, script: &Rc<Script>) -> Result {
    host.compile(script).map_err(|message| {
        CommandError::text(format!("ERR Error compiling script (new function): {message}"))
    })
}
