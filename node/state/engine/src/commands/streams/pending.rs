//! `XPENDING`: inspects a group's pending entries list (PEL).

use quoris_resp::Writer;

use super::codec::{self, write_id};
use super::no_such_key_or_group;
use crate::command::context::ReadCx;
use crate::command::options;
use crate::command::spec::{Group as CommandGroup, KeyAccess, Spec, block, integer, key, string};
use crate::command::{Args, Command, Run};
use crate::error::{Result, SYNTAX};
use crate::types::Stream;
use crate::types::stream::{Consumer, Group, StreamId};

pub(super) const COMMANDS: &[Command] = &[XPENDING];

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
const XPENDING: Command = Command {
    spec: Spec::new(
        "xpending",
        CommandGroup::Stream,
        "5.0.0",
        "Returns the pending entries of a consumer group.",
    )
    .args(&[
        key("key").access(KeyAccess::READ),
        string("group"),
        block(
            "filters",
            &[
                integer("min-idle-time").after("IDLE").optional(),
                string("start"),
                string("end"),
                integer("count"),
                string("consumer").optional(),
            ],
        )
        .optional(),
    ])
    .tips(&["nondeterministic_output"])
    .complexity(
        "O(log(N)+M) where N is the number of pending entries and M the number scanned; O(C) for \
     the summary of C consumers",
    ),
    run: Run::Read(xpending),
};

/// The arguments of the extended form of `XPENDING`.
struct Filter<'a> {
    min_idle_ms: i64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    fn parse(args: &Args<'a>) -> Result<Option<Filter<'a>>> {
        match args.len() {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(SYNTAX),
        }
        let mut parser = args.options(3);
        let min_idle_ms = if parser.accept("idle") { parser.integer()? } else { 0 };
        let index = parser.values(3)?.start;
        let count = usize::try_from(options::integer(args.get(index + 2))?).unwrap_or(0);
        let start = codec::parse_range_start(args.get(index))?;
        let end = codec::parse_range_end(args.get(index + 1))?;
        Ok(Some(Filter { min_idle_ms, start, end, count, consumer: args.try_get(index + 3) }))
    }
}

fn xpending(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let filter = Filter::parse(&args)?;
    let (key, group_name) = (cx.key(&args, 1), args.get(2));
    let group = cx.get::<Stream>(&key)?.and_then(|stream| stream.group(group_name));
    let group = group.ok_or_else(|| no_such_key_or_group(key.bytes, group_name))?;
    match filter {
        None => write_summary(group, reply),
        Some(filter) => write_pending_entries(group, &filter, cx.now_ms() as i64, reply),
    }
    Ok(())
}

/// Writes the summary form: the total, the lowest and highest ID, and the count per consumer.
fn write_summary(group: &Group, reply: &mut Writer<'_>) {
    let pending = group.pending();
    reply.array(4);
    reply.count(pending.len());
    let (Some((first, _)), Some((last, _))) = (pending.first_key_value(), pending.last_key_value())
    else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    write_id(reply, *first);
    write_id(reply, *last);
    let owners = || group.consumers().filter(|consumer| !consumer.pending().is_empty());
    reply.array(owners().count());
    for consumer in owners() {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_integer(consumer.pending().len() as i64);
    }
}

fn write_pending_entries(group: &Group, filter: &Filter<'_>, now_ms: i64, reply: &mut Writer<'_>) {
    let consumer = filter.consumer.map(|consumer_name| group.consumer(consumer_name));
    if matches!(consumer, Some(None)) || filter.start > filter.end {
        reply.array(0);
        return;
    }
    let array = reply.open();
    let mut count = 0;
    for (id, pending) in group.pending_in(filter.start..=filter.end, consumer.flatten()) {
        if count == filter.count {
            break;
        }
        let owner = group.owner(pending);
        let idle_ms = now_ms.saturating_sub(pending.delivered_at_ms);
        let is_idle = filter.min_idle_ms == 0 || idle_ms >= filter.min_idle_ms;
        if owner.is_some() && !is_idle {
            continue;
        }
        reply.array(4);
        write_id(reply, id);
        reply.bulk(owner.map_or(b"", Consumer::name));
        reply.integer(if owner.is_some() { idle_ms.max(0) } else { -1 });
        reply.integer(pending.deliveries as i64);
        count += 1;
    }
    reply.close_array(array, count);
}
