//! `HOTKEYS`: on-demand tracking of the keys that use the most CPU time or network traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_engine::error::SYNTAX;
use quoris_engine::options::{self, OptionParser};
use quoris_engine::spec::{Flags, Group, Spec, block, integer, token};
use quoris_engine::{Args, CommandError, Result, SLOT_COUNT, Slot, SlotSet};
use quoris_gateway::Outcome;
use quoris_gateway::observe::hotkeys::{HotKeysOptions, HotKeysTracker};
use quoris_gateway::observe::slots::ResourceUsage;
use quoris_gateway::process::CpuUse;
use quoris_gateway::registry::NodeReply;
use quoris_resp::{Reply, Writer};
use tokio::time::Instant;

use super::help;
use crate::all_nodes::merge;
use crate::declare::{NodeCommand, NodeCx, Scope, reply_ok};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[HOTKEYS];

const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT);
const SPECIAL_REQUEST_POLICY: &str = "request_policy:special";

/// HOTKEYS subcommand
const HOTKEYS: NodeCommand = NodeCommand::container(
    Spec::new("hotkeys", Group::Server, "8.6.0", "A container for hot key tracking commands."),
    subcommands![GET, HELP, RESET, START, STOP],
);

const fn subcommand_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Server, since, summary).sub_args(&[]).flags(FLAGS)
}

/// HOTKEYS GET
const GET: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::with(merge_reports)),
    subcommand_spec("get", "8.6.0", "Returns the tracking results.")
        .complexity("O(K) where K is the number of keys returned")
        .tips(&["nondeterministic_output", SPECIAL_REQUEST_POLICY, "response_policy:special"]),
    get,
);

/// HOTKEYS HELP
const HELP: NodeCommand =
    NodeCommand::new(Scope::Connection, help::spec("8.6.1"), |_, _, reply| {
        help::write_help(reply, "HOTKEYS", HELP_LINES)
    });

/// HOTKEYS RESET
const RESET: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("reset", "8.6.0", "Discards the tracking results.")
        .tips(&[SPECIAL_REQUEST_POLICY]),
    reset,
);

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS
/// count slot …]`
const START: NodeCommand = NodeCommand::new(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("start", "8.6.0", "Starts tracking hot keys.")
        .sub_args(&[
            block(
                "metrics",
                &[integer("count"), token("cpu", "CPU").optional(), token("net", "NET").optional()],
            )
            .after("METRICS"),
            integer("k").after("COUNT").optional(),
            integer("seconds").after("DURATION").optional(),
            integer("ratio").after("SAMPLE").optional(),
            block("slots", &[integer("count"), integer("slot").multiple()])
                .after("SLOTS")
                .optional(),
        ])
        .arity(-2)
        .tips(&[SPECIAL_REQUEST_POLICY]),
    start,
);

/// HOTKEYS STOP
const STOP: NodeCommand = NodeCommand::infallible(
    Scope::AllNodes(merge::ALL_SUCCEEDED),
    subcommand_spec("stop", "8.6.0", "Stops tracking hot keys and keeps the results.")
        .tips(&[SPECIAL_REQUEST_POLICY]),
    stop,
);

const HELP_LINES: &[&str] = &[
    "START <METRICS count [CPU] [NET]> [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot...]",
    "    Track the keys that use the most CPU time (CPU) or network traffic (NET).",
    "    * COUNT k: number of keys to return (default: 10).",
    "    * DURATION seconds: stop after this time.",
    "    * SAMPLE ratio: sample one in <ratio> commands.",
    "    * SLOTS count slot...: count commands on these slots only.",
    "STOP",
    "    Stop tracking and keep the results.",
    "GET",
    "    Return the tracking results.",
    "RESET",
    "    Discard the results. Tracking must be stopped first.",
];

const ALREADY_TRACKING: CommandError =
    CommandError::fixed("ERR hotkey tracking session already in progress");
