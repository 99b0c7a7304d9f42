//! Blocking list commands. The engine never waits: a command without data is marked as one that
//! would block, and the gateway blocks the client.

use quoris_resp::Writer;

use super::move_one::{lmove_across_shards, move_element};
use super::parse_end;
use super::pop::{pop_elements, pop_first_non_empty};
use crate::command::context::WriteCx;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    AcrossShards, Arg, Flags, Group, Inspection, KeyAccess, Polling, ReplySize, Spec, double,
    integer, key, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::blocking;
use crate::commands::popping::{self, MultiPopArgs};
use crate::error::Result;
use crate::types::{End, List};

pub(super) const COMMANDS: &[Command] = &[BLPOP, BRPOP, BLMPOP, BLMOVE, BRPOPLPUSH];

const FLAGS: Flags = Flags::BLOCKING;
const SIDES: &[Arg] = &[token("left", "LEFT"), token("right", "RIGHT")];

/// `BLPOP key [key …] timeout`
const BLPOP: Command = Command {
    spec: Spec::new(
        "blpop",
        Group::List,
        "2.0.0",
        "Removes and returns the first element of a list, blocking until one is available.",
    )
    .args(&[key("key").multiple().access(KeyAccess::READ_DELETE), double("timeout")])
    .complexity("O(N) where N is the number of provided keys.")
    .flags(FLAGS)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::Inspect(Inspection::Pop { has_count: false }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Rewritten(rewrite::blocking_pop), |cx, args, reply| {
        pop_or_block(cx, &args, reply, End::Front)
    }),
};

/// `BRPOP key [key …] timeout`
const BRPOP: Command = Command {
    spec: BLPOP.spec.sibling(
        "brpop",
        "2.0.0",
        "Removes and returns the last element of a list, blocking until one is available.",
    ),
    run: Run::Write(Propagation::Rewritten(rewrite::blocking_pop), |cx, args, reply| {
        pop_or_block(cx, &args, reply, End::Back)
    }),
};

/// `BLMPOP timeout numkeys key [key …] LEFT | RIGHT [COUNT count]`
const BLMPOP: Command = Command {
    spec: Spec::new(
        "blmpop",
        Group::List,
        "7.0.0",
        "Pops elements from the first non-empty list, blocking until one is available.",
    )
    .args(&[
        double("timeout"),
        integer("numkeys"),
        key("key").multiple().access(KeyAccess::READ_DELETE),
        one_of("where", SIDES),
        integer("count").after("COUNT").optional(),
    ])
    .complexity("O(N+M) where N is the number of keys and M the number of elements removed")
    .flags(Flags::BLOCKING.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::Unknown)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::ByArguments(|args, _| {
        MultiPopArgs::parse(args, 2, parse_end).ok().map(|_| popping::MULTI_POP)
    }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::blocking_multi_pop), blmpop),
};

/// BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout
const BLMOVE: Command = Command {
    spec: Spec::new(
        "blmove",
        Group::List,
        "6.2.0",
        "Moves an element from one list to another, blocking until one is available.",
    )
    .args(&[
        key("source").access(KeyAccess::READ_DELETE),
        key("destination").access(KeyAccess::INSERT),
        one_of("wherefrom", SIDES),
        one_of("whereto", SIDES),
        double("timeout"),
    ])
    .flags(FLAGS.or(Flags::DENYOOM))
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::ByArguments(lmove_across_shards))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Rewritten(rewrite::blocking_move), blmove),
};

/// BRPOPLPUSH source destination timeout
const BRPOPLPUSH: Command = Command {
    spec: Spec::new(
        "brpoplpush",
        Group::List,
        "2.2.0",
        "Moves the last element of a list to the head of another, blocking until one is \
     available.",
    )
    .args(&[
        key("source").access(KeyAccess::READ_DELETE),
        key("destination").access(KeyAccess::INSERT),
        double("timeout"),
    ])
    .flags(FLAGS.or(Flags::DENYOOM))
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::Inspect(Inspection::MoveElement {
        from_left: false,
        to_left: true,
    }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Rewritten(rewrite::blocking_move), brpoplpush),
};

fn pop_or_block(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &mut Writer<'_>, end: End) -> Result {
    popping::pop_first_or_block::<List>(cx, args, reply, |cx, key, reply| {
        pop_elements(cx, key, (end, 1), reply, |reply, _| {
            reply.array(2);
            reply.bulk(key.bytes);
        })
    })
}

fn blmpop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = MultiPopArgs::parse(&args, 2, parse_end)?;
    popping::pop_or_block::<List>(cx, &args, (1, request.keys.clone()), |cx| {
        pop_first_non_empty(cx, &args, &request, reply)
    })
}

fn blmove(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (from, to) = (parse_end(args.get(3))?, parse_end(args.get(4))?);
    blocking::parse_timeout(args.get(5), cx.now_ms())?;
    move_or_block(cx, &args, reply, from, to)
}

fn brpoplpush(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    blocking::parse_timeout(args.get(3), cx.now_ms())?;
    move_or_block(cx, &args, reply, End::Back, End::Front)
}

/// Only the state of the source can make the client block. A destination of the wrong type is an
/// error once there is an element to move.
fn move_or_block(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    from: End,
    to: End,
) -> Result {
    let source = cx.key(args, 1);
    if !matches!(cx.get::<List>(&source), Ok(Some(_))) {
        cx.mark_would_block();
    }
    move_element(cx, args, reply, from, to)
}
