//! `OBJECT`: metadata about a key's value.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, Traits, key};
use crate::command::{Args, Command, Run};
use crate::commands::help;
use crate::error::{CommandError, Result};
use crate::keyspace::Entry;

pub(super) const COMMANDS: &[Command] = &[OBJECT];

/// OBJECT subcommand
const OBJECT: Command = Command {
    spec: Spec::new("object", Group::Generic, "2.2.3", "Inspects the internals of a key's value.")
        .arity(-2),
    run: Run::Container(&[ENCODING, FREQ, HELP, IDLETIME, REFCOUNT]),
};

/// OBJECT ENCODING key
const ENCODING: Command = Command {
    spec: Spec::new(
        "encoding",
        Group::Generic,
        "2.2.3",
        "Returns the internal encoding of a value.",
    )
    .tips(&["nondeterministic_output"])
    .sub_args(&[key("key").access(KeyAccess::PEEK)])
    .traits(Traits::NO_KEYMISS),
    run: Run::Read(encoding),
};

/// OBJECT FREQ key
const FREQ: Command = Command {
    spec: Spec::new(
        "freq",
        Group::Generic,
        "4.0.0",
        "Returns the logarithmic access frequency counter of a key.",
    )
    .tips(&["nondeterministic_output"])
    .sub_args(&[key("key").access(KeyAccess::PEEK)])
    .traits(Traits::NO_KEYMISS),
    run: Run::Read(freq),
};

/// OBJECT HELP
const HELP: Command = Command {
    spec: help::spec(Group::Generic, "6.2.0").flags(Flags::NONE),
    run: Run::Read(|_, _, reply| help::write(reply, HELP_TEXT)),
};

/// OBJECT IDLETIME key
const IDLETIME: Command = Command {
    spec: Spec::new(
        "idletime",
        Group::Generic,
        "2.2.3",
        "Returns the seconds since a key was last accessed.",
    )
    .tips(&["nondeterministic_output"])
    .sub_args(&[key("key").access(KeyAccess::PEEK)])
    .traits(Traits::NO_KEYMISS),
    run: Run::Read(idletime),
};

/// OBJECT REFCOUNT key
const REFCOUNT: Command = Command {
    spec: Spec::new("refcount", Group::Generic, "2.2.3", "Returns the reference count of a value.")
        .tips(&["nondeterministic_output"])
        .redis_difference("Always 1, because values are never shared between keys.")
        .sub_args(&[key("key").access(KeyAccess::PEEK)])
        .traits(Traits::NO_KEYMISS),
    run: Run::Read(refcount),
};

const NOT_LFU: CommandError = CommandError::fixed(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
     when switching between policies at runtime LRU and LFU data will take some time to adjust.",
);
const NOT_LRU: CommandError = CommandError::fixed(
    "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
     switching between policies at runtime LRU and LFU data will take some time to adjust.",
);

const HELP_TEXT: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
    "HELP",
    "    Print this help.",
];

/// Calls `write` with the key's entry, or replies with null if the key does not exist.
fn with_entry(
    cx: &ReadCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    write: impl FnOnce(&Entry, &mut Writer<'_>) -> Result,
) -> Result {
    if let Some(entry) = cx.peek(&cx.key(args, 2)) {
        return write(entry, reply);
    }
    reply.null();
    Ok(())
}

fn encoding(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    with_entry(cx, &args, reply, |entry, reply| {
        reply.bulk(entry.encoding().as_bytes());
        Ok(())
    })
}

fn refcount(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    with_entry(cx, &args, reply, |_, reply| {
        reply.integer(1);
        Ok(())
    })
}

fn freq(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    with_entry(cx, &args, reply, |entry, reply| {
        if !cx.settings().track_frequency {
            return Err(NOT_LFU);
        }
        reply.integer(i64::from(cx.frequency_of(entry)));
        Ok(())
    })
}

fn idletime(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    with_entry(cx, &args, reply, |entry, reply| {
        if cx.settings().track_frequency {
            return Err(NOT_LRU);
        }
        reply.integer(i64::from(cx.idle_seconds_of(entry)));
        Ok(())
    })
}
