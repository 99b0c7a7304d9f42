//! Commands that set and clear the TTL of hash fields.

use super::FIELDS;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{Arg, Flags, Group, KeyAccess, Spec, integer, key, unix_time};
use crate::command::{Command, Propagation, Run};
use crate::commands::element_expiry::{CONDITION, expire, persist};
use crate::commands::expiry_options::TimeUnit;
use crate::types::Hash;

pub(super) const COMMANDS: &[Command] = &[HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT, HPERSIST];

const KEY: Arg = key("key").access(KeyAccess::MODIFY);
const COMPLEXITY: &str = "O(N) where N is the number of specified fields";
const FLAGS: Flags = Flags::FAST;

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
const HEXPIRE: Command = Command {
    spec: Spec::new("hexpire", Group::Hash, "7.4.0", "Sets the TTL of hash fields in seconds.")
        .args(&[KEY, integer("seconds"), CONDITION, FIELDS])
        .complexity(COMPLEXITY)
        .flags(FLAGS)
        .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::field_expiry), |cx, args, reply| {
        expire::<Hash>(cx, args, reply, TimeUnit::Seconds, "hexpire")
    }),
};

/// `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
const HPEXPIRE: Command = Command {
    spec: Spec::new(
        "hpexpire",
        Group::Hash,
        "7.4.0",
        "Sets the TTL of hash fields in milliseconds.",
    )
    .args(&[KEY, integer("milliseconds"), CONDITION, FIELDS])
    .complexity(COMPLEXITY)
    .flags(FLAGS)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::field_expiry), |cx, args, reply| {
        expire::<Hash>(cx, args, reply, TimeUnit::Milliseconds, "hpexpire")
    }),
};

/// `HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
const HEXPIREAT: Command = Command {
    spec: Spec::new(
        "hexpireat",
        Group::Hash,
        "7.4.0",
        "Sets the expiration time of hash fields to a Unix timestamp in seconds.",
    )
    .args(&[KEY, unix_time("unix-time-seconds"), CONDITION, FIELDS])
    .complexity(COMPLEXITY)
    .flags(FLAGS)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::field_expiry), |cx, args, reply| {
        expire::<Hash>(cx, args, reply, TimeUnit::UnixSeconds, "hexpireat")
    }),
};

/// `HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
const HPEXPIREAT: Command = Command {
    spec: Spec::new(
        "hpexpireat",
        Group::Hash,
        "7.4.0",
        "Sets the expiration time of hash fields to a Unix timestamp in milliseconds.",
    )
    .args(&[KEY, unix_time("unix-time-milliseconds"), CONDITION, FIELDS])
    .complexity(COMPLEXITY)
    .flags(FLAGS)
    .growth(MemoryGrowth::Unknown),
    run: Run::Write(Propagation::Rewritten(rewrite::field_expiry), |cx, args, reply| {
        expire::<Hash>(cx, args, reply, TimeUnit::UnixMilliseconds, "hpexpireat")
    }),
};

/// `HPERSIST key FIELDS numfields field [field …]`
const HPERSIST: Command = Command {
    spec: Spec::new("hpersist", Group::Hash, "7.4.0", "Removes the TTL of hash fields.")
        .args(&[KEY, FIELDS])
        .complexity(COMPLEXITY)
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::field_expiry), persist::<Hash>),
};
