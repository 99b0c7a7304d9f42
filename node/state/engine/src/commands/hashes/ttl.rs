//! Commands that return the TTL of hash fields, with the semantics of Redis 7.4.

use super::FIELDS;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, key};
use crate::command::{Command, Run};
use crate::commands::element_expiry::reply_ttls;
use crate::commands::expiry_options::TimeUnit;
use crate::types::Hash;

pub(super) const COMMANDS: &[Command] = &[HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME];

/// `HTTL key FIELDS numfields field [field …]`
const HTTL: Command = Command {
    spec: Spec::new("httl", Group::Hash, "7.4.0", "Returns the TTL of hash fields in seconds.")
        .tips(&["nondeterministic_output"])
        .args(&[key("key").access(KeyAccess::READ), FIELDS])
        .complexity(COMPLEXITY)
        .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttls::<Hash>(cx, args, reply, TimeUnit::Seconds)),
};

/// `HPTTL key FIELDS numfields field [field …]`
const HPTTL: Command = Command {
    spec: HTTL.spec.sibling("hpttl", "7.4.0", "Returns the TTL of hash fields in milliseconds."),
    run: Run::Read(|cx, args, reply| reply_ttls::<Hash>(cx, args, reply, TimeUnit::Milliseconds)),
};

/// `HEXPIRETIME key FIELDS numfields field [field …]`
const HEXPIRETIME: Command = Command {
    spec: Spec::new(
        "hexpiretime",
        Group::Hash,
        "7.4.0",
        "Returns the expiration time of hash fields as a Unix timestamp in seconds.",
    )
    .args(&[key("key").access(KeyAccess::READ), FIELDS])
    .complexity(COMPLEXITY)
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttls::<Hash>(cx, args, reply, TimeUnit::UnixSeconds)),
};

/// `HPEXPIRETIME key FIELDS numfields field [field …]`
const HPEXPIRETIME: Command = Command {
    spec: HEXPIRETIME.spec.sibling(
        "hpexpiretime",
        "7.4.0",
        "Returns the expiration time of hash fields as a Unix timestamp in milliseconds.",
    ),
    run: Run::Read(|cx, args, reply| {
        reply_ttls::<Hash>(cx, args, reply, TimeUnit::UnixMilliseconds)
    }),
};

const COMPLEXITY: &str = "O(N) where N is the number of specified fields";
