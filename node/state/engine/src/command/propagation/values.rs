//! Propagates the resulting value of a key, independently of the command that wrote it.

use alloc::vec::Vec;

use crate::command::context::WriteCx;
use crate::command::{Args, Command};
use crate::keyspace::rdb;
use crate::keyspace::{Key, ValueRef};

/// Propagates the values of the keys that the command modified. If it made only changes invisible
/// to `WATCH`, uses the keys in its arguments.
pub(super) fn propagate_modified(cx: &mut WriteCx<'_>, command: &'static Command, args: &Args<'_>) {
    let mut keys = core::mem::take(&mut cx.effects.notes.touched);
    if keys.is_empty() {
        let db = cx.db;
        keys.extend(command.key_indexes(args).into_iter().map(|index| (db, args[index].to_vec())));
    }
    keys.sort_unstable();
    keys.dedup();
    for (db, key) in &keys {
        let key = cx.keyspace.key(key);
        propagate_key(&mut cx.in_database(*db), &key);
    }
}

/// Propagates a key as `SET`, `RESTORE` or, if it is missing, `DEL`.
pub(super) fn propagate_key(cx: &mut WriteCx<'_>, key: &Key<'_>) {
    let db = cx.db;
    let found = cx.keyspace.database(db).get(key).filter(|entry| cx.is_live(entry));
    let Some(entry) = found else {
        return cx.propagate(&[b"DEL", key.bytes]);
    };
    let mut number = itoa::Buffer::new();
    // For `RESTORE`, 0 means no TTL.
    let (has_ttl, at_ms) = (entry.expire_at_ms().is_some(), entry.expire_at_ms().unwrap_or(0));
    let at_ms = number.format(at_ms).as_bytes();
    if let ValueRef::String(string) = entry.value() {
        let buffer = &mut cx.effects.replication;
        return string.with_bytes(|bytes| {
            let command: [&[u8]; 5] = [b"SET", key.bytes, bytes, b"PXAT", at_ms];
            buffer.propagate(db, if has_ttl { &command } else { &command[..3] });
        });
    }
    if !cx
        .effects
        .replication
        .try_reserve_bytes(crate::command::growth::logical_bytes(entry.value()))
    {
        return;
    }
    let mut field_ttls = Vec::new();
    let payload = rdb::dump_compatible(entry, &mut field_ttls);
    let command: [&[u8]; 6] = [b"RESTORE", key.bytes, at_ms, &payload, b"REPLACE", b"ABSTTL"];
    cx.effects.replication.propagate(db, &command);
    field_ttls.iter().for_each(|(field, _)| cx.defer_field_ttl(db, key.bytes, field));
}

/// Propagates all function libraries, replacing those on the Redis replica.
pub(super) fn propagate_functions(cx: &mut WriteCx<'_>) {
    let sources: Vec<&[u8]> = cx.scripting.functions.sources().collect();
    if sources.is_empty() {
        return cx.propagate(&[b"FUNCTION", b"FLUSH"]);
    }
    let payload = rdb::dump_functions(sources.into_iter());
    cx.propagate(&[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]);
}

/// Propagates the expiration time of the command's first key.
pub(crate) fn key_expiry(cx: &mut WriteCx<'_>, args: &Args<'_>) {
    let key = cx.key(args, 1);
    let Some(entry) = cx.entry(&key) else {
        return cx.propagate(&[b"DEL", key.bytes]);
    };
    match entry.expire_at_ms() {
        None => cx.propagate(&[b"PERSIST", key.bytes]),
        Some(at_ms) => {
            let mut number = itoa::Buffer::new();
            cx.propagate(&[b"PEXPIREAT", key.bytes, number.format(at_ms).as_bytes()]);
        }
    }
}
