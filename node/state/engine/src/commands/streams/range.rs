//! `XLEN`, `XRANGE` and `XREVRANGE`.

use quoris_resp::Writer;

use super::codec::{self, write_entries};
use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, KeyAccess, ReplySize, Spec, integer, key, string};
use crate::command::{Args, Command, Run};
use crate::error::Result;
use crate::types::Stream;

pub(super) const COMMANDS: &[Command] = &[XLEN, XRANGE, XREVRANGE];

/// XLEN key
const XLEN: Command = Command {
    spec: Spec::new("xlen", Group::Stream, "5.0.0", "Counts the entries of a stream.")
        .args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST),
    run: Run::Read(xlen),
};

/// `XRANGE key start end [COUNT count]`
const XRANGE: Command = Command {
    spec: Spec::new("xrange", Group::Stream, "5.0.0", "Returns the entries in a range of IDs.")
        .args(&[
            key("key"),
            string("start"),
            string("end"),
            integer("count").after("COUNT").optional(),
        ])
        .complexity("O(log(N)+M) where N is the number of entries and M the number returned")
        .reply_size(ReplySize::CountOption),
    run: Run::Read(|cx, args, reply| reply_range(cx, &args, reply, false)),
};

/// `XREVRANGE key end start [COUNT count]`
const XREVRANGE: Command = Command {
    spec: Spec::new(
        "xrevrange",
        Group::Stream,
        "5.0.0",
        "Returns the entries in a range of IDs, in reverse order.",
    )
    .args(&[key("key"), string("end"), string("start"), integer("count").after("COUNT").optional()])
    .complexity("O(log(N)+M) where N is the number of entries and M the number returned")
    .reply_size(ReplySize::CountOption),
    run: Run::Read(|cx, args, reply| reply_range(cx, &args, reply, true)),
};

fn xlen(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let stream = cx.get::<Stream>(&cx.key(&args, 1))?;
    reply.integer(stream.map_or(0, Stream::len) as i64);
    Ok(())
}

fn reply_range(
    cx: &ReadCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    backwards: bool,
) -> Result {
    let (start_index, end_index) = if backwards { (3, 2) } else { (2, 3) };
    let start = codec::parse_range_start(args.get(start_index))?;
    let end = codec::parse_range_end(args.get(end_index))?;
    let (mut parser, mut count) = (args.options(4), usize::MAX);
    while parser.has_more() {
        parser.require("count")?;
        count = usize::try_from(parser.integer()?).unwrap_or(0);
    }
    let Some(stream) = cx.get::<Stream>(&cx.key(args, 1))? else {
        reply.array(0);
        return Ok(());
    };
    if count == 0 {
        reply.null_array();
    } else if backwards {
        write_entries(reply, stream.range_backwards(start, end).take(count));
    } else {
        write_entries(reply, stream.range(start, end).take(count));
    }
    Ok(())
}
