//! Rewrites of list, set, sorted set and hash commands that cannot be propagated verbatim to Redis
//! replicas.

use alloc::vec::Vec;

use quoris_resp::{Reply, format_double, parse_i64};

use crate::command::Args;
use crate::command::context::{HasElementTtls, WriteCx};
use crate::command::options::range_bound;
use crate::commands::popping::MultiPopArgs;
use crate::types::{Hash, Set};

/// Maximum number of elements per propagated command, far below any server's limit.
pub(super) const ARGS_MAX: usize = 1000;

/// `BLPOP`, `BZPOPMIN` and similar: the non-blocking pop on the key that was served.
pub(crate) fn blocking_pop(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let Some((_, key)) = cx.effects.notes.touched.pop() else { return };
    let name = &args.get(0)[1..];
    cx.propagate(&[name, &key]);
}

/// `LMPOP`, `ZMPOP`: a plain pop of as many elements as were taken.
pub(crate) fn multi_pop(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    let Ok(pop_args) = MultiPopArgs::parse(args, 1, |_| Ok(())) else { return };
    let pop: &[u8] = match &*args.keyword(pop_args.keys.end) {
        b"left" => b"LPOP",
        b"right" => b"RPOP",
        b"min" => b"ZPOPMIN",
        _ => b"ZPOPMAX",
    };
    // The reply is the key and an array of the elements, in RESP2 and RESP3 alike.
    let Ok(Some((Reply::Array(parts), _))) = Reply::parse(reply) else { return };
    let [Reply::Bulk(key), Reply::Array(popped)] = &parts[..] else { return };
    cx.propagate(&[pop, key, itoa::Buffer::new().format(popped.len()).as_bytes()]);
}

/// `BLMPOP`, `BZMPOP`: the same, with the arguments after the timeout.
pub(crate) fn blocking_multi_pop(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    multi_pop(cx, &args.subrequest(1), reply);
}

/// `BLMOVE`, `BRPOPLPUSH`: the non-blocking equivalent.
pub(crate) fn blocking_move(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let command = core::iter::once(&args.get(0)[1..]).chain(args.range(1..args.len() - 1));
    cx.propagate(&command.collect::<Vec<_>>());
}

/// `LMOVEM`, `BLMOVEM`: a pop and a push in one transaction.
pub(crate) fn lmovem(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    let mut elements = bulk_strings(reply);
    let mut count = itoa::Buffer::new();
    let pop: &[u8] = if args.is_keyword(3, "left") { b"LPOP" } else { b"RPOP" };
    let push: &[u8] = if args.is_keyword(4, "left") { b"LPUSH" } else { b"RPUSH" };
    if push == b"LPUSH" {
        elements.reverse();
    }
    cx.effects.replication.begin_transaction();
    cx.propagate(&[pop, args.get(1), count.format(elements.len()).as_bytes()]);
    propagate_chunked(cx, &[push, args.get(2)], &elements);
    if args.get(1) == args.get(2) {
        // The pop may have deleted the replica's key together with its TTL.
        super::values::key_expiry(cx, args);
    }
    super::end_transaction(cx);
}

/// `SPOP`: an `SREM` of the selected members.
pub(crate) fn spop(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    propagate_chunked(cx, &[b"SREM", args.get(1)], &bulk_strings(reply));
}

/// `ZREMRANGEBYLEX`: the removed ranks, because servers select different members if the scores
/// differ.
pub(crate) fn zremrangebylex(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let ranks = cx.effects.notes.removed_ranks.clone();
    let (mut first, mut last) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (first, last) = (first.format(ranks.start), last.format(ranks.end - 1));
    cx.propagate(&[b"ZREMRANGEBYRANK", args.get(1), first.as_bytes(), last.as_bytes()]);
}

/// `ZREMRANGEBYSCORE`: normalizes the bounds, because servers differ in the number formats they
/// accept.
pub(crate) fn zremrangebyscore(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let normalize = |text: &[u8]| {
        let (sign, digits) = text.strip_prefix(b"(").map_or(("", text), |digits| ("(", digits));
        range_bound(digits).map(|score| [sign, &format_double(score)].concat().into_bytes())
    };
    if let (Some(min), Some(max)) = (normalize(args.get(2)), normalize(args.get(3))) {
        cx.propagate(&[b"ZREMRANGEBYSCORE", args.get(1), &min, &max]);
    }
}

/// `HINCRBYFLOAT`: an `HSET` of the result, which avoids floating-point differences.
pub(crate) fn hincrbyfloat(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &[u8]) {
    if let [value] = bulk_strings(reply)[..] {
        cx.propagate(&[b"HSET", args.get(1), args.get(2), value]);
        restore_field_ttls(cx, args, &[args.get(2)]);
    }
}

