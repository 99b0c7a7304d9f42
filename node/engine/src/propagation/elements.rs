//! Rewrites of list, set, sorted set and hash commands that cannot be propagated verbatim.

use alloc::vec::Vec;

use quoris_resp::{Reply, format_double, parse_i64};

use crate::command::Args;
use crate::commands::options::{bound, is};
use crate::commands::popping::Wanted;
use crate::context::{Expiring, WriteCx};
use crate::types::{Hash, Set};
use crate::version::PLAIN_FEED;

/// Maximum number of elements per propagated command, far below any server's limit.
const WORDS_MAX: usize = 1000;

/// `BLPOP`, `BZPOPMIN` and similar: the non-blocking pop on the key that was served.
pub(super) fn popped_from_one(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let Some((_, key)) = cx.effects.notes.touched.pop() else { return };
    let name = &args.get(0)[1..];
    cx.tell(&[name, &key]);
}

/// `LMPOP`, `ZMPOP` and their blocking forms: a plain pop of as many elements as were taken.
pub(super) fn popped_from_first(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    let blocks = usize::from(args.get(0)[0].eq_ignore_ascii_case(&b'b'));
    if !cx.knows(PLAIN_FEED) {
        if blocks == 0 {
            return cx.effects.told.repeat(cx.db, args);
        }
        let words: Vec<&[u8]> = core::iter::once(&args.get(0)[1..]).chain(args.from(2)).collect();
        return cx.tell(&words);
    }
    let Ok(wanted) = Wanted::parse(args, 1 + blocks, |_| Ok(())) else { return };
    let pop: &[u8] = match args.get(wanted.keys.end) {
        end if is(end, "left") => b"LPOP",
        end if is(end, "right") => b"RPOP",
        end if is(end, "min") => b"ZPOPMIN",
        _ => b"ZPOPMAX",
    };
    // The reply is the key and an array of the elements, in RESP2 and RESP3 alike.
    let Ok(Some((Reply::Array(parts), _))) = Reply::parse(reply) else { return };
    let [Reply::Bulk(key), Reply::Array(popped)] = &parts[..] else { return };
    cx.tell(&[pop, key, itoa::Buffer::new().format(popped.len()).as_bytes()]);
}

/// `BLMOVE`, `BRPOPLPUSH`: the non-blocking equivalent.
pub(super) fn moved(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let words = core::iter::once(&args.get(0)[1..]).chain(args.within(1..args.len() - 1));
    cx.tell(&words.collect::<Vec<_>>());
}

/// `LMOVEM`, `BLMOVEM`: a pop and a push in one transaction.
pub(super) fn moved_many(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    let mut elements = bulks(reply);
    let mut count = itoa::Buffer::new();
    let pop: &[u8] = if is(args.get(3), "left") { b"LPOP" } else { b"RPOP" };
    let push: &[u8] = if is(args.get(4), "left") { b"LPUSH" } else { b"RPUSH" };
    if push == b"LPUSH" {
        elements.reverse();
    }
    cx.effects.told.open();
    cx.tell(&[pop, args.get(1), count.format(elements.len()).as_bytes()]);
    in_parts(cx, &[push, args.get(2)], &elements);
    super::close(cx);
}

/// `SPOP`: an `SREM` of the selected members.
pub(super) fn drawn(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    in_parts(cx, &[b"SREM", args.get(1)], &bulks(reply));
}

/// `ZREMRANGEBYSCORE`: normalizes the bounds, because servers differ in the number formats they
/// accept.
pub(super) fn removed_by_score(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let plain = |text: &[u8]| {
        let (sign, digits) = text.strip_prefix(b"(").map_or(("", text), |digits| ("(", digits));
        bound(digits).map(|score| [sign, &format_double(score)].concat().into_bytes())
    };
    if let (Some(min), Some(max)) = (plain(args.get(2)), plain(args.get(3))) {
        cx.tell(&[b"ZREMRANGEBYSCORE", args.get(1), &min, &max]);
    }
}

/// `HINCRBYFLOAT`: an `HSET` of the result, which avoids floating-point differences.
pub(super) fn field_increased(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    if let [value] = bulks(reply)[..] {
        cx.tell(&[b"HSET", args.get(1), args.get(2), value]);
        note_deadlines(cx, args, &[args.get(2)]);
    }
}

