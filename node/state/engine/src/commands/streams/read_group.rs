//! `XREADGROUP`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use super::codec::{self, write_entry, write_entry_with_delivery, write_id};
use super::display_name;
use super::read::{streams_key_spec, write_key};
use super::read_args::{ReadArgs, ReadKind};
use crate::command::context::{ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::growth::{MemoryGrowth, PENDING_BYTES, SizeMeter};
use crate::command::propagation::rewrite;
use crate::command::spec::{
    AcrossShards, Flags, Group as CommandGroup, Inspection, KeyAccess, Polling, ReplySize, Spec,
    Traits, block, integer, key, string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result};
use crate::keyspace::{Collection as _, Key};
use crate::types::Stream;
use crate::types::stream::StreamId;

pub(super) const COMMANDS: &[Command] = &[XREADGROUP];

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time]
/// [NOACK]`
///     `STREAMS key [key …] id [id …]`
const XREADGROUP: Command = Command {
    spec: Spec::new(
        "xreadgroup",
        CommandGroup::Stream,
        "5.0.0",
        "Delivers new entries to a consumer of a group, or returns its pending entries.",
    )
    .args(&[
        block("group-block", &[string("group"), string("consumer")]).after("GROUP"),
        integer("count").after("COUNT").optional(),
        integer("milliseconds").after("BLOCK").optional(),
        integer("min-idle-time").after("CLAIM").optional(),
        token("noack", "NOACK").optional(),
        block("streams", &[key("key").multiple(), string("id").multiple()]).after("STREAMS"),
    ])
    .keys([Some(streams_key_spec(4).access(KeyAccess::READ)), None, None])
    .complexity(
        "O(log(N)+M) for each stream, where N is the number of entries and M the number returned",
    )
    .flags(Flags::BLOCKING.or(Flags::MOVABLE_KEYS))
    .growth(MemoryGrowth::Unknown)
    .reply_size(ReplySize::CountOption)
    .across_shards(AcrossShards::ByArguments(xreadgroup_across_shards))
    .traits(Traits::CHANGES_READ_KEYS)
    .polling(Polling::Custom(poll)),
    run: Run::Write(Propagation::Rewritten(rewrite::pending_deliveries), xreadgroup),
};

const PLUS_ID_NOT_ALLOWED: CommandError = CommandError::fixed(
    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of \
     this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would \
     just return an empty result set.",
);

const DOLLAR_ID_NOT_ALLOWED: CommandError = CommandError::fixed(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
     this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would \
     just return an empty result set.",
);

/// The ID argument for one stream.
#[derive(Clone, Copy, Debug)]
enum ReadFrom {
    /// `>`: entries not yet delivered to any consumer of the group.
    New,
    /// The consumer's own pending entries, starting at this ID.
    History(StreamId),
}

impl ReadFrom {
    fn parse(text: &[u8]) -> Result<ReadFrom> {
        match text {
            b"$" => Err(DOLLAR_ID_NOT_ALLOWED),
            b"+" => Err(PLUS_ID_NOT_ALLOWED),
            b">" => Ok(ReadFrom::New),
            // Redis represents `>` internally as the maximum ID.
            _ => Ok(codec::parse_id(text, 0)?.next().map_or(ReadFrom::New, ReadFrom::History)),
        }
    }
}

/// The consumer and options of one `XREADGROUP` call.
#[derive(Clone, Copy, Debug)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    count: usize,
    no_ack: bool,
    claim_idle_ms: Option<i64>,
    now_ms: i64,
}

fn xreadgroup_across_shards(args: &Args<'_>, _: usize) -> Option<AcrossShards> {
    ReadArgs::parse(args, ReadKind::Group)
        .ok()
        .map(|_| AcrossShards::Inspect(Inspection::ReadGroup))
}

fn xreadgroup(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = ReadArgs::parse(&args, ReadKind::Group)?;
    let (group, consumer) = request.group.expect("XREADGROUP requires a group");
    let now_ms = cx.entry_time_ms() as i64;
    let reader = Reader {
        group,
        consumer,
        count: request.count,
        no_ack: request.no_ack,
        claim_idle_ms: request.claim_idle_ms,
        now_ms,
    };
    let mut sources = Vec::new();
    for index in request.keys() {
        let key = cx.key(&args, index);
        if cx.get::<Stream>(&key)?.and_then(|stream| stream.group(group)).is_none() {
            return Err(no_group(key.bytes, group));
        }
        sources.push((key, ReadFrom::parse(args.get(request.id_index(index)))?));
    }
    reader.charge_memory(cx, &sources)?;
    let header = reply.open();
    let mut stream_count = 0;
    for (key, from) in sources {
        let stream = cx.get_mut::<Stream>(&key)?.expect("the stream exists");
        let group = stream.group_mut(group).expect("the group exists");
        let is_new_consumer = group.add_consumer(consumer, now_ms);
        group.consumer_mut(consumer).expect("the consumer was just added").seen_at_ms = now_ms;
        if let Some(delivery) = reader.select_delivery(stream, from) {
            write_key(reply, key.bytes);
            let ids = reader.deliver(stream, delivery, reply);
            cx.note_pending(&key, reader.group, ids);
            stream_count += 1;
            cx.record_silent_change();
        }
        if is_new_consumer {
            cx.note_pending(&key, reader.group, Vec::new());
            cx.record_silent_change();
            cx.notify(EventClass::Stream, "xgroup-createconsumer", &key);
        }
    }
    if stream_count == 0 {
        if request.block_ms.is_some() {
            cx.mark_would_block();
        }
        reply.null_array();
    } else if reply.is_resp3() {
        reply.close_map(header, stream_count);
    } else {
        reply.close_array(header, stream_count);
    }
    Ok(())
}

