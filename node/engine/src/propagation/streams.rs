//! Rewrites of stream commands: generated IDs, exact trim lengths, and the owners and delivery
//! times of pending entries.

use alloc::vec;
use alloc::vec::Vec;

use quoris_resp::parse_i64;

use super::elements::{bulks, propagate_chunked};
use super::values;
use crate::command::Args;
use crate::commands::options::is;
use crate::commands::streams::{entry_id, producer_of};
use crate::context::WriteCx;
use crate::keyspace::{Collection, Key};
use crate::types::Stream;
use crate::types::stream::StreamId;

/// Streams up to this length are propagated in full when that is more exact.
const FULL_VALUE_LEN_MAX: u64 = 100;

/// `XADD`: uses the generated ID, and the resulting length as an exact `MAXLEN`.
pub(super) fn xadd(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    let ids = bulks(reply);
    let (&[id], false) = (&ids[..], cx.effects.notes.touched.is_empty()) else {
        // An idempotent duplicate added nothing.
        return;
    };
    let (mut at, mut trims, mut only_acknowledged, mut producer_at) = (2, false, false, None);
    while let Some(word) = args.try_get(at) {
        at += match word.len() {
            5 | 6 if is(word, "maxlen") || is(word, "minid") => {
                trims = true;
                2 + usize::from(matches!(args.get(at + 1), b"=" | b"~"))
            }
            5 if is(word, "limit") => 2,
            4 if is(word, "idmp") => {
                producer_at = Some(at);
                3
            }
            8 if is(word, "idmpauto") => {
                producer_at = Some(at);
                2
            }
            5 if is(word, "acked") => {
                only_acknowledged = true;
                1
            }
            6 | 7 | 10 if is(word, "delref") || is(word, "keepref") || is(word, "nomkstream") => 1,
            _ => break,
        };
    }
    let key = cx.key(args, 1);
    let (count, mut len) = (length(cx, &key), itoa::Buffer::new());
    let trimmed = core::mem::take(&mut cx.effects.notes.trimmed);
    let leaves_gaps = only_acknowledged && !trimmed.is_empty();
    if leaves_gaps && count <= FULL_VALUE_LEN_MAX {
        return values::propagate_key(cx, &key);
    }
    let mut words = vec![&b"XADD"[..], key.bytes];
    if trims && !leaves_gaps {
        words.extend([&b"MAXLEN"[..], b"=", len.format(count).as_bytes()]);
    }
    words.push(id);
    words.extend(args.from(at + 1));
    cx.propagate(&words);
    propagate_trimmed(cx, &key, &trimmed, leaves_gaps);
    if let Some((producer, name)) =
        producer_at.and_then(|it| producer_of(args, it, args.from(at + 1)))
    {
        let words = [&b"XIDMPRECORD"[..], key.bytes, producer, &name, id];
        cx.effects.replication.propagate_deferred(cx.db, words.into_iter());
    }
}

/// `XTRIM`: trims to the exact resulting length.
pub(super) fn xtrim(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let key = cx.key(args, 1);
    let (count, mut len) = (length(cx, &key), itoa::Buffer::new());
    let trimmed = core::mem::take(&mut cx.effects.notes.trimmed);
    let leaves_gaps = !trimmed.is_empty() && args.from(2).any(|word| is(word, "acked"));
    if leaves_gaps && count <= FULL_VALUE_LEN_MAX {
        return values::propagate_key(cx, &key);
    }
    if !leaves_gaps {
        cx.propagate(&[b"XTRIM", key.bytes, b"MAXLEN", b"=", len.format(count).as_bytes()]);
    }
    propagate_trimmed(cx, &key, &trimmed, leaves_gaps);
}

/// Propagates trimmed entries: as `XDEL` if they were not the oldest, otherwise as `XACK` for every
/// group. `XDEL` makes the group lag that older servers report less precise.
fn propagate_trimmed(cx: &mut WriteCx<'_>, key: &Key<'_>, ids: &[StreamId], leaves_gaps: bool) {
    if ids.is_empty() {
        return;
    }
    let ids: Vec<Vec<u8>> = ids.iter().map(text).collect();
    let ids: Vec<&[u8]> = ids.iter().map(Vec::as_slice).collect();
    if leaves_gaps {
        return propagate_chunked(cx, &[b"XDEL", key.bytes], &ids);
    }
    let groups = cx.get::<Stream>(key).ok().flatten().into_iter().flat_map(Stream::groups);
    let groups: Vec<Vec<u8>> = groups.map(|(name, _)| name.to_vec()).collect();
    for group in groups {
        propagate_chunked(cx, &[b"XACK", key.bytes, &group], &ids);
    }
}

fn length(cx: &WriteCx<'_>, key: &Key<'_>) -> u64 {
    cx.get::<Stream>(key).ok().flatten().map_or(0, Stream::len)
}