const NOT_STOPPED: CommandError =
    CommandError::fixed("ERR hotkey tracking session in progress, stop tracking first");
const NO_METRICS: CommandError = CommandError::fixed("ERR METRICS parameter is required");
const BAD_METRICS_COUNT: CommandError =
    CommandError::fixed("ERR METRICS count must be > 0 and <= 2");
const METRICS_UNKNOWN: CommandError =
    CommandError::fixed("ERR METRICS no valid metrics passed. Supported: CPU|NET");
const METRICS_MISSING: CommandError =
    CommandError::fixed("ERR METRICS count does not match number of metric types provided");
const DUPLICATE_CPU: CommandError = CommandError::fixed("ERR METRICS CPU defined more than once!");
const DUPLICATE_NET: CommandError = CommandError::fixed("ERR METRICS NET defined more than once!");
const BAD_COUNT: CommandError = CommandError::fixed("ERR COUNT must be between 1 and 64");
const BAD_DURATION: CommandError =
    CommandError::fixed("ERR DURATION must be between 1 and 1000000");
const BAD_RATIO: CommandError = CommandError::fixed("ERR SAMPLE ratio must be positive");
const BAD_SLOTS_COUNT: CommandError =
    CommandError::fixed("ERR SLOTS count must be between 1 and 16384");
const DUPLICATE_SLOTS_OPTION: CommandError =
    CommandError::fixed("ERR SLOTS parameter already specified");
const SLOTS_MISSING: CommandError = CommandError::fixed("ERR not enough slot numbers provided");
const DUPLICATE_SLOT: CommandError = CommandError::fixed("ERR duplicate slot number");
const NO_CLUSTER: CommandError =
    CommandError::fixed("ERR SLOTS parameter cannot be used in non-cluster mode");

/// Parses the arguments of `HOTKEYS START`.
fn parse_start_options(args: &Args<'_>) -> Result<HotKeysOptions> {
    let mut parser = args.options(2);
    if !parser.accept("metrics") || !parser.has_more() {
        return Err(NO_METRICS);
    }
    let metric_count = options::bounded(parser.value()?, 1..=2, BAD_METRICS_COUNT)?;
    let mut options = HotKeysOptions {
        by_time: false,
        by_traffic: false,
        count: 10,
        duration: None,
        sample_ratio: 1,
        slots: None,
    };
    for _ in 0..metric_count {
        let (metric, duplicate_error) = match &*parser.next_keyword().ok_or(METRICS_MISSING)? {
            b"cpu" => (&mut options.by_time, DUPLICATE_CPU),
            b"net" => (&mut options.by_traffic, DUPLICATE_NET),
            _ => return Err(METRICS_UNKNOWN),
        };
        if std::mem::replace(metric, true) {
            return Err(duplicate_error);
        }
    }
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"count" => options.count = options::bounded(parser.value()?, 1..=64, BAD_COUNT)?,
            b"duration" => {
                let seconds = options::bounded(parser.value()?, 1..=1_000_000, BAD_DURATION)?;
                options.duration = Some(Duration::from_secs(seconds));
            }
            b"sample" => {
                options.sample_ratio =
                    options::bounded(parser.value()?, 1..=i32::MAX as u64, BAD_RATIO)?;
            }
            b"slots" if options.slots.is_none() => options.slots = Some(parse_slots(&mut parser)?),
            b"slots" if parser.has_more() => return Err(DUPLICATE_SLOTS_OPTION),
            _ => return Err(SYNTAX),
        }
    }
    Ok(options)
}

/// Parses `count slot [slot …]`.
fn parse_slots(parser: &mut OptionParser<'_>) -> Result<SlotSet> {
    let count = options::bounded(parser.value()?, 1..=SLOT_COUNT, BAD_SLOTS_COUNT)?;
    if parser.remaining() < count {
        return Err(SLOTS_MISSING);
    }
    let mut slots = SlotSet::default();
    for _ in 0..count {
        if !slots.insert(options::slot(parser.value()?)?) {
            return Err(DUPLICATE_SLOT);
        }
    }
    Ok(slots)
}