/// Finds nothing if the consumer exists in all streams, and none of them has an entry for it. Its
/// seen time is then kept on this node only.
fn poll(cx: &ReadCx<'_>, args: Args<'_>) -> Option<bool> {
    let request = ReadArgs::parse(&args, ReadKind::Group).ok()?;
    let ((group_name, consumer_name), now_ms) = (request.group?, cx.now_ms() as i64);
    let idle_consumer = |index| {
        let entry = cx.peek(&cx.key(&args, index))?;
        let stream = Stream::in_ref(entry.value())?;
        let group = stream.group(group_name)?;
        let may_claim =
            |idle_ms| stream.may_have_claimable(group_name, now_ms.saturating_sub(idle_ms));
        let is_idle = args.get(request.id_index(index)) == b">"
            && entry.expire_at_ms().is_none_or(|at_ms| at_ms > cx.now_ms())
            && stream.last_entry_id() <= Some(group.last_id)
            && !request.claim_idle_ms.is_some_and(may_claim);
        Some((entry, group.consumer(consumer_name).filter(|_| is_idle)?))
    };
    for (entry, consumer) in request.keys().map(idle_consumer).collect::<Option<Vec<_>>>()? {
        cx.touch(entry);
        consumer.polled_at_ms.set(now_ms);
    }
    Some(request.block_ms.is_some())
}

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (display_name(key), display_name(group));
    CommandError::text(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
}

/// The entries to deliver from one stream.
#[derive(Debug)]
enum Delivery {
    /// New entries, starting at this ID.
    New(StreamId),
    /// These idle entries claimed from the pending list, followed by new entries.
    Claimed(Vec<StreamId>),
    /// The consumer's pending entries, starting at this ID.
    History(StreamId),
}

