//! `GET`, `MGET` and `STRLEN`.

use quoris_resp::Writer;

use crate::command::context::{Keys, ReadCx};
use crate::command::spec::{AcrossShards, Flags, Group, KeyAccess, KeyMerge, ReplySize, Spec, key};
use crate::command::{Args, Command, Run};
use crate::commands::elements::{REPEAT_NOTE, RepeatGuard};
use crate::error::Result;
use crate::keyspace::{StringRef, ValueRef};

pub(super) const COMMANDS: &[Command] = &[GET, STRLEN, MGET];

/// GET key
const GET: Command = Command {
    spec: Spec::new("get", Group::String, "1.0.0", "Returns the string value of a key.")
        .args(&[key("key")])
        .flags(Flags::FAST)
        .reply_size(ReplySize::Value),
    run: Run::Read(get),
};

/// STRLEN key
const STRLEN: Command = Command {
    spec: Spec::new("strlen", Group::String, "2.2.0", "Returns the length of a string in bytes.")
        .args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST),
    run: Run::Read(strlen),
};

/// `MGET key [key …]`
const MGET: Command = Command {
    spec: Spec::new("mget", Group::String, "1.0.0", "Returns the string values of several keys.")
        .tips(&["request_policy:multi_shard"])
        .args(&[key("key").multiple()])
        .redis_difference(REPEAT_NOTE)
        .flags(Flags::FAST)
        .complexity("O(N) where N is the number of keys to retrieve.")
        .reply_size(ReplySize::Values)
        .across_shards(AcrossShards::Split(KeyMerge::ByKey)),
    run: Run::Read(mget),
};

fn get(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    match cx.string(&cx.key(&args, 1))? {
        Some(string) => write_string(string, reply),
        None => reply.null(),
    }
    Ok(())
}

fn strlen(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.count(cx.string(&cx.key(&args, 1))?.map_or(0, StringRef::len));
    Ok(())
}

/// Keys that are not strings are reported as null.
fn mget(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let mut repeat_guard = RepeatGuard::new(reply, cx.settings());
    reply.array(args.len() - 1);
    let mut keys = Keys::all(args);
    while let Some((_, key)) = keys.next(cx) {
        match cx.value(&key) {
            Some(ValueRef::String(string)) => write_string(string, reply),
            _ => reply.null(),
        }
        repeat_guard.check(reply, args.from(1))?;
    }
    Ok(())
}

/// Writes a string as a bulk reply.
#[inline]
pub(super) fn write_string(string: StringRef<'_>, reply: &mut Writer<'_>) {
    string.with_bytes(|bytes| reply.bulk(bytes));
}
