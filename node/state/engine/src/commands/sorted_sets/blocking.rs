//! Blocking sorted set commands. The engine never waits: a command without data is marked as one
//! that would block, and the gateway blocks the client.

use quoris_resp::Writer;

use super::pop::{End, parse_end, pop_first_non_empty, pop_members};
use crate::command::context::WriteCx;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    AcrossShards, Flags, Group, Inspection, KeyAccess, Polling, ReplySize, Spec, double, integer,
    key, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::popping::{self, MultiPopArgs};
use crate::error::Result;
use crate::types::SortedSet;

pub(super) const COMMANDS: &[Command] = &[BZPOPMIN, BZPOPMAX, BZMPOP];

const FLAGS: Flags = Flags::BLOCKING.or(Flags::FAST);

/// `BZPOPMIN key [key …] timeout`
const BZPOPMIN: Command = Command {
    spec: Spec::new(
        "bzpopmin",
        Group::SortedSet,
        "5.0.0",
        "Removes and returns the member with the lowest score, blocking until one is \
         available.",
    )
    .args(&[key("key").multiple().access(KeyAccess::READ_DELETE), double("timeout")])
    .complexity("O(log(N)) with N being the number of elements in the sorted set.")
    .flags(FLAGS)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::Inspect(Inspection::Pop { has_count: false }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Rewritten(rewrite::blocking_pop), |cx, args, reply| {
        pop_or_block(cx, &args, reply, End::Min)
    }),
};

/// `BZPOPMAX key [key …] timeout`
const BZPOPMAX: Command = Command {
    spec: BZPOPMIN.spec.sibling(
        "bzpopmax",
        "5.0.0",
        "Removes and returns the member with the highest score, blocking until one is \
         available.",
    ),
    run: Run::Write(Propagation::Rewritten(rewrite::blocking_pop), |cx, args, reply| {
        pop_or_block(cx, &args, reply, End::Max)
    }),
};

/// `BZMPOP timeout numkeys key [key …] MIN | MAX [COUNT count]`
const BZMPOP: Command = Command {
    spec: Spec::new(
        "bzmpop",
        Group::SortedSet,
        "7.0.0",
        "Pops members from the first non-empty sorted set, blocking until one is available.",
    )
    .args(&[
        double("timeout"),
        integer("numkeys"),
        key("key").multiple().access(KeyAccess::READ_DELETE),
        one_of("where", &[token("min", "MIN"), token("max", "MAX")]),
        integer("count").after("COUNT").optional(),
    ])
    .complexity("O(K) + O(M log N) for K keys and M popped members")
    .flags(Flags::BLOCKING.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::Unknown)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::ByArguments(|args, _| {
        MultiPopArgs::parse(args, 2, parse_end).ok().map(|_| popping::MULTI_POP)
    }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::blocking_multi_pop), bzmpop),
};

fn pop_or_block(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &mut Writer<'_>, end: End) -> Result {
    popping::pop_first_or_block::<SortedSet>(cx, args, reply, |cx, key, reply| {
        let popped = pop_members(cx, key, 1, end)?;
        let [(member, score)] = &popped[..] else { return Ok(false) };
        reply.array(3);
        reply.bulk(key.bytes);
        reply.bulk(member);
        reply.double(*score);
        Ok(true)
    })
}

fn bzmpop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = MultiPopArgs::parse(&args, 2, parse_end)?;
    popping::pop_or_block::<SortedSet>(cx, &args, (1, request.keys.clone()), |cx| {
        pop_first_non_empty(cx, &args, &request, reply)
    })
}
