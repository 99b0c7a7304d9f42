//! Rewrites of stream commands: generated IDs, exact trim lengths, and the owners and delivery
//! times of pending entries.

use alloc::vec;
use alloc::vec::Vec;

use super::elements::{ARGS_MAX, bulk_strings, propagate_chunked};
use super::values;
use crate::command::Args;
use crate::command::context::WriteCx;
use crate::commands::streams::{
    AddOptions, parse_deletion_options, parse_entry_id, parse_stream_read,
};
use crate::keyspace::{Collection, Key};
use crate::types::Stream;
use crate::types::stream::{ReferencePolicy, StreamId};

/// Streams up to this length are propagated in full when that is more exact.
const FULL_VALUE_LEN_MAX: u64 = 100;

/// `XADD`: uses the generated ID, and the resulting length as an exact `MAXLEN`.
pub(crate) fn xadd(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    let ids = bulk_strings(reply);
    let (&[id], false) = (&ids[..], cx.effects.notes.touched.is_empty()) else {
        // An idempotent duplicate added nothing.
        return;
    };
    let Ok((options, index)) = AddOptions::parse(args, true) else { return };
    let only_acknowledged = options.references == Some(ReferencePolicy::Acknowledged);
    let key = cx.key(args, 1);
    let (stream_length, mut len_digits) = (stream_len(cx, &key), itoa::Buffer::new());
    let trimmed = core::mem::take(&mut cx.effects.notes.trimmed);
    // With `ACKED`, trimming can remove entries from the middle, which `MAXLEN` cannot express.
    let leaves_gaps = only_acknowledged && !trimmed.is_empty();
    if leaves_gaps && stream_length <= FULL_VALUE_LEN_MAX {
        return values::propagate_key(cx, &key);
    }
    let mut command = vec![&b"XADD"[..], key.bytes];
    if !options.has_no_strategy() && !leaves_gaps {
        command.extend([&b"MAXLEN"[..], b"=", len_digits.format(stream_length).as_bytes()]);
    }
    command.push(id);
    command.extend(args.from(index + 1));
    cx.propagate(&command);
    propagate_trimmed(cx, &key, &trimmed, leaves_gaps);
    if let Some(idempotency) = options.idempotency {
        let name = idempotency.idempotent_id(args.from(index + 1));
        let command = [&b"XIDMPRECORD"[..], key.bytes, idempotency.producer, &name, id];
        cx.effects.replication.propagate_deferred(cx.db, command.into_iter());
    }
}

/// `XTRIM`: trims to the exact resulting length.
pub(crate) fn xtrim(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let key = cx.key(args, 1);
    let (stream_length, mut len_digits) = (stream_len(cx, &key), itoa::Buffer::new());
    let trimmed = core::mem::take(&mut cx.effects.notes.trimmed);
    let leaves_gaps = !trimmed.is_empty() && args.find_keyword(2, "acked").is_some();
    if leaves_gaps && stream_length <= FULL_VALUE_LEN_MAX {
        return values::propagate_key(cx, &key);
    }
    if !leaves_gaps {
        cx.propagate(&[
            b"XTRIM",
            key.bytes,
            b"MAXLEN",
            b"=",
            len_digits.format(stream_length).as_bytes(),
        ]);
    }
    propagate_trimmed(cx, &key, &trimmed, leaves_gaps);
}

