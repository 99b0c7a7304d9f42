//! `LATENCY`: events that exceeded `latency-monitor-threshold`, and per-command histograms.

use std::collections::BTreeMap;

use quoris_engine::spec::{Flags, Group, Spec, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::registry::{CommandEntry, NodeReply};
use quoris_gateway::{CommandStats, Outcome};
use quoris_resp::{Reply, Writer};
use quoris_types::latency::Histogram;

use super::help;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[LATENCY];

const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE);
const SPECIAL_TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];

const fn subcommand_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Server, since, summary).sub_args(&[]).flags(FLAGS).tips(SPECIAL_TIPS)
}

/// LATENCY subcommand
const LATENCY: NodeCommand = NodeCommand::container(
    Spec::new("latency", Group::Server, "2.8.13", "A container for latency diagnostics commands.")
        .complexity("Depends on subcommand."),
    subcommands![DOCTOR, GRAPH, HELP, HISTOGRAM, HISTORY, LATEST, RESET],
);

/// LATENCY DOCTOR
const DOCTOR: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::TEXT_BY_NODE),
    subcommand_spec("doctor", "2.8.13", "Returns a human-readable latency report."),
    doctor,
);

/// LATENCY GRAPH event
const GRAPH: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::with(merge_graphs)),
    subcommand_spec("graph", "2.8.13", "Returns a latency graph for an event.")
        .sub_args(&[string("event")]),
    graph,
);

/// LATENCY HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("2.8.13"), |_, _, reply| {
        help::write_help(reply, "LATENCY", HELP_LINES)
    });

/// `LATENCY HISTOGRAM [command ...]`
const HISTOGRAM: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::with(merge_histograms)),
    subcommand_spec("histogram", "7.0.0", "Returns the latency distribution of commands.")
        .sub_args(&[string("command").optional().multiple()])
        .complexity(
            "O(N) where N is the number of commands with latency information being retrieved.",
        ),
    histogram,
)
.requirement(Requirement::None);

/// LATENCY HISTORY event
const HISTORY: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::with(merge_histories)),
    subcommand_spec("history", "2.8.13", "Returns the samples of an event.")
        .sub_args(&[string("event")]),
    history,
);

/// LATENCY LATEST
const LATEST: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::with(merge_latest)),
    subcommand_spec("latest", "2.8.13", "Returns the newest sample of every event."),
    latest,
)
.requirement(Requirement::None);

/// `LATENCY RESET [event ...]`
const RESET: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::MAX),
    subcommand_spec("reset", "2.8.13", "Resets the latency samples.")
        .sub_args(&[string("event").optional().multiple()])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"]),
    reset,
);

const HELP_LINES: &[&str] = &[
    "DOCTOR",
    "    Return a human readable latency analysis report.",
    "GRAPH <event>",
    "    Return an ASCII latency graph for the <event> class.",
    "HISTORY <event>",
    "    Return time-latency samples for the <event> class.",
    "LATEST",
    "    Return the latest latency samples for all events.",
    "RESET [<event> ...]",
    "    Reset latency data of one or more <event> classes.",
    "    (default: reset all data for all event classes)",
    "HISTOGRAM [COMMAND ...]",
    "    Return a cumulative distribution of latencies in the format of a histogram for the specified command names.",
    "    If no commands are specified then all histograms are replied.",
];

fn doctor(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let threshold_ms = cx.gateway.config.borrow().latency_monitor_threshold();
    let report = cx.gateway.instruments.latency.borrow().report(threshold_ms);
    reply.verbatim("txt", report.as_bytes());
}

fn graph(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let latency = cx.gateway.instruments.latency.borrow();
    match latency.get(&args[2]) {
        Some((name, series)) => {
            reply.verbatim("txt", series.graph(name, cx.gateway.clock.unix_ms() / 1000).as_bytes());
        }
        None if cx.is_merged() => reply.null(),
        None => return Err(CommandError::text(no_samples(&args[2]))),
    }
    Ok(Outcome::Done)
}

fn no_samples(event: &[u8]) -> String {
    format!("ERR No samples available for event '{}'", quoris_resp::excerpt(event))
}

fn history(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let latency = cx.gateway.instruments.latency.borrow();
    let Some((_, series)) = latency.get(&args[2]) else {
        return reply.array(0);
    };
    reply.array(series.samples().len());
    for sample in series.samples() {
        reply.array(2);
        reply.integer(sample.at_s as i64);
        reply.integer(i64::from(sample.millis));
    }
}

fn latest(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let latency = cx.gateway.instruments.latency.borrow();
    reply.array(latency.events().len());
    for (event, series) in latency.events() {
        let last = series.last();
        reply.array(4);
        reply.bulk(event.as_bytes());
        reply.integer(last.at_s as i64);
        reply.integer(i64::from(last.millis));
        reply.integer(i64::from(series.millis_max));
    }
}

fn reset(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let mut latency = cx.gateway.instruments.latency.borrow_mut();
    let count = match args.len() {
        2 => latency.clear(),
        _ => args.from(2).filter(|event| latency.remove(event)).count(),
    };
    reply.count(count);
}

