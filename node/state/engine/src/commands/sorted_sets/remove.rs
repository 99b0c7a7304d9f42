//! `ZREM` and the `ZREMRANGEBY*` commands.

use quoris_resp::Writer;

use super::range::{RangeBy, parse_selection};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::propagation::rewrite;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, double, integer, key, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::types::SortedSet;

pub(super) const COMMANDS: &[Command] = &[ZREM, ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX];

const COMPLEXITY: &str = "O(M log N) where M is the number of members removed";

/// `ZREM key member [member …]`
const ZREM: Command = Command {
    spec: Spec::new("zrem", Group::SortedSet, "1.2.0", "Removes members.")
        .args(&[key("key").access(KeyAccess::DELETE_PART), string("member").multiple()])
        .complexity(COMPLEXITY)
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Verbatim, zrem),
};

/// ZREMRANGEBYRANK key start stop
const ZREMRANGEBYRANK: Command = Command {
    spec: Spec::new(
        "zremrangebyrank",
        Group::SortedSet,
        "2.0.0",
        "Removes the members in a range of ranks.",
    )
    .args(&[key("key").access(KeyAccess::DELETE_PART), integer("start"), integer("stop")])
    .complexity(COMPLEXITY),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        remove_range(cx, args, reply, RangeBy::Rank)
    }),
};

/// ZREMRANGEBYSCORE key min max
const ZREMRANGEBYSCORE: Command = Command {
    spec: Spec::new(
        "zremrangebyscore",
        Group::SortedSet,
        "1.2.0",
        "Removes the members in a range of scores.",
    )
    .args(&[key("key").access(KeyAccess::DELETE_PART), double("min"), double("max")])
    .complexity(COMPLEXITY),
    run: Run::Write(Propagation::Rewritten(rewrite::zremrangebyscore), |cx, args, reply| {
        remove_range(cx, args, reply, RangeBy::Score)
    }),
};

/// ZREMRANGEBYLEX key min max
const ZREMRANGEBYLEX: Command = Command {
    spec: Spec::new(
        "zremrangebylex",
        Group::SortedSet,
        "2.8.9",
        "Removes the members in a lexicographic range.",
    )
    .args(&[key("key").access(KeyAccess::DELETE_PART), string("min"), string("max")])
    .complexity(COMPLEXITY),
    run: Run::Write(Propagation::Rewritten(rewrite::zremrangebylex), |cx, args, reply| {
        remove_range(cx, args, reply, RangeBy::Lex)
    }),
};

fn zrem(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let removed = match cx.get_mut::<SortedSet>(&key)? {
        Some(set) => args.from(2).filter(|member| set.remove(member).is_some()).count(),
        None => 0,
    };
    if removed > 0 {
        cx.record_change(&key, EventClass::SortedSet, "zrem");
        cx.remove_if_empty::<SortedSet>(&key);
    }
    reply.count(removed);
    Ok(())
}

fn remove_range(
    cx: &mut WriteCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    by: RangeBy,
) -> Result {
    let selection = parse_selection(by, args.get(2), args.get(3), false)?;
    let key = cx.key(&args, 1);
    let Some(set) = cx.get_mut::<SortedSet>(&key)? else {
        reply.count(0);
        return Ok(());
    };
    let (first, end) = selection.ranks(set, false);
    let removed = set.remove_ranks(first, end);
    reply.count(removed.len());
    if !removed.is_empty() {
        cx.discard(removed);
        cx.note_removed_ranks(first..end);
        let event = match by {
            RangeBy::Rank => "zremrangebyrank",
            RangeBy::Score => "zremrangebyscore",
            RangeBy::Lex => "zremrangebylex",
        };
        cx.record_change(&key, EventClass::SortedSet, event);
        cx.remove_if_empty::<SortedSet>(&key);
    }
    Ok(())
}
