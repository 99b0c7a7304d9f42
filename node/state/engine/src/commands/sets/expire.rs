//! Commands that set and clear the TTL of set members, with the semantics of Redis 8.12.

use super::MEMBERS;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{Arg, Flags, Group, KeyAccess, Spec, integer, key, unix_time};
use crate::command::{Command, Propagation, Run};
use crate::commands::element_expiry::{CONDITION, expire, persist};
use crate::commands::expiry_options::TimeUnit;
use crate::types::Set;

pub(super) const COMMANDS: &[Command] = &[SEXPIRE, SPEXPIRE, SEXPIREAT, SPEXPIREAT, SPERSIST];

const KEY: Arg = key("key").access(KeyAccess::MODIFY);
const COMPLEXITY: &str = "O(N) where N is the number of specified members";

/// `SEXPIRE key seconds [NX | XX | GT | LT] MEMBERS nummembers member [member …]`
const SEXPIRE: Command = Command {
    spec: Spec::new("sexpire", Group::Set, "8.12.0", "Sets the TTL of set members in seconds.")
        .args(&[KEY, integer("seconds"), CONDITION, MEMBERS])
        .complexity(COMPLEXITY)
        .flags(Flags::FAST)
        .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::member_expiry), |cx, args, reply| {
        expire::<Set>(cx, args, reply, TimeUnit::Seconds, "sexpire")
    }),
};

/// `SPEXPIRE key milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member …]`
const SPEXPIRE: Command = Command {
    spec: Spec::new(
        "spexpire",
        Group::Set,
        "8.12.0",
        "Sets the TTL of set members in milliseconds.",
    )
    .args(&[KEY, integer("milliseconds"), CONDITION, MEMBERS])
    .complexity(COMPLEXITY)
    .flags(Flags::FAST)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::member_expiry), |cx, args, reply| {
        expire::<Set>(cx, args, reply, TimeUnit::Milliseconds, "spexpire")
    }),
};

/// `SEXPIREAT key unix-time-seconds [NX | XX | GT | LT] MEMBERS nummembers member [member …]`
const SEXPIREAT: Command = Command {
    spec: Spec::new(
        "sexpireat",
        Group::Set,
        "8.12.0",
        "Sets the expiration time of set members to a Unix timestamp in seconds.",
    )
    .args(&[KEY, unix_time("unix-time-seconds"), CONDITION, MEMBERS])
    .complexity(COMPLEXITY)
    .flags(Flags::FAST)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::member_expiry), |cx, args, reply| {
        expire::<Set>(cx, args, reply, TimeUnit::UnixSeconds, "sexpireat")
    }),
};

/// `SPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member …]`
const SPEXPIREAT: Command = Command {
    spec: Spec::new(
        "spexpireat",
        Group::Set,
        "8.12.0",
        "Sets the expiration time of set members to a Unix timestamp in milliseconds.",
    )
    .args(&[KEY, unix_time("unix-time-milliseconds"), CONDITION, MEMBERS])
    .complexity(COMPLEXITY)
    .flags(Flags::FAST)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::member_expiry), |cx, args, reply| {
        expire::<Set>(cx, args, reply, TimeUnit::UnixMilliseconds, "spexpireat")
    }),
};

/// `SPERSIST key MEMBERS nummembers member [member …]`
const SPERSIST: Command = Command {
    spec: Spec::new("spersist", Group::Set, "8.12.0", "Removes the TTL of set members.")
        .args(&[KEY, MEMBERS])
        .complexity(COMPLEXITY)
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::member_expiry), persist::<Set>),
};