/// `XGROUP CREATE` and `SETID`: uses the stored `ENTRIESREAD` value, because not every server
/// clamps it.
pub(super) fn xgroup_position(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let mut words: Vec<&[u8]> = args.from(0).collect();
    let (key, mut number) = (cx.key(args, 2), itoa::Buffer::new());
    if let Some(at) = (5..args.len()).find(|at| is(args.get(*at), "entriesread"))
        && let Some(value) = words.get_mut(at + 1)
        && let Some(group) =
            cx.get::<Stream>(&key).ok().flatten().and_then(|it| it.group(args.get(3)))
    {
        *value = number.format(group.entries_read.unwrap_or(-1)).as_bytes();
    }
    cx.propagate(&words);
}

/// `XREADGROUP`, `XCLAIM`, `XAUTOCLAIM`: propagates the resulting owner, delivery time and count of
/// each entry, and the group's position.
pub(super) fn delivered(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let consumer = if is(args.get(0), "xreadgroup") {
        let group = args.from(1).position(|word| is(word, "group"));
        args.get(group.map_or(3, |at| at + 3))
    } else {
        args.get(3)
    };
    let (db, deliveries_noted) = (cx.db, core::mem::take(&mut cx.effects.notes.pending));
    for (key, group_name, ids) in &deliveries_noted {
        let key = cx.keyspace.key(key);
        let entry = cx.keyspace.database(db).get(&key);
        let stream = entry.and_then(|entry| Stream::in_ref(entry.value()));
        let Some((stream, group)) = stream.and_then(|it| Some((it, it.group(group_name)?))) else {
            continue;
        };
        let buffer = &mut cx.effects.replication;
        let words: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key.bytes, group_name, consumer];
        buffer.propagate(db, &words);
        let held = |id: &StreamId| {
            let pending = group.pending().get(id)?;
            let owner = group.owner(pending)?;
            Some((owner.name(), pending.delivered_at_ms, pending.deliveries))
        };
        for run in ids.chunk_by(|one, other| held(one) == held(other)) {
            let Some((owner, at_ms, deliveries)) = held(&run[0]) else {
                let ids: Vec<Vec<u8>> = run.iter().map(text).collect();
                let words = [&b"XACK"[..], key.bytes, group_name.as_slice()];
                let words: Vec<&[u8]> =
                    words.into_iter().chain(ids.iter().map(Vec::as_slice)).collect();
                buffer.propagate(db, &words);
                continue;
            };
            // `XCLAIM` of a deleted entry would remove it from the pending entries list.
            let ids: Vec<Vec<u8>> =
                run.iter().filter(|id| stream.contains(**id)).map(text).collect();
            if ids.is_empty() {
                continue;
            }
            let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
            let mut words = vec![&b"XCLAIM"[..], key.bytes, group_name, owner, b"0"];
            words.extend(ids.iter().map(Vec::as_slice));
            words.extend([&b"TIME"[..], time.format(at_ms).as_bytes(), b"RETRYCOUNT"]);
            words.extend([count.format(deliveries).as_bytes(), b"FORCE", b"JUSTID"]);
            buffer.propagate(db, &words);
        }
        let mut read = itoa::Buffer::new();
        let read = read.format(group.entries_read.unwrap_or(-1)).as_bytes();
        let last = text(&group.last_id);
        let words: [&[u8]; 7] =
            [b"XGROUP", b"SETID", key.bytes, group_name, &last, b"ENTRIESREAD", read];
        buffer.propagate(db, &words);
    }
}

/// `XDELEX`, `XACKDEL`: `XACK` for entries that are no longer pending, `XDEL` for deleted ones.
pub(super) fn removed(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let found = (2..args.len()).find(|at| is(args.get(*at), "ids"));
    let Some(count) = found.and_then(|at| parse_i64(args.try_get(at + 1)?)) else { return };
    let ids = args.from(found.unwrap_or(0) + 2).take(count as usize);
    let ids = ids.filter_map(|text| Some((text, entry_id(text)?)));
    let ids: Vec<(&[u8], StreamId)> = ids.collect();
    let key = cx.key(args, 1);
    let Ok(Some(stream)) = cx.get::<Stream>(&key) else { return values::propagate_key(cx, &key) };
    let mut acks: Vec<(Vec<u8>, Vec<&[u8]>)> = Vec::new();
    for (name, group) in stream.groups() {
        let acknowledged = ids.iter().filter(|(_, id)| !group.pending().contains_key(id));
        acks.push((name.to_vec(), acknowledged.map(|(text, _)| *text).collect()));
    }
    let gone = ids.iter().filter(|(_, id)| !stream.contains(*id)).map(|(text, _)| *text);
    let gone: Vec<&[u8]> = gone.collect();
    for (group, acknowledged) in &acks {
        propagate_chunked(cx, &[b"XACK", key.bytes, group.as_slice()], acknowledged);
    }
    propagate_chunked(cx, &[b"XDEL", key.bytes], &gone);
}

fn text(id: &StreamId) -> Vec<u8> {
    id.with_text(<[u8]>::to_vec)
}
