//! `FEED.RECORD`, and the internal commands with which leaders operate [change
//! feeds](crate::command::feeds).

use alloc::string::ToString as _;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quoris_resp::Writer;
use quoris_types::feed::{Feed, Feeds};
use quoris_types::version::FEEDS;

use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::feeds::item::{self, Item};
use crate::command::spec::{Categories, Flags, Group, KeyAccess, Spec, integer, key, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, NOT_INTEGER, Result, SLOT_MIGRATING, SYNTAX};
use crate::keyspace::Key;
use crate::types::stream::{ReferencePolicy, StreamId, StreamLimits, Threshold, TrimOptions};
use crate::types::{Element, Stream};

pub(super) const COMMANDS: &[Command] = &[RECORD, INSTALL, RESET, HANDOVER, APPEND, RELEASE, TRIM];

pub const NO_SUCH_FEED: CommandError = CommandError::fixed("ERR no such feed");
const OUTDATED: CommandError = CommandError::fixed("ERR the shard lacks these feeds");
const IDS_EXHAUSTED: CommandError = CommandError::fixed("ERR the stream has no IDs left");

/// One step trims at most this many entries.
const TRIMMED_ENTRIES_MAX: u64 = 20_000;

const fn internal_spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Server, "0.1.0", summary)
        .flags(Flags::INTERNAL.or(Flags::NOSCRIPT))
        .min_engine_version(FEEDS)
}

/// `FEED.RECORD key feed`
const RECORD: Command = Command {
    spec: Spec::new(
        "feed.record",
        Group::Stream,
        "0.1.0",
        "Adds a record of a key's present state to a feed.",
    )
    .args(&[key("key").access(KeyAccess::READ), string("feed")])
    .flags(Flags::NOSCRIPT.or(Flags::FAST))
    .categories(Categories::DANGEROUS)
    .redis_difference("Not in Redis.")
    .min_engine_version(FEEDS),
    run: Run::Write(Propagation::Skip, record),
};

/// `QUORIS.FEEDS generation definitions`
const INSTALL: Command = Command {
    spec: internal_spec("quoris.feeds", "Replaces the definitions of the feeds.")
        .args(&[integer("generation"), string("definitions")]),
    run: Run::Write(Propagation::Skip, install),
};

/// `QUORIS.FEED-RESET`
const RESET: Command = Command {
    spec: internal_spec(
        "quoris.feed-reset",
        "Tells the consumers of all feeds that data was lost.",
    ),
    run: Run::Write(Propagation::Skip, reset),
};

/// `QUORIS.FEED-HANDOVER handover`
const HANDOVER: Command = Command {
    spec: internal_spec(
        "quoris.feed-handover",
        "Prepares the feeds for the keys of another shard.",
    )
    .args(&[string("handover")]),
    run: Run::Write(Propagation::Skip, accept_handover),
};

/// `QUORIS.FEED-APPEND feed-id colocation-version source <KEEP | DROP> batch`
///
/// Creates the stream if necessary, and stops at a barrier that has not been reached. The leader
/// decides whether the stream is full, because the memory of a value can differ between replicas.
const APPEND: Command = Command {
    spec: internal_spec("quoris.feed-append", "Appends the items of an outbox to a feed's stream.")
        .args(&[
            integer("id"),
            integer("version"),
            string("source"),
            string("mode"),
            string("batch"),
        ]),
    run: Run::Write(Propagation::Skip, append),
};

/// `QUORIS.FEED-RELEASE feed-id mark`
const RELEASE: Command = Command {
    spec: internal_spec("quoris.feed-release", "Removes delivered items from an outbox.")
        .args(&[integer("id"), integer("mark")]),
    run: Run::Write(Propagation::Skip, release),
};

/// `QUORIS.FEED-TRIM feed-id colocation-version`
const TRIM: Command = Command {
    spec: internal_spec(
        "quoris.feed-trim",
        "Removes the entries that all groups have acknowledged.",
    )
    .args(&[integer("id"), integer("version")]),
    run: Run::Write(Propagation::Skip, trim),
};

fn number(arg: &[u8]) -> Result<u64> {
    str::from_utf8(arg).ok().and_then(|text| text.parse().ok()).ok_or(NOT_INTEGER)
}

fn record(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let id = cx.feeds.definitions().by_name(args.get(2)).ok_or(NO_SUCH_FEED)?.id;
    let is_recorded = cx.record_existing_key(id, &cx.key(&args, 1));
    reply.integer(is_recorded.into());
    Ok(())
}

