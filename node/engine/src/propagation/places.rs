//! Propagation of commands that rename, move or copy keys, at a cost independent of the value's
//! size. Deferred field TTLs follow the key.

use alloc::vec::Vec;

use quoris_resp::parse_i64;

use crate::command::Args;
use crate::commands::options::is;
use crate::context::WriteCx;

/// `RENAME`, `RENAMENX`.
pub(super) fn renamed(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    cx.effects.told.repeat(cx.db, args);
    let db = cx.db;
    take_along(cx, (db, args.get(1)), (db, args.get(2)), false);
}

/// `MOVE`. An expired key in the target database would make it fail, so a `DEL` precedes it.
pub(super) fn moved(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let (db, key) = (cx.db, args.get(1));
    let there = number(args.get(2)).unwrap_or(db);
    cx.effects.told.say(there, &[b"DEL", key]);
    cx.effects.told.repeat(db, args);
    take_along(cx, (db, key), (there, key), false);
}

/// `COPY`. Always uses `REPLACE`, because the Redis replica may still hold an expired destination.
pub(super) fn copied(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    let (db, from, to) = (cx.db, args.get(1), args.get(2));
    let option = (3..args.len()).find(|at| is(args.get(*at), "db"));
    let there = option.and_then(|at| number(args.try_get(at + 1)?)).unwrap_or(db);
    let mut text = itoa::Buffer::new();
    cx.tell(&[b"COPY", from, to, b"DB", text.format(there).as_bytes(), b"REPLACE"]);
    take_along(cx, (db, from), (there, to), true);
}

pub(super) fn exchanged(cx: &mut WriteCx<'_>, args: &Args<'_>, _: &[u8]) {
    cx.effects.told.repeat(cx.db, args);
    let (Some(one), Some(other)) = (number(args.get(1)), number(args.get(2))) else { return };
    for (db, ..) in &mut cx.effects.notes.deadlines {
        *db = match *db {
            db if db == one => other,
            db if db == other => one,
            db => db,
        };
    }
}

fn number(text: &[u8]) -> Option<u16> {
    u16::try_from(parse_i64(text)?).ok()
}

fn take_along(cx: &mut WriteCx<'_>, from: (u16, &[u8]), to: (u16, &[u8]), stays: bool) {
    let deadlines = &mut cx.effects.notes.deadlines;
    let is_there = |(db, key, _): &(u16, Vec<u8>, Vec<u8>)| (*db, key.as_slice()) == from;
    let mut taken: Vec<_> = deadlines.iter().filter(|it| is_there(it)).cloned().collect();
    if !stays {
        deadlines.retain(|it| !is_there(it));
    }
    for (db, key, _) in &mut taken {
        (*db, *key) = (to.0, to.1.to_vec());
    }
    deadlines.append(&mut taken);
}
