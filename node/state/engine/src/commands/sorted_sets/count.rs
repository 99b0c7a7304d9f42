//! `ZCARD`, `ZCOUNT` and `ZLEXCOUNT`.

use quoris_resp::Writer;

use super::range::{RangeBy, parse_selection};
use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, double, key, string};
use crate::command::{Args, Command, Run};
use crate::error::Result;
use crate::types::SortedSet;

pub(super) const COMMANDS: &[Command] = &[ZCARD, ZCOUNT, ZLEXCOUNT];

/// ZCARD key
const ZCARD: Command = Command {
    spec: Spec::new("zcard", Group::SortedSet, "1.2.0", "Returns the number of members.")
        .args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST),
    run: Run::Read(zcard),
};

/// ZCOUNT key min max
const ZCOUNT: Command = Command {
    spec: Spec::new(
        "zcount",
        Group::SortedSet,
        "2.0.0",
        "Counts the members in a range of scores.",
    )
    .args(&[key("key"), double("min"), double("max")])
    .complexity("O(log N)")
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| count_range(cx, args, reply, RangeBy::Score)),
};

/// ZLEXCOUNT key min max
const ZLEXCOUNT: Command = Command {
    spec: Spec::new(
        "zlexcount",
        Group::SortedSet,
        "2.8.9",
        "Counts the members in a lexicographic range.",
    )
    .args(&[key("key"), string("min"), string("max")])
    .complexity("O(log N)")
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| count_range(cx, args, reply, RangeBy::Lex)),
};

fn zcard(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    reply.count(set.map_or(0, SortedSet::len));
    Ok(())
}

fn count_range(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>, by: RangeBy) -> Result {
    let selection = parse_selection(by, args.get(2), args.get(3), false)?;
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    let (first, end) = set.map_or((0, 0), |set| selection.ranks(set, false));
    reply.count(end - first);
    Ok(())
}
