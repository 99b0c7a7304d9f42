//! Commands that return the TTL of set members, with the semantics of Redis 8.12.

use super::MEMBERS;
use crate::command::spec::{Arg, Flags, Group, KeyAccess, Spec, key};
use crate::command::{Command, Run};
use crate::commands::element_expiry::reply_ttls;
use crate::commands::expiry_options::TimeUnit;
use crate::types::Set;

pub(super) const COMMANDS: &[Command] = &[STTL, SPTTL, SEXPIRETIME, SPEXPIRETIME];

const KEY: Arg = key("key").access(KeyAccess::READ);
const COMPLEXITY: &str = "O(N) where N is the number of specified members";

/// `STTL key MEMBERS nummembers member [member …]`
const STTL: Command = Command {
    spec: Spec::new("sttl", Group::Set, "8.12.0", "Returns the TTL of set members in seconds.")
        .tips(&["nondeterministic_output"])
        .args(&[KEY, MEMBERS])
        .complexity(COMPLEXITY)
        .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttls::<Set>(cx, args, reply, TimeUnit::Seconds)),
};

/// `SPTTL key MEMBERS nummembers member [member …]`
const SPTTL: Command = Command {
    spec: STTL.spec.sibling("spttl", "8.12.0", "Returns the TTL of set members in milliseconds."),
    run: Run::Read(|cx, args, reply| reply_ttls::<Set>(cx, args, reply, TimeUnit::Milliseconds)),
};

/// `SEXPIRETIME key MEMBERS nummembers member [member …]`
const SEXPIRETIME: Command = Command {
    spec: Spec::new(
        "sexpiretime",
        Group::Set,
        "8.12.0",
        "Returns the expiration time of set members as a Unix timestamp in seconds.",
    )
    .args(&[KEY, MEMBERS])
    .complexity(COMPLEXITY)
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_ttls::<Set>(cx, args, reply, TimeUnit::UnixSeconds)),
};

/// `SPEXPIRETIME key MEMBERS nummembers member [member …]`
const SPEXPIRETIME: Command = Command {
    spec: SEXPIRETIME.spec.sibling(
        "spexpiretime",
        "8.12.0",
        "Returns the expiration time of set members as a Unix timestamp in milliseconds.",
    ),
    run: Run::Read(|cx, args, reply| {
        reply_ttls::<Set>(cx, args, reply, TimeUnit::UnixMilliseconds)
    }),
};