/// Propagates trimmed entries: as `XDEL` if they were not the oldest, otherwise as `XACK` for every
/// group. `XDEL` makes the group lag that older servers report less precise.
fn propagate_trimmed(cx: &mut WriteCx<'_>, key: &Key<'_>, ids: &[StreamId], leaves_gaps: bool) {
    if ids.is_empty() {
        return;
    }
    let propagate_ids = |cx: &mut WriteCx<'_>, prefix: &[&[u8]]| {
        for chunk in ids.chunks(ARGS_MAX) {
            let texts: Vec<Vec<u8>> = chunk.iter().map(id_text).collect();
            propagate_chunked(cx, prefix, &texts.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
    };
    if leaves_gaps {
        return propagate_ids(cx, &[b"XDEL", key.bytes]);
    }
    let groups = cx.get::<Stream>(key).ok().flatten().into_iter().flat_map(Stream::groups);
    let groups: Vec<Vec<u8>> = groups.map(|(name, _)| name.to_vec()).collect();
    for group in groups {
        propagate_ids(cx, &[b"XACK", key.bytes, &group]);
    }
}

fn stream_len(cx: &WriteCx<'_>, key: &Key<'_>) -> u64 {
    cx.get::<Stream>(key).ok().flatten().map_or(0, Stream::len)
}

/// `XGROUP CREATE` and `SETID`: uses the stored `ENTRIESREAD` value, because not every server
/// clamps it.
pub(crate) fn xgroup_position(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let mut command: Vec<&[u8]> = args.from(0).collect();
    let (key, mut number) = (cx.key(args, 2), itoa::Buffer::new());
    if let Some(index) = args.find_keyword(5, "entriesread")
        && let Some(value) = command.get_mut(index + 1)
        && let Some(group) =
            cx.get::<Stream>(&key).ok().flatten().and_then(|stream| stream.group(args.get(3)))
    {
        *value = number.format(group.entries_read.unwrap_or(-1)).as_bytes();
    }
    cx.propagate(&command);
}

/// `XREADGROUP`, `XCLAIM`, `XAUTOCLAIM`: propagates the resulting owner, delivery time and count of
/// each entry, and the group's position.
pub(crate) fn pending_deliveries(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let reader = parse_stream_read(args).and_then(|request| request.group);
    let consumer = reader.map_or(args.get(3), |(_, consumer)| consumer);
    let (db, pending_notes) = (cx.db, core::mem::take(&mut cx.effects.notes.pending));
    for (key, group_name, ids) in &pending_notes {
        let key = cx.keyspace.key(key);
        let entry = cx.keyspace.database(db).get(&key);
        let stream = entry.and_then(|entry| Stream::in_ref(entry.value()));
        let Some((stream, group)) = stream.and_then(|it| Some((it, it.group(group_name)?))) else {
            continue;
        };
        let buffer = &mut cx.effects.replication;
        let command: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key.bytes, group_name, consumer];
        buffer.propagate(db, &command);
        let delivery_of = |id: &StreamId| {
            let pending = group.pending().get(id)?;
            let owner = group.owner(pending)?;
            Some((owner.name(), pending.delivered_at_ms, pending.deliveries))
        };
        for run in ids.chunk_by(|a, b| delivery_of(a) == delivery_of(b)) {
            let Some((owner, at_ms, deliveries)) = delivery_of(&run[0]) else {
                let ids: Vec<Vec<u8>> = run.iter().map(id_text).collect();
                let command = [&b"XACK"[..], key.bytes, group_name.as_slice()];
                let command: Vec<&[u8]> =
                    command.into_iter().chain(ids.iter().map(Vec::as_slice)).collect();
                buffer.propagate(db, &command);
                continue;
            };
            // `XCLAIM` of a deleted entry would remove it from the pending entries list.
            let ids: Vec<Vec<u8>> =
                run.iter().filter(|id| stream.contains(**id)).map(id_text).collect();
            if ids.is_empty() {
                continue;
            }
            let (mut time, mut stream_length) = (itoa::Buffer::new(), itoa::Buffer::new());
            let mut command = vec![&b"XCLAIM"[..], key.bytes, group_name, owner, b"0"];
            command.extend(ids.iter().map(Vec::as_slice));
            command.extend([&b"TIME"[..], time.format(at_ms).as_bytes(), b"RETRYCOUNT"]);
            command.extend([stream_length.format(deliveries).as_bytes(), b"FORCE", b"JUSTID"]);
            buffer.propagate(db, &command);
        }
        let mut read_digits = itoa::Buffer::new();
        let entries_read = read_digits.format(group.entries_read.unwrap_or(-1)).as_bytes();
        let last = id_text(&group.last_id);
        let command: [&[u8]; 7] =
            [b"XGROUP", b"SETID", key.bytes, group_name, &last, b"ENTRIESREAD", entries_read];
        buffer.propagate(db, &command);
    }
}

pub(crate) fn xdelex(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    entry_deletions(cx, args, 2);
}

pub(crate) fn xackdel(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    entry_deletions(cx, args, 3);
}

/// `XACK` for entries that are no longer pending, `XDEL` for deleted ones.
fn entry_deletions(cx: &mut WriteCx<'_>, args: &Args<'_>, first_option: usize) {
    let Ok((_, ids)) = parse_deletion_options(args, first_option) else { return };
    let ids = args.range(ids).filter_map(|text| Some((text, parse_entry_id(text)?)));
    let ids: Vec<(&[u8], StreamId)> = ids.collect();
    let key = cx.key(args, 1);
    let Ok(Some(stream)) = cx.get::<Stream>(&key) else { return values::propagate_key(cx, &key) };
    let mut acks: Vec<(Vec<u8>, Vec<&[u8]>)> = Vec::new();
    for (name, group) in stream.groups() {
        let acknowledged = ids.iter().filter(|(_, id)| !group.pending().contains_key(id));
        acks.push((name.to_vec(), acknowledged.map(|(text, _)| *text).collect()));
    }
    let deleted = ids.iter().filter(|(_, id)| !stream.contains(*id)).map(|(text, _)| *text);
    let deleted: Vec<&[u8]> = deleted.collect();
    for (group, acknowledged) in &acks {
        propagate_chunked(cx, &[b"XACK", key.bytes, group.as_slice()], acknowledged);
    }
    propagate_chunked(cx, &[b"XDEL", key.bytes], &deleted);
}

fn id_text(id: &StreamId) -> Vec<u8> {
    id.with_text(<[u8]>::to_vec)
}
