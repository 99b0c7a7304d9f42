//! `XCLAIM`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::codec::{self, write_entry, write_id};
use super::{no_such_key_or_group, unrecognized_option};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    Flags, Group as CommandGroup, KeyAccess, Spec, integer, key, string, token, unix_time,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{CommandError, Result};
use crate::keyspace::Key;
use crate::types::Stream;
use crate::types::stream::{Group, StreamId};

pub(super) const COMMANDS: &[Command] = &[XCLAIM];

/// `XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]`
const XCLAIM: Command = Command {
    spec: Spec::new(
        "xclaim",
        CommandGroup::Stream,
        "5.0.0",
        "Transfers pending entries to another consumer.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        string("group"),
        string("consumer"),
        string("min-idle-time"),
        string("id").multiple(),
        integer("ms").after("IDLE").optional(),
        unix_time("unix-time-milliseconds").after("TIME").optional(),
        integer("count").after("RETRYCOUNT").optional(),
        token("force", "FORCE").optional(),
        token("justid", "JUSTID").optional(),
        string("lastid").after("LASTID").optional(),
    ])
    .tips(&["nondeterministic_output"])
    .complexity("O(log N) with N being the number of messages in the PEL of the consumer group.")
    .flags(Flags::FAST)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::pending_deliveries), xclaim),
};

const INVALID_MIN_IDLE: CommandError =
    CommandError::fixed("ERR Invalid min-idle-time argument for XCLAIM");
const INVALID_IDLE: CommandError =
    CommandError::fixed("ERR Invalid IDLE option argument for XCLAIM");
const INVALID_TIME: CommandError =
    CommandError::fixed("ERR Invalid TIME option argument for XCLAIM");
const INVALID_RETRYCOUNT: CommandError =
    CommandError::fixed("ERR Invalid RETRYCOUNT option argument for XCLAIM");

#[derive(Debug, Default)]
struct Options {
    min_idle_ms: i64,
    ids: Vec<StreamId>,
    /// The delivery time to record, in Unix milliseconds, from `IDLE` or `TIME`.
    delivered_at_ms: i64,
    /// `RETRYCOUNT`: the delivery count to record.
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl Options {
    fn parse(args: &Args<'_>, now_ms: i64, is_replay: bool) -> Result<Options> {
        let min_idle_ms = options::bounded(args.get(4), .., INVALID_MIN_IDLE)?;
        let ids = args.from(5).map_while(|text| codec::parse_id(text, 0).ok());
        let mut request = Options {
            min_idle_ms,
            ids: ids.collect(),
            delivered_at_ms: now_ms,
            ..Options::default()
        };
        let mut parser = args.options(5 + request.ids.len());
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"force" => request.force = true,
                b"justid" => request.just_id = true,
                b"idle" if parser.has_more() => {
                    let idle_ms = options::bounded(parser.value()?, .., INVALID_IDLE)?;
                    request.delivered_at_ms = now_ms.wrapping_sub(idle_ms);
                }
                b"time" if parser.has_more() => {
                    request.delivered_at_ms = options::bounded(parser.value()?, .., INVALID_TIME)?;
                }
                b"retrycount" if parser.has_more() => {
                    let count: i64 = options::bounded(parser.value()?, .., INVALID_RETRYCOUNT)?;
                    request.deliveries = u64::try_from(count).ok();
                }
                b"lastid" if parser.has_more() => {
                    request.last_id = codec::parse_id(parser.value()?, 0)?
                }
                _ => return Err(unrecognized_option("XCLAIM", parser.previous())),
            }
        }
        // As in Redis, a negative or future delivery time is treated as clock skew and replaced by
        // the current time. A replayed write keeps the time of its master, whose clock may be
        // ahead.
        let latest_ms = if is_replay { i64::MAX } else { now_ms };
        if !(0..=latest_ms).contains(&request.delivered_at_ms) {
            request.delivered_at_ms = now_ms;
        }
        Ok(request)
    }

    /// Returns whether the entry can be claimed: it has been idle long enough, or it is not pending
    /// and `FORCE` is set.
    fn can_claim(&self, group: &Group, id: StreamId, now_ms: i64) -> bool {
        match group.pending().get(&id) {
            Some(pending) => {
                let idle_ms = now_ms.saturating_sub(pending.delivered_at_ms);
                self.min_idle_ms <= 0 || idle_ms >= self.min_idle_ms
            }
            None => self.force,
        }
    }

    /// Returns the entry's delivery count after the claim.
    fn new_delivery_count(&self, group: &Group, id: StreamId) -> u64 {
        self.deliveries.unwrap_or_else(|| match group.pending().get(&id) {
            None => 1 + u64::from(!self.just_id),
            Some(pending) if self.just_id => pending.deliveries,
            Some(pending) => pending.next_delivery_count(),
        })
    }
}

