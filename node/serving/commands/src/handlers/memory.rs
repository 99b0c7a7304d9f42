//! `MEMORY`: memory usage of the node and of individual keys.

use quoris_engine::spec::{Group, KeyAccess, Spec, Traits, integer, key};
use quoris_engine::{Args, ReadCx, Result, error};
use quoris_gateway::Outcome;
use quoris_gateway::registry::NodeReply;
use quoris_resp::{Reply, Writer};

use super::help;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};
use crate::handlers::map::{Value, write_map};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[MEMORY];

const SPECIAL_TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

/// MEMORY subcommand
const MEMORY: NodeCommand = NodeCommand::container(
    Spec::new("memory", Group::Server, "4.0.0", "A container for memory diagnostics commands.")
        .complexity("Depends on subcommand."),
    subcommands![DOCTOR, HELP, MALLOC_STATS, PURGE, STATS, USAGE],
);

const fn subcommand_spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Server, "4.0.0", summary).sub_args(&[]).traits(Traits::OBSERVES_DATA)
}

/// MEMORY DOCTOR
const DOCTOR: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::TEXT_BY_NODE),
    subcommand_spec("doctor", "Returns a human-readable memory report.").tips(SPECIAL_TIPS),
    doctor,
);

/// MEMORY HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("4.0.0"), |_, _, reply| {
        help::write_help(reply, "MEMORY", HELP_LINES)
    });

/// MEMORY MALLOC-STATS
const MALLOC_STATS: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::TEXT_BY_NODE),
    subcommand_spec("malloc-stats", "Returns the allocator's statistics.")
        .redis_difference("Returns a short summary instead of jemalloc's full report.")
        .complexity("Depends on how much memory is allocated, could be slow")
        .tips(SPECIAL_TIPS),
    malloc_stats,
);

/// MEMORY PURGE
const PURGE: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("purge", "Releases unused memory to the operating system.")
        .complexity("Depends on how much memory is allocated, could be slow")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    purge,
);

/// MEMORY STATS
const STATS: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::with(merge_stats)),
    subcommand_spec("stats", "Returns details about memory usage.").tips(SPECIAL_TIPS),
    stats,
);

/// `MEMORY USAGE key [SAMPLES count]`
const USAGE: NodeCommand = NodeCommand::reading(
    subcommand_spec("usage", "Returns the memory usage of a key and its value.")
        .redis_difference("Exact regardless of `SAMPLES`, because collections track their size.")
        .sub_args(&[
            key("key").access(KeyAccess::PEEK),
            integer("count").after("SAMPLES").optional(),
        ])
        .complexity("O(N) where N is the number of samples.")
        .traits(Traits::NO_KEYMISS.or(Traits::OBSERVER_POLL)),
    usage,
);

const HELP_LINES: &[&str] = &[
    "DOCTOR",
    "    Return memory problems reports.",
    "MALLOC-STATS",
    "    Return internal statistics report from the memory allocator.",
    "PURGE",
    "    Attempt to purge dirty pages for reclamation by the allocator.",
    "STATS",
    "    Return information about the memory usage of the server.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value. Nested values are",
    "    sampled up to <count> times (default: 5, 0 means sample all).",
];

/// `SAMPLES` is validated and ignored, because collections track their own size.
fn usage(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let mut parser = args.options(3);
    while parser.has_more() {
        parser.require("samples")?;
        parser.integer_in(0_i64.., error::SYNTAX)?;
    }
    // `ReadCx::key` checks against the engine's command table, which does not contain `MEMORY`.
    match cx.peek(&cx.keyspace().key(args.get(2))) {
        Some(entry) => reply.count(entry.memory_bytes()),
        None => reply.null(),
    }
    Ok(())
}

fn doctor(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let memory = cx.gateway.instruments.measure_memory(cx.gateway.clock.unix_ms());
    let peak = cx.gateway.instruments.memory_peak.get();
    let mut text = String::new();
    if memory.allocated < 5 << 20 {
        text.push_str("This node holds too little data for a memory analysis.\n");
    } else {
        if peak / 3 * 2 > memory.allocated {
            text.push_str(
                "- Peak memory usage exceeded 150% of the current usage. MEMORY PURGE releases freed memory.\n",
            );
        }
        if memory.resident / 7 * 5 > memory.allocated {
            text.push_str(
                "- Fragmentation is high. MEMORY PURGE may reduce it, and a restart will.\n",
            );
        }
        if text.is_empty() {
            text.push_str("No memory issues detected.\n");
        }
    }
    reply.verbatim("txt", text.as_bytes());
}

