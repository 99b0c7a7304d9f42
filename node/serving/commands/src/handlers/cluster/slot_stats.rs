//! `CLUSTER SLOT-STATS`: key counts and resource usage of this shard's slots, as measured on this
//! node.

use std::cmp::Reverse;

use quoris_engine::options;
use quoris_engine::spec::{Arg, Traits, block, integer, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, SLOT_COUNT, Slot, error};
use quoris_gateway::Outcome;
use quoris_gateway::observe::slots::ResourceUsage;
use quoris_resp::Writer;
use quoris_shard::KeyView;

use super::{failure, info_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::server::Server;

/// Number of keys whose memory is measured for one reply. Beyond that, each slot's usage is
/// extrapolated from a sample.
const SAMPLED_KEYS_MAX: usize = 100_000;

const UNKNOWN_METRIC: CommandError =
    CommandError::fixed("ERR Unrecognized sort metric for ORDERBY.");
const DUPLICATE_FILTER: CommandError =
    CommandError::fixed("ERR Multiple filters of the same type are disallowed.");
const INVALID_LIMIT: CommandError =
    CommandError::fixed("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");

const ARGUMENTS: &[Arg] = &[one_of(
    "filter",
    &[
        block("slotsrange", &[integer("start-slot"), integer("end-slot")]).after("SLOTSRANGE"),
        block(
            "orderby",
            &[
                string("metric"),
                integer("limit").after("LIMIT").optional(),
                one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
            ],
        )
        .after("ORDERBY"),
    ],
)];

/// `CLUSTER SLOT-STATS SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]`
pub(super) const SLOT_STATS: NodeCommand = NodeCommand::new(
    Scope::Refused,
    info_spec("slot-stats", "8.2.0", "Returns usage statistics for the slots of the node's shard.")
        .arity(-4)
        .sub_args(ARGUMENTS)
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .redis_difference("Also reports `memory-bytes`, estimated from a sample if there are many keys.")
        .complexity("O(N) where N is the number of slots, and of keys up to 100,000. O(N*log(N)) with ORDERBY.")
        .traits(Traits::OBSERVES_DATA.or(Traits::OBSERVER_POLL)),
    slot_stats,
);

/// A per-slot statistic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Metric {
    KeyCount,
    CpuUsec,
    NetworkBytesIn,
    NetworkBytesOut,
    MemoryBytes,
}

impl Metric {
    const ALL: [Self; 5] = [
        Metric::KeyCount,
        Metric::CpuUsec,
        Metric::NetworkBytesIn,
        Metric::NetworkBytesOut,
        Metric::MemoryBytes,
    ];

    /// Returns the available metrics. Without `cluster-slot-stats-enabled` that is only the key
    /// count.
    fn available(server: &Server) -> &'static [Self] {
        if server.gateway.instruments.slots.is_on() { &Self::ALL } else { &Self::ALL[..1] }
    }

    fn name(self) -> &'static str {
        match self {
            Metric::KeyCount => "key-count",
            Metric::CpuUsec => "cpu-usec",
            Metric::NetworkBytesIn => "network-bytes-in",
            Metric::NetworkBytesOut => "network-bytes-out",
            Metric::MemoryBytes => "memory-bytes",
        }
    }

    /// Returns the value for one slot, measuring at most `sample_size` keys per database.
    fn value(self, server: &Server, keys: &KeyView<'_>, slot: Slot, sample_size: usize) -> u64 {
        let ResourceUsage { time, bytes_in, bytes_out } =
            server.gateway.instruments.slots.get(slot);
        match self {
            Metric::KeyCount => keys.slot_key_count(None, slot) as u64,
            Metric::CpuUsec => time.as_micros() as u64,
            Metric::NetworkBytesIn => bytes_in,
            Metric::NetworkBytesOut => bytes_out,
            Metric::MemoryBytes => keys.estimate_slot_bytes(slot, sample_size),
        }
    }
}

/// Which slots to report, and in which order.
enum SlotSelection {
    Range(Slot, Slot),
    Order { by: Metric, limit: usize, ascending: bool },
}

impl SlotSelection {
    fn parse(args: &Args<'_>, available: &[Metric]) -> Result<Self> {
        if args.is_keyword(2, "slotsrange") && args.len() == 5 {
            let (first, last) = (options::slot(&args[3])?, options::slot(&args[4])?);
            if first.number() > last.number() {
                return Err(failure(format!(
                    "Start slot number {} is greater than end slot number {}",
                    first.number(),
                    last.number()
                )));
            }
            return Ok(SlotSelection::Range(first, last));
        }
        if !args.is_keyword(2, "orderby") {
            return Err(CommandError::subcommand_syntax("CLUSTER", &args[1]));
        }
        let by = available.iter().copied().find(|metric| args.is_keyword(3, metric.name()));
        let by = by.ok_or(UNKNOWN_METRIC)?;
        let (mut limit, mut ascending) = (None, None);
        let mut parser = args.options(4);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"asc" => set_once(&mut ascending, true)?,
                b"desc" => set_once(&mut ascending, false)?,
                b"limit" => {
                    let count = options::bounded(parser.value()?, 1..=SLOT_COUNT, INVALID_LIMIT)?;
                    set_once(&mut limit, count)?;
                }
                _ => return Err(error::SYNTAX),
            }
        }
        let (limit, ascending) = (limit.unwrap_or(SLOT_COUNT), ascending.unwrap_or(false));
        Ok(SlotSelection::Order { by, limit, ascending })
    }

    fn slots(&self, server: &Server, keys: &KeyView<'_>) -> Vec<Slot> {
        let all = Slot::all().filter(|slot| server.gateway.routing.owns(*slot));
        match *self {
            SlotSelection::Range(first, last) => {
                all.filter(|it| (first.number()..=last.number()).contains(&it.number())).collect()
            }
            SlotSelection::Order { by, limit, ascending } => {
                let mut slots: Vec<_> = all.collect();
                let sample_size = sample_size_per_slot(slots.len());
                let value = |slot: &Slot| by.value(server, keys, *slot, sample_size);
                if ascending {
                    slots.sort_by_cached_key(value);
                } else {
                    slots.sort_by_cached_key(|slot| Reverse(value(slot)));
                }
                slots.truncate(limit);
                slots
            }
        }
    }
}

fn set_once<T>(option: &mut Option<T>, value: T) -> Result<()> {
    if option.replace(value).is_some() { Err(DUPLICATE_FILTER) } else { Ok(()) }
}

/// Returns how many keys of each slot may be measured.
fn sample_size_per_slot(slots: usize) -> usize {
    (SAMPLED_KEYS_MAX / slots.max(1)).max(1)
}

fn slot_stats(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?;
    let (available, keys) = (Metric::available(cx.server), cx.server.shard.keys()?);
    let slots = SlotSelection::parse(&args, available)?.slots(cx.server, &keys);
    let sample_size = sample_size_per_slot(slots.len());
    reply.array(slots.len());
    for slot in slots {
        reply.array(2);
        reply.integer(slot.number().into());
        reply.map(available.len());
        for metric in available {
            reply.bulk(metric.name().as_bytes());
            reply.integer(metric.value(cx.server, &keys, slot, sample_size) as i64);
        }
    }
    Ok(Outcome::Done)
}