/// `HSETEX`: the resulting values and TTLs of its fields.
pub(crate) fn hsetex(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (present, absent) = present_and_absent_fields(cx, args, 2);
    let (key, now_ms) = (cx.key(args, 1), cx.now_ms());
    if let Some(hash) = cx.get::<Hash>(&key).ok().flatten().map(|hash| hash.at(now_ms)) {
        let values = present.iter().filter_map(|field| Some((*field, hash.get(field)?.to_vec())));
        let values: Vec<(&[u8], Vec<u8>)> = values.collect();
        let pairs: Vec<&[u8]> =
            values.iter().flat_map(|(field, value)| [*field, value.as_slice()]).collect();
        propagate_chunked(cx, &[b"HSET", key.bytes], &pairs);
    }
    propagate_chunked(cx, &[b"HDEL", key.bytes], &absent);
    restore_field_ttls(cx, args, &present);
}

/// `HGETDEL`: an `HDEL`.
pub(crate) fn hgetdel(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (_, absent) = present_and_absent_fields(cx, args, 1);
    propagate_chunked(cx, &[b"HDEL", args.get(1)], &absent);
}

/// Commands that change the TTLs in a `FIELDS` clause: the resulting TTLs, or an `HDEL`.
pub(crate) fn field_expiry(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (present, absent) = present_and_absent_fields(cx, args, 1);
    propagate_chunked(cx, &[b"HDEL", args.get(1)], &absent);
    present.iter().for_each(|field| cx.defer_field_ttl(cx.db, args.get(1), field));
}

/// `SADDEX`: an `SADD`. Redis replicas do not support member TTLs, so they keep a member until an
/// `SREM` is propagated.
pub(crate) fn saddex(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (present, absent) = present_and_absent_members(cx, args);
    propagate_chunked(cx, &[b"SADD", args.get(1)], &present);
    propagate_chunked(cx, &[b"SREM", args.get(1)], &absent);
}

/// Commands that change the TTLs in a `MEMBERS` clause: an `SREM` of the members that they removed.
pub(crate) fn member_expiry(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (_, absent) = present_and_absent_members(cx, args);
    propagate_chunked(cx, &[b"SREM", args.get(1)], &absent);
}

fn present_and_absent_fields<'a>(
    cx: &WriteCx<'_>,
    args: &Args<'a>,
    step: usize,
) -> (Vec<&'a [u8]>, Vec<&'a [u8]>) {
    let hash = cx.get::<Hash>(&cx.key(args, 1)).ok().flatten().map(|hash| hash.at(cx.now_ms()));
    let is_present = |field: &&[u8]| hash.is_some_and(|hash| hash.contains(field));
    clause_names(args, "fields", step).into_iter().partition(is_present)
}

fn present_and_absent_members<'a>(
    cx: &WriteCx<'_>,
    args: &Args<'a>,
) -> (Vec<&'a [u8]>, Vec<&'a [u8]>) {
    let (set, now_ms) = (cx.get::<Set>(&cx.key(args, 1)).ok().flatten(), cx.now_ms());
    let is_present = |member: &&[u8]| {
        set.is_some_and(|set| HasElementTtls::expire_time_ms(set, member, now_ms).is_some())
    };
    clause_names(args, "members", 1).into_iter().partition(is_present)
}

/// Schedules the TTLs of `fields`, which an `HSET` has cleared on the replica, for propagation after
/// the transaction.
fn restore_field_ttls(cx: &mut WriteCx<'_>, args: &Args<'_>, fields: &[&[u8]]) {
    if cx.get::<Hash>(&cx.key(args, 1)).ok().flatten().is_some_and(Hash::is_timed) {
        fields.iter().for_each(|field| cx.defer_field_ttl(cx.db, args.get(1), field));
    }
}

/// Returns the names in a `FIELDS n …` or `MEMBERS n …` clause, taking every `step`th argument.
fn clause_names<'a>(args: &Args<'a>, keyword: &str, step: usize) -> Vec<&'a [u8]> {
    let keyword_index = args.find_keyword(2, keyword);
    let Some(count) = keyword_index.and_then(|index| args.try_get(index + 1)) else {
        return Vec::new();
    };
    let count = parse_i64(count).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    args.from(keyword_index.unwrap_or(0) + 2).step_by(step).take(count).collect()
}

/// Propagates `prefix` followed by `elements`, split over several commands if needed. Does nothing
/// if `elements` is empty.
pub(super) fn propagate_chunked(cx: &mut WriteCx<'_>, prefix: &[&[u8]], elements: &[&[u8]]) {
    for chunk in elements.chunks(ARGS_MAX) {
        let command: Vec<&[u8]> = prefix.iter().chain(chunk).copied().collect();
        cx.propagate(&command);
    }
}

/// Extracts the bulk strings from an encoded reply.
pub(super) fn bulk_strings(mut reply: &[u8]) -> Vec<&[u8]> {
    let mut strings = Vec::new();
    while let Some(end) = reply.windows(2).position(|pair| pair == b"\r\n") {
        let (line, rest) = (&reply[..end], &reply[end + 2..]);
        reply = rest;
        if let [b'$', len @ ..] = line
            && let Some(len) = parse_i64(len).and_then(|len| usize::try_from(len).ok())
        {
            strings.push(&rest[..len]);
            reply = &rest[len + 2..];
        }
    }
    strings
}
