//! `SLOWLOG`: recent commands that took longer than `slowlog-log-slower-than`.

use quoris_engine::spec::{Flags, Group, Spec, integer};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_gateway::observe::slowlog::CommandLog;
use quoris_gateway::registry::NodeReply;
use quoris_resp::{Reply, Writer, parse_i64};

use super::help;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope, reply_ok};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[SLOWLOG];

const FLAGS: Flags = Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE);
const ALL_NODES: &str = "request_policy:all_nodes";
const NONDETERMINISTIC: &str = "nondeterministic_output";

/// SLOWLOG subcommand
const SLOWLOG: NodeCommand = NodeCommand::container(
    Spec::new("slowlog", Group::Server, "2.2.12", "A container for slow log commands.")
        .complexity("Depends on subcommand."),
    subcommands![GET, HELP, LEN, RESET],
);

/// `SLOWLOG GET [count]`
const GET: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::with(merge_entries)),
    Spec::new("get", Group::Server, "2.2.12", "Returns the slow log's entries, newest first.")
        .sub_args(&[integer("count").optional()])
        .flags(FLAGS)
        .complexity("O(N) where N is the number of entries returned")
        .tips(&[ALL_NODES, NONDETERMINISTIC]),
    get,
)
.requirement(Requirement::Lease);

/// SLOWLOG HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("6.2.0"), |_, _, reply| {
        help::write_help(reply, "SLOWLOG", HELP_LINES)
    });

/// SLOWLOG LEN
const LEN: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::SUM),
    Spec::new("len", Group::Server, "2.2.12", "Returns the number of entries in the slow log.")
        .sub_args(&[])
        .flags(FLAGS)
        .tips(&[ALL_NODES, "response_policy:agg_sum", NONDETERMINISTIC]),
    |cx, _, reply| reply.count(cx.gateway.instruments.slowlog.borrow().len()),
)
.requirement(Requirement::None);

/// SLOWLOG RESET
const RESET: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    Spec::new("reset", Group::Server, "2.2.12", "Clears the slow log.")
        .sub_args(&[])
        .flags(FLAGS)
        .complexity("O(N) where N is the number of entries in the slowlog")
        .tips(&[ALL_NODES, "response_policy:all_succeeded"]),
    reset,
);

const HELP_LINES: &[&str] = &[
    "GET [<count>]",
    "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
    "    Entries are made of:",
    "    id, timestamp, time in microseconds, arguments array, client IP and port,",
    "    client name",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
];

const DEFAULT_COUNT: i64 = 10;

pub(super) const COUNT_TOO_LOW: CommandError =
    CommandError::fixed("ERR count should be greater than or equal to -1");

fn get(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let count = match (args.try_get(2), args.len()) {
        (None, _) => DEFAULT_COUNT,
        (Some(arg), 3) => parse_i64(arg).filter(|count| *count >= -1).ok_or(COUNT_TOO_LOW)?,
        _ => return Err(CommandError::subcommand_syntax("SLOWLOG", &args[1])),
    };
    write_entries(cx, &cx.gateway.instruments.slowlog.borrow(), count, reply);
    Ok(Outcome::Done)
}

/// Writes the newest `count` entries of a log, or all of them if `count` is negative.
pub(super) fn write_entries(cx: &NodeCx<'_>, log: &CommandLog, count: i64, reply: &mut Writer<'_>) {
    let count = usize::try_from(count).map_or(log.len(), |count| count.min(log.len()));
    reply.array(count);
    for entry in log.iter().take(count) {
        reply.array(6);
        // The time serves as an ID that increases across nodes.
        reply.integer(if cx.is_merged() { entry.at_us } else { entry.id } as i64);
        reply.integer((entry.at_us / 1_000_000) as i64);
        reply.integer(entry.duration_or_size as i64);
        reply.array(entry.args.len());
        entry.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(entry.peer.as_bytes());
        reply.bulk(&entry.client_name);
    }
}

fn reset(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.instruments.slowlog.borrow_mut().clear();
    reply_ok(reply)
}

pub(super) fn merge_entries(args: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let count = args.try_get(2).and_then(parse_i64).unwrap_or(DEFAULT_COUNT);
    let mut entries: Vec<_> = merge::elements(replies).collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(merge::integer_at(entry, 0)));
    entries.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    Reply::Array(entries)
}
