//! Propagates commands that rename, move or copy keys to Redis replicas, at a cost independent of
//! the value's size. Hash field TTLs are sent only after the enclosing transaction, so those that
//! are still queued must follow the key.

use alloc::vec::Vec;

use quoris_resp::parse_i64;

use crate::command::Args;
use crate::command::context::WriteCx;

/// `RENAME`, `RENAMENX`.
pub(crate) fn rename(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    cx.effects.replication.propagate_verbatim(cx.db, args);
    let db = cx.db;
    move_field_ttls(cx, (db, args.get(1)), (db, args.get(2)), false);
}

/// `MOVE`. An expired key in the target database would make it fail, so a `DEL` precedes it.
pub(crate) fn move_key(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (db, key) = (cx.db, args.get(1));
    let target_db = parse_db(args.get(2)).unwrap_or(db);
    cx.effects.replication.propagate(target_db, &[b"DEL", key]);
    cx.effects.replication.propagate_verbatim(db, args);
    move_field_ttls(cx, (db, key), (target_db, key), false);
}

/// `COPY`. Always uses `REPLACE`, because the Redis replica may still hold an expired destination.
pub(crate) fn copy(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let (db, from, to) = (cx.db, args.get(1), args.get(2));
    let option = (3..args.len()).rfind(|index| args.is_keyword(*index, "db"));
    let target_db = option.and_then(|index| parse_db(args.try_get(index + 1)?)).unwrap_or(db);
    let mut text = itoa::Buffer::new();
    cx.propagate(&[b"COPY", from, to, b"DB", text.format(target_db).as_bytes(), b"REPLACE"]);
    move_field_ttls(cx, (db, from), (target_db, to), true);
}

pub(crate) fn swapdb(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    cx.effects.replication.propagate_verbatim(cx.db, args);
    let (Some(first), Some(second)) = (parse_db(args.get(1)), parse_db(args.get(2))) else {
        return;
    };
    for (db, ..) in &mut cx.effects.notes.field_ttls {
        *db = match *db {
            db if db == first => second,
            db if db == second => first,
            db => db,
        };
    }
}

fn parse_db(text: &[u8]) -> Option<u16> {
    u16::try_from(parse_i64(text)?).ok()
}

/// Reassigns the queued field TTLs of the key `from` to `to`. Both are a database and a key name.
fn move_field_ttls(cx: &mut WriteCx<'_>, from: (u16, &[u8]), to: (u16, &[u8]), keep_source: bool) {
    let field_ttls = &mut cx.effects.notes.field_ttls;
    let is_source = |(db, key, _): &(u16, Vec<u8>, Vec<u8>)| (*db, key.as_slice()) == from;
    let moved: Vec<_> =
        field_ttls.iter().filter(|ttl| is_source(ttl)).map(|(.., field)| field.clone()).collect();
    if !keep_source {
        field_ttls.retain(|ttl| !is_source(ttl));
    }
    moved.iter().for_each(|field| cx.defer_field_ttl(to.0, to.1, field));
}
