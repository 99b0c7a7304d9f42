//! `XAUTOCLAIM`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::claim::{touch_consumer, write_claimed};
use super::codec::{self, write_id};
use super::no_such_key_or_group;
use crate::command::context::WriteCx;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    Flags, Group as CommandGroup, KeyAccess, ReplySize, Spec, integer, key, string, token,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{CommandError, OUT_OF_MEMORY, Result, SYNTAX};
use crate::types::Stream;
use crate::types::stream::{Group, StreamId};

pub(super) const COMMANDS: &[Command] = &[XAUTOCLAIM];

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
const XAUTOCLAIM: Command = Command {
    spec: Spec::new(
        "xautoclaim",
        CommandGroup::Stream,
        "6.2.0",
        "Transfers idle pending entries to another consumer.",
    )
    .args(&[
        key("key").access(KeyAccess::DELETE_PART),
        string("group"),
        string("consumer"),
        string("min-idle-time"),
        string("start"),
        integer("count").after("COUNT").optional(),
        token("justid", "JUSTID").optional(),
    ])
    .tips(&["nondeterministic_output"])
    .complexity("O(1) if COUNT is small.")
    .flags(Flags::FAST)
    .growth(MemoryGrowth::Unknown)
    .reply_size(ReplySize::CountOption),
    run: Run::Write(Propagation::Rewritten(rewrite::pending_deliveries), xautoclaim),
};

const INVALID_MIN_IDLE: CommandError =
    CommandError::fixed("ERR Invalid min-idle-time argument for XAUTOCLAIM");
const INVALID_COUNT: CommandError = CommandError::fixed("ERR COUNT must be > 0");

/// At most `COUNT` times this many pending entries are scanned.
const ATTEMPTS_FACTOR: i64 = 10;
const COUNT_MAX: i64 = i64::MAX / 16;

#[derive(Clone, Copy, Debug)]
struct Options {
    min_idle_ms: i64,
    start: StreamId,
    count: i64,
    just_id: bool,
}

impl Options {
    fn parse(args: &Args<'_>) -> Result<Options> {
        let min_idle_ms = options::bounded(args.get(4), .., INVALID_MIN_IDLE)?;
        let start = codec::parse_range_start(args.get(5))?;
        let mut request = Options { min_idle_ms, start, count: 100, just_id: false };
        let mut parser = args.options(6);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"justid" => request.just_id = true,
                b"count" => {
                    request.count = options::bounded(parser.value()?, 1..=COUNT_MAX, INVALID_COUNT)?
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(request)
    }
}

/// Approximate working memory for each claimed or deleted entry, in bytes.
const BYTES_PER_ID: usize = 64;

fn xautoclaim(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = Options::parse(&args)?;
    let (key, group_name, consumer) = (cx.key(&args, 1), args.get(2), args.get(3));
    let found = cx.get::<Stream>(&key)?.and_then(|it| Some((it, it.group(group_name)?)));
    let (stream, group) = found.ok_or_else(|| no_such_key_or_group(key.bytes, group_name))?;
    let now_ms = cx.entry_time_ms() as i64;
    if (options.count as usize).min(group.pending().len()) > cx.memory_budget() / BYTES_PER_ID {
        return Err(OUT_OF_MEMORY);
    }
    if !options.just_id {
        let attempts = (options.count * ATTEMPTS_FACTOR) as usize;
        let idle = group.pending().range(options.start..).take(attempts).filter(|(_, pending)| {
            now_ms.saturating_sub(pending.delivered_at_ms) >= options.min_idle_ms
        });
        // The first entry is not counted, so that a consumer can drain a full shard.
        let entries =
            idle.take(options.count as usize).skip(1).filter_map(|(id, _)| stream.get(*id));
        cx.check_transient(entries.map(|entry| super::codec::entry_reply_bytes(&entry)))?;
    }
    touch_consumer(cx, &key, group_name, consumer)?;
    let stream = cx.get_mut::<Stream>(&key)?.expect("the stream exists");
    let result = claim_idle_entries(stream, group_name, consumer, options, now_ms);
    reply.array(3);
    write_id(reply, result.next_cursor);
    reply.array(result.claimed.len());
    for &id in &result.claimed {
        write_claimed(reply, stream, id, options.just_id);
    }
    reply.array(result.deleted.len());
    result.deleted.iter().for_each(|&id| write_id(reply, id));
    if !result.claimed.is_empty() || !result.deleted.is_empty() {
        cx.record_silent_change();
    }
    // Records which pending entries changed, for propagation to Redis replicas.
    cx.note_pending(&key, group_name, [result.claimed, result.deleted].concat());
    Ok(())
}

/// The result of one `XAUTOCLAIM` scan.
#[derive(Debug, Default)]
struct AutoClaimResult {
    claimed: Vec<StreamId>,
    /// Pending entries that had been deleted from the stream and were dropped from the pending
    /// list.
    deleted: Vec<StreamId>,
    /// The cursor for the next call; `0-0` when the scan is complete.
    next_cursor: StreamId,
}

fn claim_idle_entries(
    stream: &mut Stream,
    group_name: &[u8],
    consumer: &[u8],
    options: Options,
    now_ms: i64,
) -> AutoClaimResult {
    let mut result = AutoClaimResult::default();
    let (mut remaining, mut attempts) = (options.count, options.count * ATTEMPTS_FACTOR);
    let mut from = Some(options.start);
    loop {
        let group = stream.group(group_name).expect("the group exists");
        let next = from.and_then(|from| group.pending().range(from..).next());
        let Some((&id, &pending)) = next else { return result };
        if remaining == 0 || attempts == 0 {
            return AutoClaimResult { next_cursor: id, ..result };
        }
        attempts -= 1;
        from = id.next();
        let exists = stream.contains(id);
        let idle_ms = now_ms.saturating_sub(pending.delivered_at_ms);
        let group = stream.group_mut(group_name).expect("the group exists");
        if !exists {
            group.acknowledge(id);
            result.deleted.push(id);
            remaining -= 1;
        } else if options.min_idle_ms <= 0 || idle_ms >= options.min_idle_ms {
            let deliveries =
                if options.just_id { pending.deliveries } else { pending.next_delivery_count() };
            claim_entry(group, id, consumer, now_ms, deliveries);
            result.claimed.push(id);
            remaining -= 1;
        }
    }
}

fn claim_entry(group: &mut Group, id: StreamId, consumer: &[u8], now_ms: i64, deliveries: u64) {
    group.deliver(id, consumer, now_ms, deliveries);
    group.consumer_mut(consumer).expect("the consumer exists").active_at_ms = now_ms;
}
