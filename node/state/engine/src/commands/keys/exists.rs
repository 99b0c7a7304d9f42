//! `EXISTS`, `TOUCH` and `TYPE`.

use quoris_resp::Writer;

use crate::command::context::{Keys, ReadCx};
use crate::command::spec::{AcrossShards, Flags, Group, KeyAccess, KeyMerge, Spec, Traits, key};
use crate::command::{Args, Command, Run};
use crate::error::Result;
use crate::keyspace::Key;

pub(super) const COMMANDS: &[Command] = &[EXISTS, TOUCH, TYPE];

/// `EXISTS key [key …]`
const EXISTS: Command = Command {
    spec: Spec::new("exists", Group::Generic, "1.0.0", "Counts how many of the keys exist.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .args(&[key("key").access(KeyAccess::PEEK).multiple()])
        .flags(Flags::FAST)
        .complexity("O(N) where N is the number of keys to check.")
        .across_shards(AcrossShards::Split(KeyMerge::Sum)),
    run: Run::Read(exists),
};

/// `TOUCH key [key …]`
const TOUCH: Command = Command {
    spec: Spec::new(
        "touch",
        Group::Generic,
        "3.2.1",
        "Updates the last access time of keys and returns how many exist.",
    )
    .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
    .args(&[key("key").access(KeyAccess::PEEK).multiple()])
    .flags(Flags::FAST)
    .complexity("O(N) where N is the number of keys that will be touched.")
    .across_shards(AcrossShards::Split(KeyMerge::Sum))
    .traits(Traits::ALWAYS_TOUCHES),
    run: Run::Read(touch),
};

/// TYPE key
const TYPE: Command = Command {
    spec: Spec::new("type", Group::Generic, "1.0.0", "Returns the type of a key's value.")
        .args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST)
        .traits(Traits::OBSERVER_POLL),
    run: Run::Read(key_type),
};

/// A key that is listed twice is counted twice.
fn exists(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.count(count_keys(cx, args, |key| cx.peek(key).is_some()));
    Ok(())
}

fn touch(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.count(count_keys(cx, args, |key| cx.entry(key).is_some()));
    Ok(())
}

fn count_keys(cx: &ReadCx<'_>, args: Args<'_>, is_counted: impl Fn(&Key<'_>) -> bool) -> usize {
    let mut keys = Keys::all(args);
    core::iter::from_fn(|| keys.next(cx)).filter(|(_, key)| is_counted(key)).count()
}

fn key_type(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let entry = cx.peek(&cx.key(&args, 1));
    reply.simple(entry.map_or("none", |entry| entry.value().type_name()));
    Ok(())
}
