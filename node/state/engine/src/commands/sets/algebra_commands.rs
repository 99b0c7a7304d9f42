//! `SINTER`, `SUNION`, `SDIFF` and their storing forms.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::algebra::Operation;
use super::limits;
use crate::command::context::{Expiry, ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::growth::MemoryGrowth;
use crate::command::spec::{AcrossShards, Flags, Group, KeyAccess, Spec, Traits, key};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::elements;
use crate::error::Result;
use crate::keyspace::Value;
use crate::types::SetLimits;

pub(super) const COMMANDS: &[Command] =
    &[SINTER, SUNION, SDIFF, SINTERSTORE, SUNIONSTORE, SDIFFSTORE];

/// `SINTER key [key …]`
const SINTER: Command = Command {
    spec: Spec::new("sinter", Group::Set, "1.0.0", "Returns the intersection of sets.")
        .tips(&["nondeterministic_output_order"])
        .args(&[key("key").multiple()])
        .complexity("O(N*M) worst case, N being the size of the smallest of M sets")
        .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| combine_and_reply(cx, &args, reply, Operation::Intersection)),
};

/// `SUNION key [key …]`
const SUNION: Command = Command {
    spec: Spec::new("sunion", Group::Set, "1.0.0", "Returns the union of sets.")
        .tips(&["nondeterministic_output_order"])
        .args(&[key("key").multiple()])
        .complexity("O(N) where N is the number of members of all sets")
        .across_shards(AcrossShards::Copy),
    run: Run::Read(|cx, args, reply| combine_and_reply(cx, &args, reply, Operation::Union)),
};

/// `SDIFF key [key …]`
const SDIFF: Command = Command {
    spec: SUNION.spec.sibling(
        "sdiff",
        "1.0.0",
        "Returns the difference between the first set and the others.",
    ),
    run: Run::Read(|cx, args, reply| combine_and_reply(cx, &args, reply, Operation::Difference)),
};

/// `SINTERSTORE destination key [key …]`
const SINTERSTORE: Command = Command {
    spec: Spec::new(
        "sinterstore",
        Group::Set,
        "1.0.0",
        "Stores the intersection of sets in a key.",
    )
    .args(&[
        key("destination").access(KeyAccess::OVERWRITE),
        key("key").multiple().access(KeyAccess::READ),
    ])
    .complexity("O(N*M) worst case, N being the size of the smallest of M sets")
    .flags(Flags::DENYOOM)
    .growth(MemoryGrowth::SubsetOfSources)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        combine_and_store(cx, &args, reply, Operation::Intersection, "sinterstore")
    }),
};

/// `SUNIONSTORE destination key [key …]`
const SUNIONSTORE: Command = Command {
    spec: Spec::new("sunionstore", Group::Set, "1.0.0", "Stores the union of sets in a key.")
        .args(&[
            key("destination").access(KeyAccess::OVERWRITE),
            key("key").multiple().access(KeyAccess::READ),
        ])
        .complexity("O(N) where N is the number of members of all sets")
        .flags(Flags::DENYOOM)
        .growth(MemoryGrowth::SubsetOfSources)
        .across_shards(AcrossShards::Copy)
        .traits(Traits::STORES_UNION),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        combine_and_store(cx, &args, reply, Operation::Union, "sunionstore")
    }),
};

/// `SDIFFSTORE destination key [key …]`
const SDIFFSTORE: Command = Command {
    spec: SINTERSTORE
        .spec
        .sibling("sdiffstore", "1.0.0", "Stores the difference of sets in a key.")
        .complexity(SUNIONSTORE.spec.complexity),
    run: Run::Write(Propagation::Values, |cx, args, reply| {
        combine_and_store(cx, &args, reply, Operation::Difference, "sdiffstore")
    }),
};

fn combine_and_reply(
    cx: &ReadCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    operation: Operation,
) -> Result {
    let sets = (1..args.len()).map(|index| cx.members(&cx.key(args, index)));
    let sets = sets.collect::<Result<Vec<_>>>()?;
    let limits = SetLimits::new(cx.settings(), cx.keyspace().hasher());
    let (array, mut len) = (reply.open(), 0);
    operation.for_each(&sets, &limits, reply.remaining(), |member| {
        elements::write(reply, member);
        len += 1;
    })?;
    reply.close_set(array, len);
    Ok(())
}

fn combine_and_store(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    operation: Operation,
    event: &'static str,
) -> Result {
    let sets = (2..args.len()).map(|index| cx.members(&cx.key(args, index)));
    let sets = sets.collect::<Result<Vec<_>>>()?;
    let (result, bytes) =
        operation.collect(&sets, &limits(cx), cx.hasher().seed(), cx.memory_budget())?;
    cx.charge(bytes)?;
    let destination = cx.key(args, 1);
    reply.count(result.len());
    if result.is_empty() {
        if cx.remove(&destination) {
            cx.record_change(&destination, EventClass::Generic, "del");
        }
    } else {
        cx.put(&destination, Value::Set(result), Expiry::Clear);
        cx.record_change(&destination, EventClass::Set, event);
    }
    Ok(())
}
