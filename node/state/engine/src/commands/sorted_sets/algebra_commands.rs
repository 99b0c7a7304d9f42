//! `ZUNION`, `ZINTER`, `ZDIFF`, their storing variants, and `ZINTERCARD`.

use quoris_resp::Writer;

use super::algebra::{Operation, Output, Request, Source};
use super::range_store::store_or_delete;
use super::{write_members_header, write_scored_member};
use crate::command::context::{ReadCx, WriteCx};
use crate::command::growth::{MemoryGrowth, SizeMeter};
use crate::command::spec::{
    AcrossShards, Arg, Flags, Group, KeyAccess, Spec, Traits, double, integer, key, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::types::{SortedSet, SortedSetLimits};

pub(super) const COMMANDS: &[Command] =
    &[ZUNION, ZINTER, ZDIFF, ZINTERCARD, ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE];

const NUMKEYS: Arg = integer("numkeys");
const KEYS: Arg = key("key").multiple().access(KeyAccess::READ);
const DESTINATION: Arg = key("destination").access(KeyAccess::OVERWRITE);
const WEIGHTS: Arg = double("weight").after("WEIGHTS").multiple().optional();
const AGGREGATE: Arg = one_of(
    "aggregate",
    &[token("sum", "SUM"), token("min", "MIN"), token("max", "MAX"), token("count", "COUNT")],
)
.after("AGGREGATE")
.optional();
const WITH_SCORES: Arg = token("withscores", "WITHSCORES").optional();
const UNION_COMPLEXITY: &str = "O(N log N) where N is the number of members of all sources";
const INTER_COMPLEXITY: &str =
    "O(N K + M log M) for K sources, N members in the smallest, and M results";
const DIFF_COMPLEXITY: &str =
    "O(N K + M log M) for K sources, N members in the first, and M results";

/// `ZUNION numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
const ZUNION: Command = Command {
    spec: Spec::new("zunion", Group::SortedSet, "6.2.0", "Returns the union of sorted sets.")
        .args(&[NUMKEYS, KEYS, WEIGHTS, AGGREGATE, WITH_SCORES])
        .complexity(UNION_COMPLEXITY)
        .flags(Flags::MOVABLE_KEYS)
        .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| combine_and_reply(cx, args, reply, Operation::Union)),
};

/// `ZINTER numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
const ZINTER: Command = Command {
    spec: Spec::new(
        "zinter",
        Group::SortedSet,
        "6.2.0",
        "Returns the intersection of sorted sets.",
    )
    .args(&[NUMKEYS, KEYS, WEIGHTS, AGGREGATE, WITH_SCORES])
    .complexity(INTER_COMPLEXITY)
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| combine_and_reply(cx, args, reply, Operation::Intersection)),
};

/// `ZDIFF numkeys key [key …] [WITHSCORES]`
const ZDIFF: Command = Command {
    spec: Spec::new(
        "zdiff",
        Group::SortedSet,
        "6.2.0",
        "Returns the difference between the first sorted set and the others.",
    )
    .args(&[NUMKEYS, KEYS, WITH_SCORES])
    .complexity(DIFF_COMPLEXITY)
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| combine_and_reply(cx, args, reply, Operation::Difference)),
};

/// `ZINTERCARD numkeys key [key …] [LIMIT limit]`
const ZINTERCARD: Command = Command {
    spec: Spec::new(
        "zintercard",
        Group::SortedSet,
        "7.0.0",
        "Returns the cardinality of the intersection of sorted sets.",
    )
    .args(&[NUMKEYS, KEYS, integer("limit").after("LIMIT").optional()])
    .complexity("O(N K) for K sources and N members in the smallest")
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy),
    run: Run::Read(zintercard),
};

/// `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX |
/// COUNT]`
const ZUNIONSTORE: Command = Command {
    spec: Spec::new("zunionstore", Group::SortedSet, "2.0.0", "Stores the union of sorted sets.")
        .args(&[DESTINATION, NUMKEYS, KEYS, WEIGHTS, AGGREGATE])
        .complexity(UNION_COMPLEXITY)
        .flags(Flags::DENYOOM.or(Flags::MOVABLE_KEYS))
        .growth(MemoryGrowth::SubsetOfSources)
        .across_shards(AcrossShards::Copy)
        .traits(Traits::STORES_UNION),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        combine_and_store(cx, args, reply, Operation::Union, "zunionstore")
    }),
};

/// `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX |
/// COUNT]`
const ZINTERSTORE: Command = Command {
    spec: Spec::new(
        "zinterstore",
        Group::SortedSet,
        "2.0.0",
        "Stores the intersection of sorted sets.",
    )
    .args(&[DESTINATION, NUMKEYS, KEYS, WEIGHTS, AGGREGATE])
    .complexity(INTER_COMPLEXITY)
    .flags(Flags::DENYOOM.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::SubsetOfSources)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        combine_and_store(cx, args, reply, Operation::Intersection, "zinterstore")
    }),
};

/// `ZDIFFSTORE destination numkeys key [key …]`
const ZDIFFSTORE: Command = Command {
    spec: Spec::new(
        "zdiffstore",
        Group::SortedSet,
        "6.2.0",
        "Stores the difference between the first sorted set and the others.",
    )
    .args(&[DESTINATION, NUMKEYS, KEYS])
    .complexity(DIFF_COMPLEXITY)
    .flags(Flags::DENYOOM.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::SubsetOfSources)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        combine_and_store(cx, args, reply, Operation::Difference, "zdiffstore")
    }),
};

fn combine_and_reply(
    cx: &ReadCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    operation: Operation,
) -> Result {
    let source_at = |index| Source::new(cx.value(&cx.key(&args, index)), cx.expiry_cutoff_ms());
    let request = Request::parse(&args, operation, Output::Members, source_at)?;
    let members =
        request.evaluate(cx.keyspace().hasher(), &mut SizeMeter::new(reply.remaining()))?;
    write_members_header(reply, members.len(), request.with_scores);
    for (member, score) in &members {
        if request.with_scores {
            write_scored_member(reply, member, *score)
        } else {
            reply.bulk(member)
        }
    }
    Ok(())
}

fn zintercard(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let source_at = |index| Source::new(cx.value(&cx.key(&args, index)), cx.expiry_cutoff_ms());
    let request = Request::parse(&args, Operation::Intersection, Output::Count, source_at)?;
    reply.count(request.count_intersection());
    Ok(())
}

fn combine_and_store(
    cx: &mut WriteCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    operation: Operation,

    event: &'static str,
) -> Result {
    let source_at = |index| Source::new(cx.value(&cx.key(&args, index)), cx.now_ms());
    let request = Request::parse(&args, operation, Output::Store, source_at)?;
    let limits = SortedSetLimits::new(cx.settings(), cx.hasher());
    let mut result = SortedSet::default();
    let mut meter = SizeMeter::new(cx.memory_budget());
    let members = request.evaluate(cx.hasher(), &mut meter)?;
    cx.charge(meter.total()?)?;
    for (member, score) in members {
        result.insert(&member, score, &limits);
    }
    reply.count(result.len());
    store_or_delete(cx, &cx.key(&args, 1), result, event);
    Ok(())
}