fn histogram(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let registry = &cx.gateway.registry;
    let is_selected = |entry: &CommandEntry| {
        let is_named = |name: &str| args.find_keyword(2, name).is_some();
        args.len() == 2
            || is_named(&entry.full_name())
            || is_named(entry.container.unwrap_or_default())
    };
    let (map_start, mut pairs) = (reply.open(), 0);
    cx.gateway.stats.for_each_command(|command_index, stats| {
        let entry = registry.entry(command_index);
        if stats.latency.is_some() && is_selected(entry) {
            reply.bulk(entry.full_name().as_bytes());
            write_histogram(stats, reply);
            pairs += 1;
        }
    });
    reply.close_map(map_start, pairs);
}

fn write_histogram(stats: &CommandStats, reply: &mut Writer<'_>) {
    let buckets = redis_buckets(stats.latency.iter().flat_map(Histogram::cumulative));
    reply.map(2);
    reply.bulk(b"calls");
    reply.integer(buckets.last().map_or(0, |(_, count)| *count as i64));
    reply.bulk(b"histogram_usec");
    reply.map(buckets.len());
    for (micros, count) in buckets {
        reply.integer(micros as i64);
        reply.integer(count as i64);
    }
}

/// Merges buckets, given as upper bounds in nanoseconds with cumulative counts, into Redis's: one
/// per power of two, labeled with its upper bound in microseconds.
fn redis_buckets(cumulative: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut merged: Vec<(u64, u64)> = Vec::new();
    for (nanos, count) in cumulative {
        // Redis's label also includes the width of its finest bucket at that boundary.
        let octave = nanos.next_power_of_two().max(1024);
        let micros = (octave + octave / 128 - 1) / 1000;
        match merged.last_mut() {
            Some(last) if last.0 == micros => last.1 = count,
            _ => merged.push((micros, count)),
        }
    }
    merged
}

fn merge_graphs(args: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    if replies.iter().all(|it| it.reply.is_null()) {
        return Reply::Error(no_samples(&args[2]));
    }
    merge::text_by_node(args, replies)
}

/// Keeps the highest sample of each second.
fn merge_histories(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let mut samples: Vec<_> = merge::elements(replies).collect();
    samples
        .sort_by_key(|it| (merge::integer_at(it, 0), std::cmp::Reverse(merge::integer_at(it, 1))));
    samples.dedup_by_key(|it| merge::integer_at(it, 0));
    Reply::Array(samples)
}

fn merge_latest(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let mut events = BTreeMap::<Vec<u8>, ((i64, i64), i64)>::new();
    for event in merge::elements(replies) {
        let name = event.as_slice().and_then(|it| it.first()?.as_bytes()).unwrap_or_default();
        let [at_s, millis, millis_max] = [1, 2, 3].map(|index| merge::integer_at(&event, index));
        let (latest, highest) = events.entry(name.to_vec()).or_default();
        (*latest, *highest) = ((at_s, millis).max(*latest), millis_max.max(*highest));
    }
    let events = events.into_iter().map(|(name, ((at_s, millis), millis_max))| {
        let numbers = [at_s, millis, millis_max].map(Reply::Integer);
        Reply::Array([Reply::Bulk(name)].into_iter().chain(numbers).collect())
    });
    Reply::Array(events.collect())
}

fn merge_histograms(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    // These counts are per bucket, while those in a reply are cumulative.
    let mut commands = BTreeMap::<Vec<u8>, BTreeMap<i64, i64>>::new();
    for NodeReply { reply, .. } in replies {
        for (name, histogram) in merge::pairs(&reply) {
            let counts = commands.entry(name.as_bytes().unwrap_or_default().to_vec()).or_default();
            let mut below = 0;
            for pair in merge::field(histogram, "histogram_usec").into_iter().flat_map(merge::pairs)
            {
                let (Reply::Integer(micros), Reply::Integer(total)) = *pair else { continue };
                let count = counts.entry(micros).or_default();
                (*count, below) = (count.saturating_add(total.saturating_sub(below)), total);
            }
        }
    }
    let commands = commands.into_iter().map(|(name, counts)| {
        let mut calls = 0;
        let buckets = counts.into_iter().map(|(micros, count)| {
            calls = count.saturating_add(calls);
            (Reply::Integer(micros), Reply::Integer(calls))
        });
        let buckets = (Reply::Bulk(b"histogram_usec".into()), Reply::Map(buckets.collect()));
        let calls = (Reply::Bulk(b"calls".into()), Reply::Integer(calls));
        (Reply::Bulk(name), Reply::Map(vec![calls, buckets]))
    });
    Reply::Map(commands.collect())
}

#[cfg(test)]
mod tests {
    use quoris_types::latency::Histogram;

    use super::redis_buckets;

    #[test]
    fn bucket_labels_match_redis() {
        let mut histogram = Histogram::default();
        for nanos in [900, 1_900, 7_000, 15_000, 30_000, 60_000, 500_000, 520_000] {
            histogram.record(nanos, 1);
        }
        let expected = [(1, 1), (2, 2), (8, 3), (16, 4), (33, 5), (66, 6), (528, 8)];
        assert_eq!(redis_buckets(histogram.cumulative()), expected);
    }
}
