//! `SCRIPT KILL`, `FUNCTION KILL` and `FUNCTION STATS`.

use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::registry::{
    DispatchRules, Merge, NodeReply, Required, Requirement, ShardMerge,
};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::{Reply, Writer};
use quoris_shard_api::{Scripts as _, StopScriptError, parse_spans};

use crate::all_nodes::merge;
use crate::declare::{Handler, NodeCx, Scope};

/// Container name, subcommand name, scope and handler.
pub(crate) type NodeSubcommand = (&'static str, &'static str, Scope, Handler);

/// Subcommands that the engine declares but the node handles, because only it knows the running
/// script.
pub(crate) const NODE_SUBCOMMANDS: &[NodeSubcommand] = &[
    ("script", "kill", Scope::AllShards(ShardMerge::OneSucceeded), |cx, _, _| {
        kill(cx, /* is_function */ false)
    }),
    ("function", "kill", Scope::AllShards(ShardMerge::OneSucceeded), |cx, _, _| {
        kill(cx, /* is_function */ true)
    }),
    (
        "function",
        "stats",
        Scope::AllNodes(Merge { combine: merge_stats, required: Required::None }),
        function_stats,
    ),
];

/// An operator must be able to stop a script without a quorum.
pub(crate) const RULES: DispatchRules =
    DispatchRules { requirement: Some(Requirement::None), ..DispatchRules::ORDINARY };

const NOT_BUSY: CommandError = CommandError::fixed("NOTBUSY No scripts in execution right now.");

const UNKILLABLE: CommandError = CommandError::fixed(
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can \
     either wait the script termination or kill the server in a hard way using the SHUTDOWN \
     NOSAVE command.",
);

fn kill(cx: &NodeCx<'_>, is_function: bool) -> Result<Outcome> {
    let running = cx.server.service.running_script();
    if let Some(running) = running.filter(|it| it.is_function != is_function) {
        return Err(node_error::busy(running.is_function));
    }
    cx.defer(async move |cx| {
        let service = &cx.server.service;
        let result = match running {
            Some(running) => service.kill_script(running).await,
            None => Err(StopScriptError::NotRunning),
        };
        match result {
            Err(StopScriptError::OnlyCopy) => Err(UNKILLABLE),
            Err(StopScriptError::NotRunning) if !service.kill_waiting_script(is_function) => {
                Err(NOT_BUSY)
            }
            _ => cx.reply(|reply| reply.simple("OK")),
        }
    })
}

fn function_stats(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let service = &cx.server.service;
    let running = service.running_script();
    if running.is_some_and(|running| !running.is_function) {
        return Err(node_error::busy(false));
    }
    reply.map(2);
    reply.bulk(b"running_script");
    if let Some(running) = running {
        let request = service.running_function_request();
        let spans = parse_spans(&request);
        let args = Args::new(&request, &spans);
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(&args[1]);
        reply.bulk(b"command");
        reply.array(args.len());
        args.from(0).for_each(|arg| reply.bulk(arg));
        reply.bulk(b"duration_ms");
        reply.integer(running.started_at.elapsed().as_millis() as i64);
    } else {
        reply.null();
    }
    service.write_function_engines(reply);
    Ok(Outcome::Done)
}

/// Prefers a node that is running a function.
fn merge_stats(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let is_idle = |reply: &Reply| merge::field(reply, "running_script").is_none_or(Reply::is_null);
    replies.into_iter().map(|it| it.reply).min_by_key(is_idle).unwrap_or(Reply::Null)
}