/// Commands with a `FIELDS` clause: the resulting values and TTLs of those fields.
pub(super) fn fields(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let sets = is(args.get(0), "hsetex");
    let named = named(args, "fields", if sets { 2 } else { 1 });
    let (mut there, mut gone) = (Vec::new(), Vec::new());
    let (key, now_ms) = (cx.key(args, 1), cx.now_ms());
    let hash = cx.get::<Hash>(&key).ok().flatten().map(|hash| hash.at(now_ms));
    for field in named {
        let is_there = hash.is_some_and(|hash| hash.contains(field));
        if is_there { there.push(field) } else { gone.push(field) }
    }
    if sets && let Some(hash) = hash {
        let values = there.iter().filter_map(|field| Some((*field, hash.get(field)?.to_vec())));
        let values: Vec<(&[u8], Vec<u8>)> = values.collect();
        let pairs: Vec<&[u8]> =
            values.iter().flat_map(|(field, value)| [*field, value.as_slice()]).collect();
        in_parts(cx, &[b"HSET", key.bytes], &pairs);
    }
    in_parts(cx, &[b"HDEL", key.bytes], &gone);
    if !is(args.get(0), "hgetdel") {
        note_deadlines(cx, args, &there);
    }
}

/// Commands with a `MEMBERS` clause. Redis replicas do not support member TTLs, so they keep a
/// member until an `SREM` is propagated.
pub(super) fn members(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let (key, now_ms) = (cx.key(args, 1), cx.now_ms());
    let set = cx.get::<Set>(&key).ok().flatten();
    let is_there = |member: &&[u8]| {
        set.is_some_and(|set| Expiring::deadline_ms(set, member, now_ms).is_some())
    };
    let (there, gone): (Vec<&[u8]>, Vec<&[u8]>) =
        named(args, "members", 1).into_iter().partition(is_there);
    if is(args.get(0), "saddex") {
        in_parts(cx, &[b"SADD", key.bytes], &there);
    }
    in_parts(cx, &[b"SREM", key.bytes], &gone);
}

/// Schedules the TTLs of `fields` for propagation after the transaction.
fn note_deadlines(cx: &mut WriteCx<'_>, args: &Args<'_>, fields: &[&[u8]]) {
    let (db, key) = (cx.db, args.get(1));
    let is_timed = cx.get::<Hash>(&cx.key(args, 1)).ok().flatten().is_some_and(Hash::is_timed);
    // `HSET` clears the TTL on the replica, so a hash without TTLs needs nothing more.
    if is_timed || !is(args.get(0), "hsetex") && !is(args.get(0), "hincrbyfloat") {
        let noted = fields.iter().map(|field| (db, key.to_vec(), field.to_vec()));
        cx.effects.notes.deadlines.extend(noted);
    }
}

/// Returns the names in a `FIELDS n …` or `MEMBERS n …` clause, taking every `step`th argument.
fn named<'a>(args: &Args<'a>, word: &str, step: usize) -> Vec<&'a [u8]> {
    let found = (2..args.len()).find(|at| is(args.get(*at), word));
    let Some(count) = found.and_then(|at| args.try_get(at + 1)) else { return Vec::new() };
    let count = parse_i64(count).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    args.from(found.unwrap_or(0) + 2).step_by(step).take(count).collect()
}

/// Propagates `first` followed by `others`, split over several commands if needed. Does nothing if
/// `others` is empty.
pub(super) fn in_parts(cx: &mut WriteCx<'_>, first: &[&[u8]], others: &[&[u8]]) {
    for part in others.chunks(WORDS_MAX) {
        let words: Vec<&[u8]> = first.iter().chain(part).copied().collect();
        cx.tell(&words);
    }
}

/// Extracts the bulk strings from an encoded reply.
pub(super) fn bulks(mut reply: &[u8]) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while let Some(end) = reply.windows(2).position(|two| two == b"\r\n") {
        let (line, rest) = (&reply[..end], &reply[end + 2..]);
        reply = rest;
        if let [b'$', len @ ..] = line
            && let Some(len) = parse_i64(len).and_then(|len| usize::try_from(len).ok())
        {
            found.push(&rest[..len]);
            reply = &rest[len + 2..];
        }
    }
    found
}
