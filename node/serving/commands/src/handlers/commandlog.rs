//! `COMMANDLOG`: recent commands that were slow or had a large request or reply.

use std::cell::RefCell;

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Arg, Flags, Group, Spec, Traits, integer, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_gateway::observe::Instruments;
use quoris_gateway::observe::slowlog::CommandLog;
use quoris_resp::{Writer, parse_i64};

use super::help;
use super::slowlog::{COUNT_TOO_LOW, merge_entries, write_entries};
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope, reply_ok};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[COMMANDLOG];

const FLAGS: Flags = Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE);
const ALL_NODES: &str = "request_policy:all_nodes";
const NONDETERMINISTIC: &str = "nondeterministic_output";
const TYPE: Arg = string("type");

/// COMMANDLOG subcommand
const COMMANDLOG: NodeCommand = NodeCommand::container(
    Spec::new("commandlog", Group::Server, "8.1.0", "A container for command log commands.")
        .complexity("Depends on subcommand."),
    subcommands![GET, HELP, LEN, RESET],
);

/// COMMANDLOG GET count type
const GET: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::with(merge_entries)),
    Spec::new("get", Group::Server, "8.1.0", "Returns the entries of a command log, newest first.")
        .sub_args(&[integer("count"), TYPE])
        .flags(FLAGS)
        .complexity("O(N) where N is the number of entries returned")
        .tips(&[ALL_NODES, NONDETERMINISTIC])
        .traits(Traits::OBSERVER_POLL),
    get,
)
.requirement(Requirement::Lease);

/// COMMANDLOG HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("8.1.0"), |_, _, reply| {
        help::write_help(reply, "COMMANDLOG", HELP_LINES)
    });

/// COMMANDLOG LEN type
const LEN: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::SUM),
    Spec::new("len", Group::Server, "8.1.0", "Returns the number of entries in a command log.")
        .sub_args(&[TYPE])
        .flags(FLAGS)
        .tips(&[ALL_NODES, "response_policy:agg_sum", NONDETERMINISTIC]),
    len,
)
.requirement(Requirement::None);

/// COMMANDLOG RESET type
const RESET: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    Spec::new("reset", Group::Server, "8.1.0", "Clears a command log.")
        .sub_args(&[TYPE])
        .flags(FLAGS)
        .complexity("O(N) where N is the number of entries in the commandlog")
        .tips(&[ALL_NODES, "response_policy:all_succeeded"]),
    reset,
);

const HELP_LINES: &[&str] = &[
    "GET <count> <type>",
    "    Return top <count> entries of the specified <type> from the commandlog (-1 mean all).",
    "    Entries are made of:",
    "    id, timestamp,",
    "        time in microseconds for type of slow,",
    "        or size in bytes for type of large-request,",
    "        or size in bytes for type of large-reply",
    "    arguments array, client IP and port,",
    "    client name",
    "LEN <type>",
    "    Return the length of the specified type of commandlog.",
    "RESET <type>",
    "    Reset the specified type of commandlog.",
];

const BAD_TYPE: CommandError = CommandError::fixed(
    "ERR type should be one of the following: slow, large-request, large-reply",
);

/// Returns the log of the named type. `slow` is the same log that `SLOWLOG` shows.
fn select_log<'a>(
    instruments: &'a Instruments,
    log_type: &[u8],
) -> Result<&'a RefCell<CommandLog>> {
    match &*Keyword::new(log_type) {
        b"slow" => Ok(&instruments.slowlog),
        b"large-request" => Ok(&instruments.large_requests.log),
        b"large-reply" => Ok(&instruments.large_replies.log),
        _ => Err(BAD_TYPE),
    }
}

fn get(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let count = parse_i64(&args[2]).filter(|count| *count >= -1).ok_or(COUNT_TOO_LOW)?;
    write_entries(cx, &select_log(&cx.gateway.instruments, &args[3])?.borrow(), count, reply);
    Ok(Outcome::Done)
}

fn len(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.count(select_log(&cx.gateway.instruments, &args[2])?.borrow().len());
    Ok(Outcome::Done)
}

fn reset(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    select_log(&cx.gateway.instruments, &args[2])?.borrow_mut().clear();
    reply_ok(reply)
}
