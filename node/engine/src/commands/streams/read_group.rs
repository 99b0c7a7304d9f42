//! Reading as a consumer of a group.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use super::arguments::{self, write_delivered, write_entry, write_id};
use super::read::{streams_from, write_key};
use super::reading::{Kind, Reading};
use super::text;
use crate::command::{Args, Command, Run};
use crate::context::WriteCx;
use crate::effects::EventClass;
use crate::error::{CommandError, Result};
use crate::growth::{Growth, Meter, PENDING_BYTES};
use crate::keyspace::Key;
use crate::spec::{
    Flags, Group as CommandGroup, KeyAccess, Spec, block, integer, key, string, token,
};
use crate::types::Stream;
use crate::types::stream::StreamId;
use crate::version::{NOT_YET, REDIS_8_8};

/// XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK]
///     STREAMS key [key …] id [id …]
pub(super) const XREADGROUP: Command = Command {
    spec: Spec::new(
        "xreadgroup",
        CommandGroup::Stream,
        "5.0.0",
        "Delivers entries to a consumer of a group, or returns what it has not acknowledged.",
    )
    .args(&[
        block("group-block", &[string("group"), string("consumer")]).after("GROUP"),
        integer("count").after("COUNT").optional(),
        integer("milliseconds").after("BLOCK").optional(),
        integer("min-idle-time").after("CLAIM").optional(),
        token("noack", "NOACK").optional(),
        block("streams", &[key("key").multiple(), string("id").multiple()]).after("STREAMS"),
    ])
    .keys([Some(streams_from(4).access(KeyAccess::READ)), None, None])
    .complexity("O(log(N)+M) for each stream, where N is the number of entries and M that of entries returned")
    .flags(Flags::BLOCKING.or(Flags::MOVABLE_KEYS))
    .growth(Growth::Unknown),
    run: Run::Write(xreadgroup),
};

const LAST_IS_MEANINGLESS: CommandError = CommandError::fixed(
    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of \
     this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would \
     just return an empty result set.",
);

const MEANINGLESS: CommandError = CommandError::fixed(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
     this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would \
     just return an empty result set.",
);

/// What a consumer wants of a stream.
#[derive(Clone, Copy, Debug)]
enum From {
    /// What nobody in the group has got: `>`.
    New,
    /// What it has got itself behind this id, and not acknowledged.
    History(StreamId),
}

impl From {
    fn parse(text: &[u8]) -> Result<From> {
        match text {
            b"$" => Err(MEANINGLESS),
            b"+" => Err(LAST_IS_MEANINGLESS),
            b">" => Ok(From::New),
            // The greatest id is Redis's own sign for `>`.
            _ => Ok(arguments::id(text, 0)?.next().map_or(From::New, From::History)),
        }
    }
}

/// A consumer that reads.
#[derive(Clone, Copy, Debug)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    count: usize,
    no_ack: bool,
    claim_idle_ms: Option<i64>,
    now_ms: i64,
}

fn xreadgroup(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let reading = Reading::parse(&args, Kind::Group)?;
    if reading.claim_idle_ms.is_some() && !cx.knows(REDIS_8_8) {
        return Err(NOT_YET);
    }
    let (group, consumer) = reading.group.expect("the grammar of this command has a group");
    let now_ms = cx.stamp_ms() as i64;
    let reader = Reader {
        group,
        consumer,
        count: reading.count,
        no_ack: reading.no_ack,
        claim_idle_ms: reading.claim_idle_ms,
        now_ms,
    };
    let mut wanted = Vec::new();
    for word in reading.keys() {
        let key = cx.key(&args, word);
        if cx.get::<Stream>(&key)?.and_then(|stream| stream.group(group)).is_none() {
            return Err(no_group(key.bytes, group));
        }
        wanted.push((key, From::parse(args.get(reading.id_of(word)))?));
    }
    reader.charge(cx, &wanted)?;
    let begun = reply.open();
    let mut answered = 0;
    for (key, from) in wanted {
        let stream = cx.get_mut::<Stream>(&key)?.expect("it was just seen");
        let group = stream.group_mut(group).expect("it was just seen");
        let is_new = group.add_consumer(consumer, now_ms);
        group.consumer_mut(consumer).expect("added if missing").seen_at_ms = now_ms;
        if let Some(write) = reader.plan(stream, from) {
            write_key(reply, key.bytes);
            let ids = reader.deliver(stream, write, reply);
            cx.note_pending(&key, reader.group, ids);
            answered += 1;
            cx.changed_silently();
        }
        if is_new {
            cx.note_pending(&key, reader.group, Vec::new());
            cx.changed_silently();
            cx.notify(EventClass::Stream, "xgroup-createconsumer", &key);
        }
    }
    if answered == 0 {
        if reading.block_ms.is_some() {
            cx.found_nothing();
        }
        reply.null_array();
    } else if reply.is_resp3() {
        reply.close_map(begun, answered);
    } else {
        reply.close_array(begun, answered);
    }
    Ok(())
}

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (text(key), text(group));
    CommandError::text(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
}

/// What is to be delivered.
#[derive(Debug)]
enum Delivery {
    /// Entries from this id on, as new ones.
    New(StreamId),
    /// First these, which others have left lying, and then new ones.
    Claimed(Vec<StreamId>),
    /// The consumer's pending entries from this id on.
    Again(StreamId),
}