fn xclaim(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (key, group_name, consumer) = (cx.key(&args, 1), args.get(2), args.get(3));
    if cx.get::<Stream>(&key)?.and_then(|stream| stream.group(group_name)).is_none() {
        return Err(no_such_key_or_group(key.bytes, group_name));
    }
    let now_ms = cx.entry_time_ms() as i64;
    let options = Options::parse(&args, now_ms, cx.is_replay())?;
    if options.ids.len() > 1
        && !options.just_id
        && let Some(stream) = cx.get::<Stream>(&key)?
    {
        // Repeated IDs can make the reply larger than the stream, so it must fit in the memory
        // budget.
        let entries = options.ids.iter().filter_map(|id| stream.get(*id));
        cx.check_transient(entries.map(|entry| codec::entry_reply_bytes(&entry)))?;
    }
    touch_consumer(cx, &key, group_name, consumer)?;
    let stream = cx.get_mut::<Stream>(&key)?.expect("the stream exists");
    let mut changed = false;
    let group = stream.group_mut(group_name).expect("the group exists");
    if options.last_id > group.last_id {
        group.last_id = options.last_id;
        changed = true;
    }
    let array = reply.open();
    let mut claimed_count = 0;
    for &id in &options.ids {
        if !stream.contains(id) {
            changed |= stream.group_mut(group_name).expect("the group exists").acknowledge(id);
            continue;
        }
        let group = stream.group_mut(group_name).expect("the group exists");
        if !options.can_claim(group, id, now_ms) {
            continue;
        }
        let deliveries = options.new_delivery_count(group, id);
        group.deliver(id, consumer, options.delivered_at_ms, deliveries);
        group.consumer_mut(consumer).expect("the consumer exists").active_at_ms = now_ms;
        write_claimed(reply, stream, id, options.just_id);
        claimed_count += 1;
    }
    reply.close_array(array, claimed_count);
    cx.note_pending(&key, group_name, options.ids);
    if changed || claimed_count > 0 {
        cx.record_silent_change();
    }
    Ok(())
}

/// Writes a claimed entry, or only its ID. The entry must exist.
pub(super) fn write_claimed(reply: &mut Writer<'_>, stream: &Stream, id: StreamId, just_id: bool) {
    if just_id {
        write_id(reply, id);
    } else {
        write_entry(reply, &stream.get(id).expect("the entry exists"));
    }
}

/// Charges the entry's memory budget for a consumer, unless it exists or its group does not.
pub(super) fn charge_consumer(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    group: &[u8],
    consumer: &[u8],
) -> Result {
    let Some(stream) = cx.get::<Stream>(key)? else { return Ok(()) };
    if stream.group(group).is_none_or(|group| group.consumer(consumer).is_some()) {
        return Ok(());
    }
    cx.check_stream_name(stream, consumer)?;
    cx.charge_retained(1, consumer.len())
}

/// Updates a consumer's seen time, creating the consumer if necessary. The group must exist.
pub(super) fn touch_consumer(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    group: &[u8],
    consumer: &[u8],
) -> Result {
    charge_consumer(cx, key, group, consumer)?;
    let now_ms = cx.entry_time_ms() as i64;
    let group = cx.get_mut::<Stream>(key)?.and_then(|stream| stream.group_mut(group));
    let group = group.expect("the group exists");
    let is_new = group.add_consumer(consumer, now_ms);
    group.consumer_mut(consumer).expect("the consumer was just added").seen_at_ms = now_ms;
    if is_new {
        cx.record_silent_change();
        cx.notify(EventClass::Stream, "xgroup-createconsumer", key);
    }
    Ok(())
}
