//! `PUBSUB`: introspection of this node's subscriptions, or on the standalone port of the
//! cluster's.

use quoris_engine::spec::{Flags, Spec, pattern, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_gateway::session::Kind;
use quoris_resp::Writer;

use super::{FLAGS, SHARD_CHANNEL, pubsub_spec};
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::handlers::help;
use crate::subcommands;

/// PUBSUB subcommand
pub(super) const PUBSUB: NodeCommand = NodeCommand::container(
    pubsub_spec("pubsub", "2.8.0", "A container for pub/sub introspection commands.")
        .complexity("Depends on subcommand."),
    subcommands![CHANNELS, HELP, NUMPAT, NUMSUB, SHARDCHANNELS, SHARDNUMSUB],
);

const fn subcommand_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    pubsub_spec(name, since, summary).sub_args(&[]).flags(FLAGS)
}

/// `PUBSUB CHANNELS [pattern]`
const CHANNELS: NodeCommand = NodeCommand::new(
    Scope::Special,
    subcommand_spec("channels", "2.8.0", "Lists the channels that have subscribers.")
        .sub_args(&[pattern("pattern").optional()])
        .complexity("O(N) where N is the number of active channels, and assuming constant time pattern matching (relatively short channels and patterns)"),
    |cx, args, reply| list_channels(cx, Kind::Channel, args, reply),
);

/// PUBSUB HELP
const HELP: NodeCommand = NodeCommand::new(
    Scope::Connection,
    subcommand_spec("help", "6.2.0", "Lists the subcommands.")
        .flags(Flags::LOADING.or(Flags::STALE)),
    |_, _, reply| help::write_help(reply, "PUBSUB", HELP_LINES),
);

/// PUBSUB NUMPAT
const NUMPAT: NodeCommand = NodeCommand::infallible(
    Scope::Special,
    subcommand_spec("numpat", "2.8.0", "Counts the patterns that have subscribers."),
    |cx, _, reply| reply.count(cx.gateway.pubsub.names(cx.session, Kind::Pattern, None).len()),
);

/// `PUBSUB NUMSUB [channel [channel ...]]`
const NUMSUB: NodeCommand = NodeCommand::new(
    Scope::Special,
    subcommand_spec("numsub", "2.8.0", "Counts the subscribers of channels.")
        .sub_args(&[string("channel").optional().multiple()])
        .complexity("O(N) for the NUMSUB subcommand, where N is the number of requested channels"),
    |cx, args, reply| count_subscribers(cx, Kind::Channel, args, reply),
);

/// `PUBSUB SHARDCHANNELS [pattern]`
const SHARDCHANNELS: NodeCommand = NodeCommand::new(
    Scope::Special,
    subcommand_spec("shardchannels", "7.0.0", "Lists the shard channels that have subscribers.")
        .sub_args(&[pattern("pattern").optional()])
        .complexity("O(N) where N is the number of active shard channels, and assuming constant time pattern matching (relatively short shard channels)."),
    |cx, args, reply| list_channels(cx, Kind::Shard, args, reply),
);

/// `PUBSUB SHARDNUMSUB [shardchannel [shardchannel ...]]`
const SHARDNUMSUB: NodeCommand = NodeCommand::new(
    Scope::Special,
    subcommand_spec("shardnumsub", "7.0.0", "Counts the subscribers of shard channels.")
        .sub_args(&[SHARD_CHANNEL.optional().multiple()])
        .complexity("O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels"),
    |cx, args, reply| count_subscribers(cx, Kind::Shard, args, reply),
);

const HELP_LINES: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    Return the currently active channels matching a <pattern> (default: '*').",
    "NUMPAT",
    "    Return number of subscriptions to patterns.",
    "NUMSUB [<channel> ...]",
    "    Return the number of subscribers for the specified channels, excluding",
    "    pattern subscriptions(default: no channels).",
    "SHARDCHANNELS [<pattern>]",
    "    Return the currently active shard level channels matching a <pattern> (default: '*').",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Return the number of subscribers for the specified shard level channel(s)",
];

fn list_channels(
    cx: &NodeCx<'_>,
    kind: Kind,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax("PUBSUB", &args[1]));
    }
    let names = cx.gateway.pubsub.names(cx.session, kind, args.try_get(2));
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(Outcome::Done)
}

fn count_subscribers(
    cx: &NodeCx<'_>,
    kind: Kind,
    args: Args<'_>,
    reply: &mut Writer<'_>,
) -> Result<Outcome> {
    reply.array((args.len() - 2) * 2);
    for name in args.from(2) {
        reply.bulk(name);
        reply.count(cx.gateway.pubsub.subscriber_count(cx.session, kind, name));
    }
    Ok(Outcome::Done)
}