fn start(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let gateway = cx.gateway;
    gateway.instruments.stop_hotkeys_if_due();
    if gateway.instruments.hotkeys.is_on() {
        return Err(ALREADY_TRACKING);
    }
    let options = parse_start_options(&args)?;
    if options.slots.is_some() && !gateway.cluster.view.options().is_enabled {
        return Err(NO_CLUSTER);
    }
    let cpu = gateway.instruments.process().cpu();
    let tracker = HotKeysTracker::new(options, Instant::now(), gateway.clock.unix_ms(), cpu);
    gateway.instruments.start_hotkeys(tracker);
    reply_ok(reply)
}

fn stop(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    cx.gateway.instruments.stop_hotkeys_if_due();
    if cx.gateway.instruments.stop_hotkeys(Instant::now()) {
        reply.ok();
    } else {
        reply.null();
    }
}

fn reset(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.instruments.stop_hotkeys_if_due();
    if cx.gateway.instruments.hotkeys.is_on() {
        return Err(NOT_STOPPED);
    }
    cx.gateway.instruments.hotkeys.tracker.take();
    reply_ok(reply)
}

fn get(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    cx.gateway.instruments.stop_hotkeys_if_due();
    let tracker = cx.gateway.instruments.hotkeys.tracker.borrow();
    let Some(tracker) = &*tracker else {
        return reply.null();
    };
    let measure_now = || {
        let elapsed = Instant::now().saturating_duration_since(tracker.started_at);
        (elapsed, cx.gateway.instruments.process().cpu())
    };
    let (elapsed, cpu) = tracker.end_state.unwrap_or_else(measure_now);
    let mut fields = numeric_fields(tracker, elapsed, cpu);
    fields.extend(cx.is_merged().then_some((COUNT_FIELD, tracker.options.count as u64)));
    let lists = [
        (
            tracker.options.by_time,
            "by-cpu-time-us",
            ResourceUsage::micros as fn(&ResourceUsage) -> u64,
        ),
        (tracker.options.by_traffic, "by-net-bytes", ResourceUsage::bytes),
    ];
    let lists = lists.into_iter().filter(|(is_enabled, _, _)| *is_enabled);
    reply.array(1);
    reply.map(3 + fields.len() + lists.clone().count());
    write_number(reply, "tracking-active", u64::from(tracker.end_state.is_none()));
    write_number(reply, "sample-ratio", tracker.options.sample_ratio);
    reply.bulk(b"selected-slots");
    write_slots(reply, tracker.options.slots.as_ref());
    fields.iter().for_each(|(name, number)| write_number(reply, name, *number));
    for (_, name, measure) in lists {
        let top = tracker.top(measure);
        reply.bulk(name.as_bytes());
        reply.array(2 * top.len());
        for (key, cost) in top {
            reply.bulk(key);
            reply.integer(cost as i64);
        }
    }
}