impl Reader<'_> {
    /// Charges the pending entries that the request creates, and checks that its reply fits. A stream
    /// that is named again may return everything that is pending in it again.
    fn charge(&self, cx: &mut WriteCx<'_>, wanted: &[(Key<'_>, From)]) -> Result {
        let (mut meter, mut created, mut seen) = (Meter::new(cx.budget()), 0, BTreeSet::new());
        for (key, from) in wanted {
            let stream = cx.get::<Stream>(key)?.expect("it was just seen");
            let group = stream.group(self.group).expect("it was just seen");
            let is_repeated = wanted.len() > 1 && !seen.insert(key.bytes);
            if is_repeated {
                let pending = group.pending().keys().take(self.count);
                for id in pending {
                    meter.add(stream.get(*id).map_or(32, |entry| arguments::reply_bytes(&entry)));
                }
            }
            let is_new = matches!(from, From::New);
            if let Some(start) = group.last_id.next().filter(|_| is_new || is_repeated) {
                for entry in stream.range(start, StreamId::MAX).take(self.count) {
                    if is_repeated {
                        meter.add(arguments::reply_bytes(&entry));
                    }
                    created += usize::from(is_new && !self.no_ack);
                }
            }
            meter.total()?;
        }
        cx.charge(created * PENDING_BYTES)
    }

    /// What there is for the consumer. Its history is an answer even if it is empty.
    fn plan(&self, stream: &mut Stream, from: From) -> Option<Delivery> {
        match (from, self.claim_idle_ms) {
            (From::History(start), _) => Some(Delivery::Again(start)),
            (From::New, Some(idle_ms)) => {
                let latest_ms = self.now_ms.saturating_sub(idle_ms);
                let claimed = stream.claimable(self.group, latest_ms, self.count);
                let has_new = stream.last_entry_id() > Some(stream.group(self.group)?.last_id);
                (has_new || !claimed.is_empty()).then_some(Delivery::Claimed(claimed))
            }
            (From::New, None) => {
                let last = stream.group(self.group)?.last_id;
                let start = last.next()?;
                (stream.last_entry_id() > Some(last)).then_some(Delivery::New(start))
            }
        }
    }

    /// Returns the entries that the consumer holds from now on.
    fn deliver(
        &self,
        stream: &mut Stream,
        delivery: Delivery,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        match delivery {
            Delivery::New(start) => {
                let begun = reply.open();
                let ids = self.deliver_new(stream, start, self.count, reply);
                reply.close_array(begun, ids.len());
                ids
            }
            Delivery::Claimed(ids) => self.deliver_claimed(stream, ids, reply),
            Delivery::Again(start) => self.deliver_again(stream, start, reply),
        }
    }

    /// Delivers what others have left lying, each with how long it has been idle and how often it had
    /// been delivered, and new entries behind them.
    fn deliver_claimed(
        &self,
        stream: &mut Stream,
        mut ids: Vec<StreamId>,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        let begun = reply.open();
        for &id in &ids {
            let pending = stream.group(self.group).expect("the caller has seen it").pending()[&id];
            let entry = stream.get(id).expect("only entries that are there are claimed");
            let idle_ms = self.now_ms.saturating_sub(pending.delivered_at_ms).max(0);
            write_delivered(reply, &entry, (idle_ms, pending.deliveries));
            let group = stream.group_mut(self.group).expect("the caller has seen it");
            group.deliver(id, self.consumer, self.now_ms, pending.next_deliveries());
            group.consumer_mut(self.consumer).expect("it reads").active_at_ms = self.now_ms;
        }
        let next = stream.group(self.group).expect("the caller has seen it").last_id.next();
        let left = self.count - ids.len();
        let new = next.map(|start| self.deliver_new(stream, start, left, reply));
        ids.extend(new.into_iter().flatten());
        reply.close_array(begun, ids.len());
        ids
    }

    /// Delivers new entries from an id on, and returns which.
    fn deliver_new(
        &self,
        stream: &mut Stream,
        start: StreamId,
        most: usize,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        let mut ids = Vec::new();
        for entry in stream.range(start, StreamId::MAX).take(most) {
            if self.claim_idle_ms.is_some() {
                write_delivered(reply, &entry, (0, 0));
            } else {
                write_entry(reply, &entry);
            }
            ids.push(entry.id);
        }
        if ids.is_empty() {
            return ids;
        }
        for &id in &ids {
            stream.advance(self.group, id);
        }
        let group = stream.group_mut(self.group).expect("the caller has seen it");
        if self.no_ack {
            return ids;
        }
        for &id in &ids {
            group.deliver(id, self.consumer, self.now_ms, 1);
        }
        group.consumer_mut(self.consumer).expect("it reads").active_at_ms = self.now_ms;
        ids
    }

    fn deliver_again(
        &self,
        stream: &mut Stream,
        start: StreamId,
        reply: &mut Writer<'_>,
    ) -> Vec<StreamId> {
        let group = stream.group(self.group).expect("the caller has seen it");
        let consumer = group.consumer(self.consumer).expect("it reads");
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
            let group = stream.group_mut(self.group).expect("the caller has seen it");
            group.deliver_again(id, self.now_ms);
        }
        ids
    }
}
