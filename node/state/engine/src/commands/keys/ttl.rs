//! `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, key};
use crate::command::{Args, Command, Run};
use crate::commands::expiry_options::TimeUnit;
use crate::error::Result;
use crate::keyspace::Entry;

pub(super) const COMMANDS: &[Command] = &[TTL, PTTL, EXPIRETIME, PEXPIRETIME];

/// TTL key
const TTL: Command = Command {
    spec: Spec::new("ttl", Group::Generic, "1.0.0", "Returns the TTL of a key in seconds.")
        .tips(&["nondeterministic_output"])
        .args(&[key("key").access(KeyAccess::READ)])
        .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttl(cx, args, reply, TimeUnit::Seconds)),
};

/// PTTL key
const PTTL: Command = Command {
    spec: TTL.spec.sibling("pttl", "2.6.0", "Returns the TTL of a key in milliseconds."),
    run: Run::Read(|cx, args, reply| reply_ttl(cx, args, reply, TimeUnit::Milliseconds)),
};

/// EXPIRETIME key
const EXPIRETIME: Command = Command {
    spec: Spec::new(
        "expiretime",
        Group::Generic,
        "7.0.0",
        "Returns the expiration time of a key as a Unix timestamp in seconds.",
    )
    .args(&[key("key").access(KeyAccess::READ)])
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttl(cx, args, reply, TimeUnit::UnixSeconds)),
};

/// PEXPIRETIME key
const PEXPIRETIME: Command = Command {
    spec: Spec::new(
        "pexpiretime",
        Group::Generic,
        "7.0.0",
        "Returns the expiration time of a key as a Unix timestamp in milliseconds.",
    )
    .args(&[key("key").access(KeyAccess::READ)])
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttl(cx, args, reply, TimeUnit::UnixMilliseconds)),
};

/// Replies -2 if the key is missing, -1 if it has no TTL, and otherwise the time in `unit`, rounded
/// to nearest. The clock is capped at 1 ms before the expiration time, so the TTL of a visible key
/// is positive.
fn reply_ttl(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>, unit: TimeUnit) -> Result {
    let entry = cx.peek(&cx.key(&args, 1));
    reply.integer(match entry.map(Entry::expire_at_ms) {
        None => -2,
        Some(None) => -1,
        Some(Some(at_ms)) => unit.express(at_ms, cx.ttl_base_ms(at_ms), 500) as i64,
    });
    Ok(())
}
