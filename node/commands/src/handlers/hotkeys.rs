//! `HOTKEYS`: on-demand tracking of the keys that use the most CPU time or network traffic.

use std::time::Duration;

use quoris_engine::error::SYNTAX;
use quoris_engine::spec::{Flags, Group, Spec, block, integer, token};
use quoris_engine::{Args, CommandError, Result, SLOT_COUNT, Slot, SlotSet};
use quoris_gateway::Outcome;
use quoris_gateway::observe::hotkeys::{HotKeysOptions, HotKeysTracker};
use quoris_gateway::observe::slots::ResourceUsage;
use quoris_gateway::process::CpuUse;
use quoris_resp::{Writer, parse_i64};
use tokio::time::Instant;

use super::help;
use crate::declare::{NodeCommand, NodeCx};
use crate::subcommands;

pub(super) const COMMANDS: &[NodeCommand] = &[HOTKEYS];

const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT);
const SPECIAL_REQUEST_POLICY: &str = "request_policy:special";

/// HOTKEYS subcommand
const HOTKEYS: NodeCommand = NodeCommand::container(
    Spec::new("hotkeys", Group::Server, "8.6.0", "A container for hot key tracking commands.")
        .arity(-2),
    SUBCOMMANDS,
);

subcommands!(SUBCOMMANDS: 5 = [GET, HELP, RESET, START, STOP]);

/// HOTKEYS GET
const GET: NodeCommand = NodeCommand::new(
    Spec::new("get", Group::Server, "8.6.0", "Returns the tracking results.")
        .sub_args(&[])
        .flags(FLAGS)
        .complexity("O(K) where K is the number of keys returned")
        .tips(&["nondeterministic_output", SPECIAL_REQUEST_POLICY, "response_policy:special"]),
    get,
);

/// HOTKEYS HELP
const HELP: NodeCommand = NodeCommand::new(help::spec("8.6.1"), |_, _, reply| {
    help::write_help(reply, "HOTKEYS", HELP_LINES)
});

/// HOTKEYS RESET
const RESET: NodeCommand = NodeCommand::new(
    Spec::new("reset", Group::Server, "8.6.0", "Discards the tracking results.")
        .sub_args(&[])
        .flags(FLAGS)
        .tips(&[SPECIAL_REQUEST_POLICY]),
    reset,
);

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS
/// count slot …]`
const START: NodeCommand = NodeCommand::new(
    Spec::new("start", Group::Server, "8.6.0", "Starts tracking hot keys.")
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
        .flags(FLAGS)
        .tips(&[SPECIAL_REQUEST_POLICY]),
    start,
);

/// HOTKEYS STOP
const STOP: NodeCommand = NodeCommand::new(
    Spec::new("stop", Group::Server, "8.6.0", "Stops tracking hot keys and keeps the results.")
        .sub_args(&[])
        .flags(FLAGS)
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
const BAD_SLOT: CommandError = CommandError::fixed("ERR Invalid or out of range slot");
const NO_CLUSTER: CommandError =
    CommandError::fixed("ERR SLOTS parameter cannot be used in non-cluster mode");

fn parse_bounded(text: &[u8], max: i64, error: CommandError) -> Result<i64> {
    parse_i64(text).filter(|number| (1..=max).contains(number)).ok_or(error)
}

/// Parses the arguments of `HOTKEYS START`.
fn parse_start_options(args: &Args<'_>) -> Result<HotKeysOptions> {
    let is_keyword = |index: usize, keyword: &str| {
        args.try_get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()))
    };
    if !is_keyword(2, "metrics") || args.len() < 4 {
        return Err(NO_METRICS);
    }
    let metric_count = parse_bounded(args.get(3), 2, BAD_METRICS_COUNT)? as usize;
    let mut options = HotKeysOptions {
        by_time: false,
        by_traffic: false,
        count: 10,
        duration: None,
        sample_ratio: 1,
        slots: None,
    };
    let mut index = 4;
    for _ in 0..metric_count {
        let (metric, duplicate_error) = match () {
            () if is_keyword(index, "cpu") => (&mut options.by_time, DUPLICATE_CPU),
            () if is_keyword(index, "net") => (&mut options.by_traffic, DUPLICATE_NET),
            () if index == args.len() => return Err(METRICS_MISSING),
            () => return Err(METRICS_UNKNOWN),
        };
        if std::mem::replace(metric, true) {
            return Err(duplicate_error);
        }
        index += 1;
    }
    while index < args.len() {
        let value = args.try_get(index + 1).ok_or(SYNTAX)?;
        if is_keyword(index, "count") {
            options.count = parse_bounded(value, 64, BAD_COUNT)? as usize;
        } else if is_keyword(index, "duration") {
            let seconds = parse_bounded(value, 1_000_000, BAD_DURATION)?.unsigned_abs();
            options.duration = Some(Duration::from_secs(seconds));
        } else if is_keyword(index, "sample") {
            options.sample_ratio = parse_bounded(value, i32::MAX.into(), BAD_RATIO)?.unsigned_abs();
        } else if is_keyword(index, "slots") {
            if options.slots.is_some() {
                return Err(DUPLICATE_SLOTS_OPTION);
            }
            let slots = parse_slots(args, index + 1)?;
            index += slots.len();
            options.slots = Some(slots);
        } else {
            return Err(SYNTAX);
        }
        index += 2;
    }
    Ok(options)
}

/// Parses the slot count at argument `index` and the slots that follow it.
fn parse_slots(args: &Args<'_>, index: usize) -> Result<SlotSet> {
    let count = parse_bounded(args.get(index), SLOT_COUNT as i64, BAD_SLOTS_COUNT)? as usize;
    if args.len() - index - 1 < count {
        return Err(SLOTS_MISSING);
    }
    let mut slots = SlotSet::default();
    for text in args.from(index + 1).take(count) {
        let slot = parse_i64(text).and_then(|number| u16::try_from(number).ok());
        let slot = slot.and_then(Slot::new).ok_or(BAD_SLOT)?;
        if !slots.insert(slot) {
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
    reply.ok();
    Ok(Outcome::Done)
}

fn stop(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.instruments.stop_hotkeys_if_due();
    if cx.gateway.instruments.stop_hotkeys(Instant::now()) {
        reply.ok();
    } else {
        reply.null();
    }
    Ok(Outcome::Done)
}

fn reset(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.instruments.stop_hotkeys_if_due();
    if cx.gateway.instruments.hotkeys.is_on() {
        return Err(NOT_STOPPED);
    }
    cx.gateway.instruments.hotkeys.tracker.take();
    reply.ok();
    Ok(Outcome::Done)
}

fn get(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.gateway.instruments.stop_hotkeys_if_due();
    let tracker = cx.gateway.instruments.hotkeys.tracker.borrow();
    let Some(tracker) = &*tracker else {
        reply.null();
        return Ok(Outcome::Done);
    };
    let measure_now = || {
        let elapsed = Instant::now().saturating_duration_since(tracker.started_at);
        (elapsed, cx.gateway.instruments.process().cpu())
    };
    let (elapsed, cpu) = tracker.end_state.unwrap_or_else(measure_now);
    let fields = numeric_fields(tracker, elapsed, cpu);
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
    Ok(Outcome::Done)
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