impl Reader<'_> {
    /// Charges the new pending entries to the log entry's memory budget and checks that the reply
    /// fits. A stream that is listed twice may return all of its pending entries again.
    fn charge_memory(&self, cx: &mut WriteCx<'_>, sources: &[(Key<'_>, ReadFrom)]) -> Result {
        let (mut meter, mut new_pending, mut seen) =
            (SizeMeter::new(cx.memory_budget()), 0, BTreeSet::new());
        let mut new_consumers = 0;
        for (key, from) in sources {
            let stream = cx.get::<Stream>(key)?.expect("the stream exists");
            let group = stream.group(self.group).expect("the group exists");
            if group.consumer(self.consumer).is_none() {
                cx.check_stream_name(stream, self.consumer)?;
                new_consumers += 1;
            }
            let is_repeated = sources.len() > 1 && !seen.insert(key.bytes);
            if is_repeated {
                let pending = group.pending().keys().take(self.count);
                for id in pending {
                    meter.add(stream.get(*id).map_or(32, |entry| codec::entry_reply_bytes(&entry)));
                }
            }
            let reads_new_entries = matches!(from, ReadFrom::New);
            // The first entry is not counted, so that a consumer can drain a full shard.
            if let Some(idle_ms) =
                self.claim_idle_ms.filter(|_| reads_new_entries && cx.memory_budget() < usize::MAX)
            {
                // Other entries may be claimed first, so this sample stands in for them.
                let idle = group.pending().iter().take(self.count.saturating_mul(16)).filter(
                    |(_, pending)| pending.delivered_at_ms <= self.now_ms.saturating_sub(idle_ms),
                );
                for entry in idle.take(self.count).skip(1).filter_map(|(id, _)| stream.get(*id)) {
                    meter.add(codec::entry_reply_bytes(&entry));
                }
            }
            if !reads_new_entries && let Some(consumer) = group.consumer(self.consumer) {
                let pending = consumer.pending().iter().take(self.count).skip(1);
                for entry in pending.filter_map(|id| stream.get(*id)) {
                    meter.add(codec::entry_reply_bytes(&entry));
                }
            }
            if let Some(start) = group.last_id.next().filter(|_| reads_new_entries || is_repeated) {
                for (index, entry) in
                    stream.range(start, StreamId::MAX).take(self.count).enumerate()
                {
                    if is_repeated || index > 0 {
                        meter.add(codec::entry_reply_bytes(&entry));
                    }
                    new_pending += usize::from(reads_new_entries && !self.no_ack);
                }
            }
            meter.total()?;
        }
        cx.charge_retained(new_consumers, self.consumer.len())?;
        cx.charge(new_pending * PENDING_BYTES)
    }

    /// Decides what to deliver, or returns `None` if there is nothing. A history read always gets a
    /// reply, even an empty one.
    fn select_delivery(&self, stream: &mut Stream, from: ReadFrom) -> Option<Delivery> {
        match (from, self.claim_idle_ms) {
            (ReadFrom::History(start), _) => Some(Delivery::History(start)),
            (ReadFrom::New, Some(idle_ms)) => {
                let idle_cutoff_ms = self.now_ms.saturating_sub(idle_ms);
                let claimed = stream.claimable(self.group, idle_cutoff_ms, self.count);
                let has_new = stream.last_entry_id() > Some(stream.group(self.group)?.last_id);
                (has_new || !claimed.is_empty()).then_some(Delivery::Claimed(claimed))
            }
            (ReadFrom::New, None) => {
                let last = stream.group(self.group)?.last_id;
                let start = last.next()?;
                (stream.last_entry_id() > Some(last)).then_some(Delivery::New(start))
            }
        }
    }

    /// Writes the entries and returns their IDs.
    fn deliver(
        &self,
        stream: &mut Stream,
        delivery: Delivery,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        match delivery {
            Delivery::New(start) => {
                let header = reply.open();
                let ids = self.deliver_new(stream, start, self.count, reply);
                reply.close_array(header, ids.len());
                ids
            }
            Delivery::Claimed(ids) => self.deliver_claimed(stream, ids, reply),
            Delivery::History(start) => self.deliver_history(stream, start, reply),
        }
    }

    /// Delivers claimed entries with their idle time and previous delivery count, followed by new
    /// entries.
    fn deliver_claimed(
        &self,
        stream: &mut Stream,
        mut ids: Vec<StreamId>,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        let header = reply.open();
        for &id in &ids {
            let pending = stream.group(self.group).expect("the group exists").pending()[&id];
            let entry = stream.get(id).expect("claimed entries exist");
            let idle_ms = self.now_ms.saturating_sub(pending.delivered_at_ms).max(0);
            write_entry_with_delivery(reply, &entry, (idle_ms, pending.deliveries));
            let group = stream.group_mut(self.group).expect("the group exists");
            group.deliver(id, self.consumer, self.now_ms, pending.next_delivery_count());
            group.consumer_mut(self.consumer).expect("the consumer exists").active_at_ms =
                self.now_ms;
        }
        let next = stream.group(self.group).expect("the group exists").last_id.next();
        let remaining = self.count - ids.len();
        let new_ids = next.map(|start| self.deliver_new(stream, start, remaining, reply));
        ids.extend(new_ids.into_iter().flatten());
        reply.close_array(header, ids.len());
        ids
    }

    /// Delivers new entries starting at `start` and returns their IDs.
    fn deliver_new(
        &self,
        stream: &mut Stream,
        start: StreamId,
        max_count: usize,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        let mut ids = Vec::new();
        for entry in stream.range(start, StreamId::MAX).take(max_count) {
            if self.claim_idle_ms.is_some() {
                write_entry_with_delivery(reply, &entry, (0, 0));
            } else {
                write_entry(reply, &entry);
            }
            ids.push(entry.id);
        }
        if ids.is_empty() {
            return ids;
        }
        for &id in &ids {
            stream.advance_group(self.group, id);
        }
        let group = stream.group_mut(self.group).expect("the group exists");
        if self.no_ack {
            return ids;
        }
        for &id in &ids {
            group.deliver(id, self.consumer, self.now_ms, 1);
        }
        group.consumer_mut(self.consumer).expect("the consumer exists").active_at_ms = self.now_ms;
        ids
    }

    /// Delivers the consumer's pending entries again. An entry that has been deleted from the
    /// stream is reported with null contents.
    fn deliver_history(
        &self,
        stream: &mut Stream,
        start: StreamId,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        let group = stream.group(self.group).expect("the group exists");
        let consumer = group.consumer(self.consumer).expect("the consumer exists");
        let pending = consumer.pending().range(start..).take(self.count);
        let ids: Vec<StreamId> = pending.copied().collect();
        reply.array(ids.len());
        for &id in &ids {
            if let Some(entry) = stream.get(id) {
                write_entry(reply, &entry);
            } else {
                reply.array(2);
                write_id(reply, id);
                reply.null_array();
                continue;
            }
            let group = stream.group_mut(self.group).expect("the group exists");
            group.deliver_again(id, self.now_ms);
        }
        ids
    }
}