fn malloc_stats(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let report = cx.gateway.instruments.process().allocator_report();
    let report = report.as_deref().unwrap_or("Stats not supported for the current allocator");
    reply.verbatim("txt", report.as_bytes());
}

fn purge(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.instruments.process().purge();
    reply_ok(reply)
}

fn stats(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let instruments = &cx.gateway.instruments;
    let memory = instruments.measure_memory(cx.gateway.clock.unix_ms());
    let (baseline, peak) = (instruments.memory_baseline.get(), instruments.memory_peak.get());
    let (shard, keys) = (&cx.server.shard, cx.server.shard.key_count());
    let dataset = shard.data_bytes();
    let scripting = shard.scripting_stats();
    let difference = |of: u64, base: u64| Value::Integer(of as i64 - base as i64);
    let ratio = |numerator, denominator| Value::Double(ratio_or_zero(numerator, denominator));
    let bytes = |bytes: u64| Value::Integer(bytes as i64);
    let fields = [
        ("peak.allocated", bytes(peak)),
        ("total.allocated", bytes(memory.allocated)),
        ("startup.allocated", bytes(baseline)),
        ("replication.backlog", bytes(shard.log_memory_bytes() as u64)),
        ("replica.fullsync.buffer", bytes(0)),
        ("clients.slaves", bytes(0)),
        ("clients.normal", bytes(cx.gateway.clients.memory_bytes() as u64)),
        ("cluster.links", bytes(0)),
        ("aof.buffer", bytes(0)),
        ("lua.caches", bytes(scripting.script_bytes as u64)),
        ("functions.caches", bytes(scripting.function_bytes as u64)),
        ("script.VMs", bytes(scripting.interpreter_bytes as u64)),
        ("overhead.db.hashtable.lut", bytes(0)),
        ("overhead.db.hashtable.rehashing", bytes(0)),
        ("overhead.total", bytes(memory.allocated.saturating_sub(dataset))),
        ("db.dict.rehashing.count", bytes(0)),
        ("keys.count", bytes(keys as u64)),
        ("keys.bytes-per-key", bytes(if keys == 0 { 0 } else { dataset / keys as u64 })),
        ("dataset.bytes", bytes(dataset)),
        ("dataset.percentage", Value::Double(ratio_or_zero(dataset, memory.allocated) * 100.0)),
        ("peak.percentage", Value::Double(ratio_or_zero(memory.allocated, peak) * 100.0)),
        ("allocator.allocated", bytes(memory.allocated)),
        ("allocator.active", bytes(memory.active)),
        ("allocator.resident", bytes(memory.resident)),
        ("allocator.muzzy", bytes(0)),
        ("allocator-fragmentation.ratio", ratio(memory.active, memory.allocated)),
        ("allocator-fragmentation.bytes", difference(memory.active, memory.allocated)),
        ("allocator-rss.ratio", ratio(memory.resident, memory.active)),
        ("allocator-rss.bytes", difference(memory.resident, memory.active)),
        ("rss-overhead.ratio", ratio(memory.rss, memory.resident)),
        ("rss-overhead.bytes", difference(memory.rss, memory.resident)),
        ("fragmentation", ratio(memory.rss, memory.allocated)),
        ("fragmentation.bytes", difference(memory.rss, memory.allocated)),
    ];
    write_map(reply, &fields);
}

fn ratio_or_zero(numerator: u64, denominator: u64) -> f64 {
    if denominator == 0 { 0.0 } else { numerator as f64 / denominator as f64 }
}

/// Describes the shard with the most data, but counts the keys of all.
fn merge_stats(_: &Args<'_>, mut replies: Vec<NodeReply>) -> Reply {
    replies.sort_by_key(|it| it.shard);
    replies.dedup_by_key(|it| it.shard);
    let counts = replies.iter().map(|it| merge::integer_field(&it.reply, "keys.count"));
    let key_count = counts.fold(0, i64::saturating_add);
    let fullest =
        replies.into_iter().max_by_key(|it| merge::integer_field(&it.reply, "dataset.bytes"));
    let mut stats = fullest.map_or(Reply::Null, |it| it.reply);
    merge::set_field(&mut stats, "keys.count", key_count);
    stats
}
