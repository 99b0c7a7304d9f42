//! `SINTERCARD`, `SUNIONCARD` and `SDIFFCARD`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::algebra::Operation;
use crate::command::context::ReadCx;
use crate::command::options;
use crate::command::spec::{AcrossShards, Arg, Flags, Group, Spec, integer, key, token};
use crate::command::{Args, Command, Run};
use crate::error::{CommandError, Result, SYNTAX};
use crate::types::hyperloglog::HyperLogLog;
use crate::types::{Members, SetLimits};

pub(super) const COMMANDS: &[Command] = &[SINTERCARD, SUNIONCARD, SDIFFCARD];

const LIMIT: Arg = integer("limit").after("LIMIT").optional();

/// `SINTERCARD numkeys key [key …] [LIMIT limit]`
const SINTERCARD: Command = Command {
    spec: Spec::new(
        "sintercard",
        Group::Set,
        "7.0.0",
        "Returns the cardinality of the intersection of sets.",
    )
    .args(&[integer("numkeys"), key("key").multiple(), LIMIT])
    .complexity("O(N*M) worst case, N being the size of the smallest of M sets")
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| reply_cardinality(cx, &args, reply, Operation::Intersection)),
};

/// `SUNIONCARD numkeys key [key …] [APPROX] [LIMIT limit]`
///
/// Added in Redis 8.10, as was `SDIFFCARD`.
const SUNIONCARD: Command = Command {
    spec: Spec::new(
        "sunioncard",
        Group::Set,
        "8.10.0",
        "Returns the cardinality of the union of sets.",
    )
    .args(&[integer("numkeys"), key("key").multiple(), token("approx", "APPROX").optional(), LIMIT])
    .complexity("O(N) where N is the number of members of all sets")
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| reply_cardinality(cx, &args, reply, Operation::Union)),
};

/// `SDIFFCARD numkeys key [key …] [LIMIT limit]`
const SDIFFCARD: Command = Command {
    spec: Spec::new(
        "sdiffcard",
        Group::Set,
        "8.10.0",
        "Returns the cardinality of the difference of sets.",
    )
    .args(&[integer("numkeys"), key("key").multiple(), LIMIT])
    .complexity("O(N) where N is the number of members of all sets")
    .flags(Flags::MOVABLE_KEYS)
    .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| reply_cardinality(cx, &args, reply, Operation::Difference)),
};

const INVALID_NUMKEYS: CommandError = CommandError::fixed("ERR numkeys should be greater than 0");
const TOO_MANY_KEYS: CommandError =
    CommandError::fixed("ERR Number of keys can't be greater than number of args");
const NEGATIVE_LIMIT: CommandError = CommandError::fixed("ERR LIMIT can't be negative");

fn reply_cardinality(
    cx: &ReadCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    operation: Operation,
) -> Result {
    let numkeys = options::bounded(args.get(1), 1.., INVALID_NUMKEYS)?;
    let mut parser = args.options(2);
    let keys = parser.values(numkeys).map_err(|_| TOO_MANY_KEYS)?;
    let (mut max_count, mut is_approximate) = (usize::MAX, false);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"approx" if operation == Operation::Union => is_approximate = true,
            b"limit" => max_count = parser.limit(NEGATIVE_LIMIT)?,
            _ => return Err(SYNTAX),
        }
    }
    let sets = keys.map(|key_index| cx.members(&cx.key(args, key_index)));
    let sets = sets.collect::<Result<Vec<_>>>()?;
    let count = if is_approximate {
        estimate_union(&sets)?.min(max_count)
    } else {
        let limits = SetLimits::new(cx.settings(), cx.keyspace().hasher());
        let mut count = 0;
        operation.for_first(max_count, &sets, &limits, reply.remaining(), |_| count += 1)?;
        count
    };
    reply.count(count);
    Ok(())
}

/// Estimates the cardinality of a union with a `HyperLogLog`, in constant memory.
fn estimate_union(sets: &[Option<Members<'_>>]) -> Result<usize> {
    let mut sketch = HyperLogLog::default();
    sketch.convert_to_dense()?;
    for member in sets.iter().flatten().flat_map(|set| set.iter()) {
        member.with_bytes(|bytes| sketch.add(bytes, 0))?;
    }
    sketch.mark_stale();
    Ok(sketch.as_ref().count()? as usize)
}