fn install(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let feeds: Feeds = serde_json::from_slice(args.get(2)).map_err(|_| SYNTAX)?;
    let before = Arc::clone(cx.feeds.definitions());
    cx.feeds.install(number(args.get(1))?, feeds, cx.entry_time_ms);
    cx.effects.has_changed_feeds = true;
    for feed in &before.definitions {
        let key = cx.keyspace.key(&feed.stream);
        if !cx.feeds.is_stream(feed.db, key.bytes) && feed.db < cx.settings.databases {
            // The stream of a dropped feed is an ordinary key.
            let cx = &mut cx.in_database(feed.db);
            if cx.serves(&key) {
                cx.bless(&key, false);
            }
        }
    }
    reply.ok();
    Ok(())
}

fn reset(cx: &mut WriteCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result {
    cx.feeds.report_loss(cx.entry_time_ms);
    cx.effects.has_changed_feeds = true;
    reply.ok();
    Ok(())
}

fn accept_handover(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    cx.feeds.accept_handover(args.get(1), cx.entry_time_ms).ok_or(OUTDATED)?;
    cx.effects.has_changed_feeds = true;
    reply.ok();
    Ok(())
}

fn release(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let state = cx.feeds.state_mut(number(args.get(1))?).ok_or(NO_SUCH_FEED)?;
    state.outbox.release(number(args.get(2))?);
    reply.ok();
    Ok(())
}

/// Runs `change` on the stream of the feed in argument 1, provided that the shard still serves it, and
/// under the colocation rules that the leader has seen.
fn with_stream(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    change: impl FnOnce(&mut WriteCx<'_>, &Feed, &Key<'_>) -> Result,
) -> Result {
    let feeds = Arc::clone(cx.feeds.definitions());
    let feed = feeds.by_id(number(args.get(1))?).filter(|it| it.db < cx.settings.databases);
    let feed = feed.ok_or(NO_SUCH_FEED)?;
    let (key, cx) = (cx.keyspace.key(&feed.stream), &mut cx.in_database(feed.db));
    let placement = cx.keyspace.placement();
    if placement.colocation().version != number(args.get(2))?
        || placement.is_blocked(feed.db, key.bytes)
        || !cx.serves(&key)
    {
        return Err(SLOT_MIGRATING);
    }
    change(cx, feed, &key)
}

fn append(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let source = str::from_utf8(args.get(3)).map_err(|_| SYNTAX)?;
    let (is_full, mut batch) = (args.is_keyword(4, "drop"), args.get(5));
    with_stream(cx, &args, |cx, feed, key| {
        let has_history = open_stream(cx, key)?;
        let mut inbox = cx.feeds.get(feed.id).ok_or(NO_SUCH_FEED)?.1.inbox.clone();
        let mut markers = Vec::new();
        if inbox.marks.is_empty() && has_history {
            // Changes from before the feed existed are missing.
            markers.push(item::marker(item::RESET, cx.entry_time_ms));
        }
        if inbox.has_unreported_gap() && !is_full {
            markers.push(item::marker(item::GAP, cx.entry_time_ms));
            inbox.reported = inbox.dropped;
        }
        let mut records: Vec<&[u8]> = markers.iter().map(|marker| &**marker).collect();
        // A source skips only what it has delivered. The mark is lower if this shard has lost data.
        let skipped = item::split_batch(batch).map_or(0, |(first, ..)| first.saturating_sub(1));
        let mut mark = inbox.mark(source).max(skipped);
        while !batch.is_empty() {
            let (sequence, item);
            (sequence, item, batch) = item::split_batch(batch).ok_or(SYNTAX)?;
            match Item::parse(item).ok_or(SYNTAX)? {
                _ if sequence <= mark => continue,
                Item::Barrier { source, sequence } if inbox.mark(source) < sequence => break,
                Item::Barrier { .. } | Item::Nothing => {}
                Item::Record(_) if is_full => {
                    inbox.dropped += 1;
                    inbox.dropped_gaps += u64::from(item::is_gap(item));
                }
                Item::Record(_) => records.push(item),
            }
            mark = sequence;
        }
        cx.effects.replication.allow_for_budget(4 * args.get(5).len());
        push_records(cx, key, &records)?;
        inbox.marks.insert(source.into(), mark);
        cx.feeds.state_mut(feed.id).ok_or(NO_SUCH_FEED)?.inbox = inbox;
        trim_acknowledged(cx, key)
    })?;
    reply.ok();
    Ok(())
}

/// Creates the stream if it is missing, and protects it from expiry and eviction. Returns whether it
/// has ever had an entry.
fn open_stream(cx: &mut WriteCx<'_>, key: &Key<'_>) -> Result<bool> {
    let last_id = cx.get::<Stream>(key)?.map(Stream::last_id);
    if last_id.is_none() {
        cx.get_or_new::<Stream>(key)?;
        cx.record_change(key, EventClass::Stream, "xgroup-create");
        cx.propagate_value(key);
    }
    if cx.persist(key) {
        cx.record_change(key, EventClass::Generic, "persist");
        cx.propagate_value(key);
    }
    cx.bless(key, true);
    Ok(last_id.is_some_and(|id| id != StreamId::MIN))
}

fn push_records(cx: &mut WriteCx<'_>, key: &Key<'_>, records: &[&[u8]]) -> Result {
    let Some(stream) = cx.get::<Stream>(key)?.filter(|_| !records.is_empty()) else {
        return Ok(());
    };
    let (last_id, limits) = (stream.last_id(), StreamLimits::new(cx.settings()));
    let count = records.len() as u64;
    let first_id = if last_id.ms >= cx.entry_time_ms && last_id.seq < u64::MAX - count {
        StreamId::new(last_id.ms, last_id.seq + 1)
    } else {
        StreamId::new(last_id.ms.checked_add(1).ok_or(IDS_EXHAUSTED)?.max(cx.entry_time_ms), 0)
    };
    let entries = records.iter().zip(first_id.seq..).filter_map(|(record, sequence)| {
        let Item::Record(fields) = Item::parse(record)? else { return None };
        Some((StreamId::new(first_id.ms, sequence), fields))
    });
    let stream = cx.get_or_new::<Stream>(key)?;
    for (id, fields) in entries.clone() {
        let pairs = fields.pairs().iter();
        let bytes = pairs.clone().map(|(name, value)| (name.len() + value.len()) as u64).sum();
        let pairs = pairs.map(|(name, value)| (Element::Bytes(name), Element::from_bytes(value)));
        stream.push(id, pairs, bytes, limits);
    }
    for (id, fields) in
        entries.take(if cx.effects.replication.is_enabled() { usize::MAX } else { 0 })
    {
        let id = id.with_text(<[u8]>::to_vec);
        let pairs = fields.pairs().iter().flat_map(|(name, value)| [*name, *value]);
        let command: Vec<&[u8]> = [b"XADD", key.bytes, &id].into_iter().chain(pairs).collect();
        cx.propagate(&command);
    }
    cx.record_change(key, EventClass::Stream, "xadd");
    Ok(())
}

fn trim(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    with_stream(cx, &args, |cx, _, key| trim_acknowledged(cx, key))?;
    reply.ok();
    Ok(())
}

fn trim_acknowledged(cx: &mut WriteCx<'_>, key: &Key<'_>) -> Result {
    let Some(end) = cx.get::<Stream>(key)?.and_then(acknowledged_end) else { return Ok(()) };
    let stream = cx.get_or_new::<Stream>(key)?;
    let whole_nodes = TrimOptions {
        threshold: Threshold::Id(end),
        approximate: true,
        limit: TRIMMED_ENTRIES_MAX,
        references: ReferencePolicy::Keep,
    };
    let mut removed = stream.trim(whole_nodes);
    if removed.is_empty() {
        // This concerns only the first node.
        removed = stream.trim(TrimOptions { approximate: false, limit: 0, ..whole_nodes });
    }
    let len = stream.len().to_string();
    cx.discard(removed);
    cx.record_change(key, EventClass::Stream, "xtrim");
    if cx.effects.replication.is_enabled() {
        cx.propagate(&[b"XTRIM", key.bytes, b"MAXLEN", len.as_bytes()]);
    }
    Ok(())
}

/// Returns the lowest ID that some group has yet to read or acknowledge, if the stream has entries
/// before it. A stream without groups keeps all its entries.
pub(crate) fn acknowledged_end(stream: &Stream) -> Option<StreamId> {
    let ends = stream.groups().map(|(_, group)| {
        let unread = group.last_id.next().unwrap_or(group.last_id);
        group.pending_in(.., None).next().map_or(unread, |(pending, _)| pending.min(unread))
    });
    ends.min().filter(|end| !stream.is_empty() && stream.first_id() < *end)
}
