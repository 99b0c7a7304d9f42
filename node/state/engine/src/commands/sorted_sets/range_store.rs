//! `ZRANGESTORE`.

use quoris_resp::Writer;

use super::range::{RangeQuery, RangeSyntax};
use crate::command::context::{Expiry, WriteCx};
use crate::command::effects::EventClass;
use crate::command::growth::{MemoryGrowth, SORTED_SET_OVERHEAD, SizeMeter};
use crate::command::spec::{
    AcrossShards, Flags, Group, KeyAccess, Spec, block, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::keyspace::{Key, Value};
use crate::types::{SortedSet, SortedSetLimits};

pub(super) const COMMANDS: &[Command] = &[ZRANGESTORE];

/// `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
const ZRANGESTORE: Command = Command {
    spec: Spec::new(
        "zrangestore",
        Group::SortedSet,
        "6.2.0",
        "Stores the members in a rank, score or lexicographic range in another key.",
    )
    .args(&[
        key("dst").access(KeyAccess::OVERWRITE),
        key("src").access(KeyAccess::READ),
        string("min"),
        string("max"),
        one_of("sortby", &[token("byscore", "BYSCORE"), token("bylex", "BYLEX")]).optional(),
        token("rev", "REV").optional(),
        block("limit", &[integer("offset"), integer("count")]).after("LIMIT").optional(),
    ])
    .complexity("O(log N + M log M) where M is the number of members stored")
    .flags(Flags::DENYOOM)
    .growth(MemoryGrowth::SubsetOfSources)
    .across_shards(AcrossShards::Copy),
    run: Run::Write(Propagation::Values, zrangestore),
};

fn zrangestore(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let range = RangeQuery::parse(
        &args,
        3,
        RangeSyntax { by: None, reversed: None, allows_with_scores: false },
    )?;
    let limits = SortedSetLimits::new(cx.settings(), cx.hasher());
    let mut stored = SortedSet::default();
    let mut meter = SizeMeter::new(cx.memory_budget());
    if let Some(source) = cx.get::<SortedSet>(&cx.key(&args, 2))? {
        range.visit(source, |member, score| {
            if meter.add(member.len() + SORTED_SET_OVERHEAD) {
                stored.insert(member, score, &limits);
            }
        });
    }
    cx.charge(meter.total()?)?;
    reply.count(stored.len());
    store_or_delete(cx, &cx.key(&args, 1), stored, "zrangestore");
    Ok(())
}

/// Stores `result` at `destination`, or deletes that key if the result is empty.
pub(in crate::commands) fn store_or_delete(
    cx: &mut WriteCx<'_>,
    destination: &Key<'_>,
    result: SortedSet,
    event: &'static str,
) {
    if !result.is_empty() {
        cx.put(destination, Value::SortedSet(result), Expiry::Clear);
        cx.record_change(destination, EventClass::SortedSet, event);
    } else if cx.remove(destination) {
        cx.record_change(destination, EventClass::Generic, "del");
    }
}
