//! `LMOVEM` and `BLMOVEM`: move several elements between lists, with the semantics of Redis 8.10.

use alloc::string::ToString as _;
use alloc::vec::Vec;

use quoris_resp::Writer;
use quoris_resp::encoded::{self, bulk, integer as integer_of};

use super::{finish_removal, parse_end, pop_event, push};
use crate::command::context::WriteCx;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    AcrossShards, Arg, Flags, Group, KeyAccess, Polling, Query, Spec, block, double, integer, key,
    one_of, token,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::commands::blocking;
use crate::error::{CommandError, Result, SYNTAX};
use crate::types::{Element, End, List};

pub(super) const COMMANDS: &[Command] = &[LMOVEM, BLMOVEM];

const SIDES: &[Arg] = &[token("left", "LEFT"), token("right", "RIGHT")];
const SOURCE: Arg = key("source").access(KeyAccess::READ_DELETE);
const DESTINATION: Arg = key("destination").access(KeyAccess::INSERT);
const COUNT_OPTIONS: Arg = block(
    "how-many",
    &[
        one_of("selector", &[integer("count").after("COUNT"), integer("exactly").after("EXACTLY")]),
        one_of("ordering", &[token("obo", "OBO"), token("bulk", "BULK")]),
    ],
)
.optional();

/// `LMOVEM source destination LEFT | RIGHT LEFT | RIGHT [COUNT count | EXACTLY exactly OBO | BULK]`
const LMOVEM: Command = Command {
    spec: Spec::new("lmovem", Group::List, "8.10.0", "Moves elements from one list to another.")
        .args(&[
            SOURCE,
            DESTINATION,
            one_of("wherefrom", SIDES),
            one_of("whereto", SIDES),
            COUNT_OPTIONS,
        ])
        .complexity("O(N) where N is the number of elements moved.")
        .flags(Flags::DENYOOM)
        .growth(MemoryGrowth::Unknown)
        .across_shards(AcrossShards::Compose(|query, args, reply| {
            move_by_key(query, args, 5, reply)
        }))
        .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::lmovem), lmovem),
};

/// `BLMOVEM source destination LEFT | RIGHT LEFT | RIGHT timeout [COUNT count | EXACTLY exactly OBO
/// | BULK]`
const BLMOVEM: Command = Command {
    spec: Spec::new(
        "blmovem",
        Group::List,
        "8.10.0",
        "Moves elements from one list to another, blocking until enough are available.",
    )
    .args(&[
        SOURCE,
        DESTINATION,
        one_of("wherefrom", SIDES),
        one_of("whereto", SIDES),
        double("timeout"),
        COUNT_OPTIONS,
    ])
    .complexity("O(N) where N is the number of elements moved.")
    .flags(Flags::BLOCKING.or(Flags::DENYOOM))
    .growth(MemoryGrowth::Unknown)
    .across_shards(AcrossShards::Compose(|query, args, reply| move_by_key(query, args, 6, reply)))
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::lmovem), blmovem),
};

const INVALID_COUNT: CommandError = CommandError::fixed("ERR count should be greater than 0");

/// The parsed arguments of `LMOVEM` and `BLMOVEM`.
struct MoveArgs {
    from: End,
    to: End,
    /// Nothing is moved if the source has fewer elements than this.
    min_count: usize,
    max_count: usize,
    /// `OBO`: elements are pushed one at a time, so the last one moved ends up outermost.
    one_by_one: bool,
}

impl MoveArgs {
    /// Parses both ends, and the count options starting at `index`.
    fn parse(args: &Args<'_>, index: usize) -> Result<MoveArgs> {
        let (from, to) = (parse_end(args.get(3))?, parse_end(args.get(4))?);
        let mut request = MoveArgs { from, to, min_count: 1, max_count: 1, one_by_one: true };
        if args.len() == index {
            return Ok(request);
        }
        let (selector, order) = (args.keyword(index), args.keyword(index + 2));
        let (b"count" | b"exactly", b"obo" | b"bulk", 3) =
            (&*selector, &*order, args.len() - index)
        else {
            return Err(SYNTAX);
        };
        request.one_by_one = &*order == b"obo";
        request.max_count = options::bounded(args.get(index + 1), 1.., INVALID_COUNT)?;
        if &*selector == b"exactly" {
            request.min_count = request.max_count;
        }
        Ok(request)
    }
}

