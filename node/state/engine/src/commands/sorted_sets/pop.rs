//! `ZPOPMIN`, `ZPOPMAX` and `ZMPOP`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{write_members_header, write_scored_member};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::growth::{MemoryGrowth, SORTED_SET_OVERHEAD};
use crate::command::options::Keyword;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    AcrossShards, Flags, Group, KeyAccess, Polling, ReplySize, Spec, integer, key, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::popping::{self, MultiPopArgs};
use crate::error::{Result, SYNTAX};
use crate::keyspace::Key;
use crate::types::SortedSet;

pub(super) const COMMANDS: &[Command] = &[ZPOPMIN, ZPOPMAX, ZMPOP];

/// `ZPOPMIN key [count]`
const ZPOPMIN: Command = Command {
    spec: Spec::new(
        "zpopmin",
        Group::SortedSet,
        "5.0.0",
        "Removes and returns the members with the lowest scores.",
    )
    .args(&[key("key").access(KeyAccess::READ_DELETE), integer("count").optional()])
    .complexity("O(M log N) where M is the number of popped members")
    .flags(Flags::FAST)
    .growth(MemoryGrowth::PoppedElementsInReply)
    .reply_size(ReplySize::CountArgument)
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| pop(cx, args, reply, End::Min)),
};

/// `ZPOPMAX key [count]`
const ZPOPMAX: Command = Command {
    spec: ZPOPMIN.spec.sibling(
        "zpopmax",
        "5.0.0",
        "Removes and returns the members with the highest scores.",
    ),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| pop(cx, args, reply, End::Max)),
};

/// `ZMPOP numkeys key [key …] MIN | MAX [COUNT count]`
const ZMPOP: Command = Command {
    spec: Spec::new(
        "zmpop",
        Group::SortedSet,
        "7.0.0",
        "Pops members from the first non-empty sorted set.",
    )
    .args(&[
        integer("numkeys"),
        key("key").multiple().access(KeyAccess::READ_DELETE),
        one_of("where", &[token("min", "MIN"), token("max", "MAX")]),
        integer("count").after("COUNT").optional(),
    ])
    .complexity("O(K) + O(M log N) for K keys and M popped members")
    .flags(Flags::MOVABLE_KEYS)
    .growth(MemoryGrowth::Unknown)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::ByArguments(|args, _| {
        MultiPopArgs::parse(args, 1, parse_end).ok().map(|_| popping::MULTI_POP)
    }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::multi_pop), zmpop),
};

/// The end of a sorted set to pop from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Min,
    Max,
}

/// Members and their scores, in pop order.
pub(super) type PoppedMembers = Vec<(Vec<u8>, f64)>;

fn pop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>, end: End) -> Result {
    if args.len() > 3 {
        return Err(SYNTAX);
    }
    let count = popping::parse_count(&args)?;
    let popped = pop_members(cx, &cx.key(&args, 1), count.unwrap_or(1), end)?;
    if count.is_some() {
        write_members_header(reply, popped.len(), true);
        popped.iter().for_each(|(member, score)| write_scored_member(reply, member, *score));
    } else {
        reply.array(popped.len() * 2);
        for (member, score) in &popped {
            reply.bulk(member);
            reply.double(*score);
        }
    }
    Ok(())
}

fn zmpop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = MultiPopArgs::parse(&args, 1, parse_end)?;
    pop_first_non_empty(cx, &args, &request, reply).map(drop)
}

pub(super) fn parse_end(arg: &[u8]) -> Result<End> {
    match &*Keyword::new(arg) {
        b"min" => Ok(End::Min),
        b"max" => Ok(End::Max),
        _ => Err(SYNTAX),
    }
}

/// Pops from the first non-empty sorted set and writes the reply. Replies with null and returns
/// `false` if all are empty.
pub(super) fn pop_first_non_empty(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    request: &MultiPopArgs<End>,
    reply: &mut Writer<'_>,
) -> Result<bool> {
    for index in request.keys.clone() {
        let key = cx.key(args, index);
        let popped = pop_members(cx, &key, request.count, request.end)?;
        if !popped.is_empty() {
            reply.array(2);
            reply.bulk(key.bytes);
            reply.array(popped.len());
            for (member, score) in &popped {
                reply.array(2);
                reply.bulk(member);
                reply.double(*score);
            }
            return Ok(true);
        }
    }
    reply.null_array();
    Ok(false)
}

pub(super) fn pop_members(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    count: usize,
    end: End,
) -> Result<PoppedMembers> {
    // Fail before removing anything if the elements would exceed the log entry's memory budget.
    if cx.pop_needs_budget_check(count)
        && let Some(set) = cx.get::<SortedSet>(key)?
    {
        let (count, mut bytes) = (count.min(set.len()), 0);
        let first = if end == End::Min { 0 } else { set.len() - count };
        set.ascend(first, first + count, |member, _| bytes += member.len() + SORTED_SET_OVERHEAD);
        cx.check_pop_fits_budget(core::iter::once(bytes))?;
    }
    let mut popped = PoppedMembers::new();
    let Some(set) = cx.get_mut::<SortedSet>(key)? else { return Ok(popped) };
    let collect = |member: &[u8], score: f64| popped.push((member.to_vec(), score));
    let (count, len) = (count.min(set.len()), set.len());
    let removed = match end {
        End::Min => {
            set.ascend(0, count, collect);
            set.remove_ranks(0, count)
        }
        End::Max => {
            set.descend(len - count, len, collect);
            set.remove_ranks(len - count, len)
        }
    };
    if !removed.is_empty() {
        cx.discard(removed);
        let event = if end == End::Min { "zpopmin" } else { "zpopmax" };
        cx.record_change(key, EventClass::SortedSet, event);
        cx.remove_if_empty::<SortedSet>(key);
    }
    Ok(popped)
}