/// Returns the numeric fields of the `HOTKEYS GET` reply.
fn numeric_fields(
    tracker: &HotKeysTracker,
    elapsed: Duration,
    cpu: CpuUse,
) -> Vec<(&'static str, u64)> {
    let options = &tracker.options;
    let (has_slot_filter, is_sampled) = (options.slots.is_some(), options.sample_ratio > 1);
    let elapsed_ms =
        |now: Duration, before: Duration| now.saturating_sub(before).as_millis() as u64;
    let (all, selected, sampled) = (tracker.all, tracker.selected, tracker.sampled);
    let fields = [
        (
            options.by_time && has_slot_filter && is_sampled,
            "sampled-commands-selected-slots-us",
            sampled.micros(),
        ),
        (options.by_time && has_slot_filter, "all-commands-selected-slots-us", selected.micros()),
        (true, "all-commands-all-slots-us", all.micros()),
        (
            options.by_traffic && has_slot_filter && is_sampled,
            "net-bytes-sampled-commands-selected-slots",
            sampled.bytes(),
        ),
        (
            options.by_traffic && has_slot_filter,
            "net-bytes-all-commands-selected-slots",
            selected.bytes(),
        ),
        (true, "net-bytes-all-commands-all-slots", all.bytes()),
        (true, "collection-start-time-unix-ms", tracker.started_ms),
        (true, "collection-duration-ms", elapsed.as_millis() as u64),
        (
            options.by_time,
            "total-cpu-time-user-ms",
            elapsed_ms(cpu.user, tracker.cpu_at_start.user),
        ),
        (
            options.by_time,
            "total-cpu-time-sys-ms",
            elapsed_ms(cpu.system, tracker.cpu_at_start.system),
        ),
        (options.by_traffic, "total-net-bytes", sampled.bytes()),
    ];
    let included = fields.into_iter().filter(|(is_included, _, _)| *is_included);
    included.map(|(_, name, number)| (name, number)).collect()
}

fn write_number(reply: &mut Writer<'_>, name: &str, number: u64) {
    reply.bulk(name.as_bytes());
    reply.integer(number as i64);
}

/// Writes the slots as ranges. A range of one slot has a single element.
fn write_slots(reply: &mut Writer<'_>, slots: Option<&SlotSet>) {
    let slots = slots.cloned().unwrap_or_else(|| Slot::all().collect());
    reply.array(slots.ranges().count());
    for range in slots.ranges() {
        let bounds = [range.start(), range.end()];
        let bounds = if range.slot_count() == 1 { &bounds[..1] } else { &bounds[..] };
        reply.array(bounds.len());
        bounds.iter().for_each(|slot| reply.integer(slot.number().into()));
    }
}

/// Passes the `COUNT` option to [`merge_reports`].
const COUNT_FIELD: &str = "count";

fn merge_reports(_: &Args<'_>, replies: Vec<NodeReply>) -> Reply {
    let reports: Vec<_> = merge::elements(replies).collect();
    let Some(first) = reports.first() else { return Reply::Null };
    let fields = merge::pairs(first).iter().filter_map(|(key, value)| {
        let name = key.as_str()?;
        let values = reports.iter().filter_map(|report| merge::field(report, name));
        let numbers = values.clone().filter_map(Reply::as_integer);
        let value = match name {
            COUNT_FIELD => return None,
            "sample-ratio" | "selected-slots" | "collection-start-time-unix-ms" => value.clone(),
            "tracking-active" | "collection-duration-ms" => Reply::Integer(numbers.max()?),
            "by-cpu-time-us" | "by-net-bytes" => {
                merge_rankings(values, merge::integer_field(first, COUNT_FIELD) as usize)
            }
            _ => Reply::Integer(numbers.fold(0, i64::saturating_add)),
        };
        Some((key.clone(), value))
    });
    Reply::Array(vec![Reply::Map(fields.collect())])
}

fn merge_rankings<'a>(rankings: impl Iterator<Item = &'a Reply>, count: usize) -> Reply {
    let mut costs = BTreeMap::<&[u8], i64>::new();
    for pair in rankings.filter_map(Reply::as_slice).flat_map(|ranking| ranking.chunks(2)) {
        if let [Reply::Bulk(key), Reply::Integer(cost)] = pair {
            let total = costs.entry(key).or_default();
            *total = total.saturating_add(*cost);
        }
    }
    let mut top: Vec<_> = costs.into_iter().collect();
    top.sort_by_key(|(_, cost)| std::cmp::Reverse(*cost));
    let top = top.into_iter().take(count);
    Reply::Array(
        top.flat_map(|(key, cost)| [Reply::Bulk(key.into()), Reply::Integer(cost)]).collect(),
    )
}