fn lmovem(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = MoveArgs::parse(&args, 5)?;
    move_elements(cx, &args, &request, reply)
}

fn blmovem(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = MoveArgs::parse(&args, 6)?;
    blocking::parse_timeout(args.get(5), cx.now_ms())?;
    // As for `BLMOVE`, only the state of the source can make the client block.
    if !matches!(cx.get::<List>(&cx.key(&args, 1)), Ok(Some(list)) if list.len() >= request.min_count)
    {
        cx.mark_would_block();
    }
    move_elements(cx, &args, &request, reply)
}

/// Moves the elements and replies with them in destination order, or with null if there are too
/// few.
fn move_elements(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    request: &MoveArgs,
    reply: &mut Writer<'_>,
) -> Result {
    let (source, destination) = (cx.key(args, 1), cx.key(args, 2));
    let len = cx.get::<List>(&source)?.map_or(0, List::len);
    if len < request.min_count {
        reply.null_array();
        return Ok(());
    }
    // Checks the destination's type before anything is removed from the source.
    cx.get::<List>(&destination)?;
    let count = request.max_count.min(len);
    let first = if request.from == End::Front { 0 } else { len - count };
    // Fail before removing anything if the elements would exceed the log entry's memory budget.
    if cx.pop_needs_budget_check(count)
        && let Some(list) = cx.get::<List>(&source)?
    {
        cx.check_pop_fits_budget(list.range(first, count).map(Element::len))?;
    }
    let list = cx.get_mut::<List>(&source)?.expect("the source exists");
    let mut elements: Vec<Vec<u8>> = list.range(first, count).map(Element::to_vec).collect();
    let chunks = list.remove(first, count);
    cx.discard(chunks);
    if request.one_by_one && request.from == request.to {
        elements.reverse();
    }
    // The source may also be the destination, so an emptied source is deleted only after the push.
    let values = elements.iter().map(Vec::as_slice);
    match request.to {
        End::Front => push(cx, &destination, End::Front, values.rev())?,
        End::Back => push(cx, &destination, End::Back, values)?,
    };
    reply.array(count);
    elements.iter().for_each(|element| reply.bulk(element));
    finish_removal(cx, &source, pop_event(request.from))
}

/// Like [`move_elements`], with commands for one key each. The count options start at `index`.
fn move_by_key(
    query: &mut Query<'_>,
    args: Args<'_>,
    index: usize,
    reply: &mut Writer<'_>,
) -> Result {
    let (request, source, destination) = (MoveArgs::parse(&args, index)?, &args[1], &args[2]);
    if (integer_of(&query(&[b"LLEN", source])?).unwrap_or(0) as usize) < request.min_count {
        reply.null_array();
        return Ok(());
    }
    query(&[b"LLEN", destination])?;
    let pop = if request.from == End::Front { b"LPOP" } else { b"RPOP" };
    let popped = query(&[pop, source, request.max_count.to_string().as_bytes()])?;
    let mut elements: Vec<_> = encoded::elements(&popped).map(bulk).collect();
    if (request.from == End::Back) != (request.one_by_one && request.from == request.to) {
        elements.reverse();
    }
    let mut words = [&[b"RPUSH", destination], &elements[..]].concat();
    if request.to == End::Front {
        words[0] = b"LPUSH";
        words[2..].reverse();
    }
    query(&words)?;
    reply.array(elements.len());
    elements.iter().for_each(|element| reply.bulk(element));
    Ok(())
}
