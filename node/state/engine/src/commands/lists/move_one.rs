//! `LMOVE` and `RPOPLPUSH`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{finish_removal, parse_end, pop_event, push};
use crate::command::context::WriteCx;
use crate::command::spec::{
    AcrossShards, Flags, Group, Inspection, KeyAccess, Polling, ReplySize, Spec, key, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::types::{Element, End, List, RemovedChunks};

pub(super) const COMMANDS: &[Command] = &[LMOVE, RPOPLPUSH];

/// LMOVE source destination LEFT | RIGHT LEFT | RIGHT
const LMOVE: Command = Command {
    spec: Spec::new("lmove", Group::List, "6.2.0", "Moves an element from one list to another.")
        .args(&[
            key("source").access(KeyAccess::READ_DELETE),
            key("destination").access(KeyAccess::INSERT),
            one_of("wherefrom", &[token("left", "LEFT"), token("right", "RIGHT")]),
            one_of("whereto", &[token("left", "LEFT"), token("right", "RIGHT")]),
        ])
        .flags(Flags::DENYOOM)
        .reply_size(ReplySize::CountOption)
        .across_shards(AcrossShards::ByArguments(lmove_across_shards))
        .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Verbatim, lmove),
};

/// RPOPLPUSH source destination
const RPOPLPUSH: Command = Command {
    spec: Spec::new(
        "rpoplpush",
        Group::List,
        "1.2.0",
        "Moves the last element of a list to the head of another.",
    )
    .args(&[
        key("source").access(KeyAccess::READ_DELETE),
        key("destination").access(KeyAccess::INSERT),
    ])
    .flags(Flags::DENYOOM)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::Inspect(Inspection::MoveElement {
        from_left: false,
        to_left: true,
    }))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        move_element(cx, &args, reply, End::Back, End::Front)
    }),
};

pub(super) fn lmove_across_shards(args: &Args<'_>, _: usize) -> Option<AcrossShards> {
    let is_left = |index| match &*args.keyword(index) {
        b"left" => Some(true),
        b"right" => Some(false),
        _ => None,
    };
    let (from_left, to_left) = (is_left(3)?, is_left(4)?);
    Some(AcrossShards::Inspect(Inspection::MoveElement { from_left, to_left }))
}

fn lmove(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (from, to) = (parse_end(args.get(3))?, parse_end(args.get(4))?);
    move_element(cx, &args, reply, from, to)
}

/// Moves one element and replies with it, or with null if the source does not exist.
pub(super) fn move_element(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    from: End,
    to: End,
) -> Result {
    let (source, destination) = (cx.key(args, 1), cx.key(args, 2));
    if cx.get::<List>(&source)?.is_none() {
        reply.null();
        return Ok(());
    }
    // Checks the destination's type before anything is removed from the source.
    cx.get::<List>(&destination)?;
    let list = cx.get_mut::<List>(&source)?.expect("the source exists");
    let (element, chunks) = pop_one(list, from);
    cx.discard(chunks);
    // The source may also be the destination, so an emptied source is deleted only after the push.
    push(cx, &destination, to, [element.as_slice()].into_iter())?;
    reply.bulk(&element);
    finish_removal(cx, &source, pop_event(from))
}

/// Removes and returns the element at one of the ends.
fn pop_one(list: &mut List, end: End) -> (Vec<u8>, RemovedChunks) {
    let index = if end == End::Front { 0 } else { list.len() - 1 };
    let element = list.get(index).map(Element::to_vec).expect("a list is never empty");
    (element, list.remove(index, 1))
}
