//! Conditional deletion (`DELEX`, `DELIFEQ`) and `DIGEST`.

use quoris_resp::Writer;

use super::comparison::{self, Comparison};
use crate::command::context::{ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, key, one_of, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result};
use crate::keyspace::{Key, ValueRef};

pub(super) const COMMANDS: &[Command] = &[DELEX, DELIFEQ, DIGEST];

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
///
/// The semantics are those of Redis 8.4. Valkey 9.2 has only `IFEQ` and `IFNE`.
const DELEX: Command = Command {
    spec: Spec::new(
        "delex",
        Group::String,
        "8.4.0",
        "Deletes a key, optionally only if its value or digest satisfies a condition.",
    )
    .args(&[
        key("key").access(KeyAccess::DELETE_PART),
        one_of(
            "condition",
            &[comparison::IFEQ, comparison::IFNE, comparison::IFDEQ, comparison::IFDNE],
        )
        .optional(),
    ])
    .complexity(
        "O(1) for IFEQ/IFNE, O(N) for IFDEQ/IFDNE where N is the length of the string value.",
    )
    .flags(Flags::FAST),
    run: Run::Write(Propagation::Values, delex),
};

/// DELIFEQ key value
///
/// Added in Valkey 9.0. The Redis equivalent is `DELEX`.
const DELIFEQ: Command = Command {
    spec: Spec::new(
        "delifeq",
        Group::String,
        "9.0.0",
        "Deletes a key if its value equals the given string.",
    )
    .args(&[key("key").access(KeyAccess::DELETE_PART), string("value")])
    .flags(Flags::FAST),
    run: Run::Write(Propagation::Values, delifeq),
};

/// DIGEST key
///
/// Added in Redis 8.4.
const DIGEST: Command = Command {
    spec: Spec::new("digest", Group::String, "8.4.0", "Returns the XXH3 hash of a string.")
        .args(&[key("key").access(KeyAccess::READ)])
        .complexity("O(N) where N is the length of the string value.")
        .flags(Flags::FAST),
    run: Run::Read(digest),
};

const NOT_A_STRING: CommandError =
    CommandError::fixed("ERR Key should be of string type if conditions are specified");
const BAD_CONDITION: CommandError =
    CommandError::fixed("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");

fn delex(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if !matches!(args.len(), 2 | 4) {
        return Err(CommandError::arity("delex"));
    }
    let key = cx.key(&args, 1);
    let should_delete = match (cx.value(&key), args.try_get(2), args.try_get(3)) {
        (None, _, _) => false,
        (Some(ValueRef::String(string)), Some(option), Some(operand)) => {
            Comparison::from_option(option, operand).ok_or(BAD_CONDITION)?.is_met(Some(string))?
        }
        (Some(_), Some(_), _) => return Err(NOT_A_STRING),
        (Some(_), None, _) => true,
    };
    delete_if(cx, &key, should_delete, reply);
    Ok(())
}

fn delifeq(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let string = cx.string(&key)?;
    let should_delete =
        string.is_some_and(|string| string.with_bytes(|bytes| bytes == args.get(2)));
    delete_if(cx, &key, should_delete, reply);
    Ok(())
}

fn delete_if(cx: &mut WriteCx<'_>, key: &Key<'_>, should_delete: bool, reply: &mut Writer<'_>) {
    if should_delete {
        cx.remove(key);
        cx.record_change(key, EventClass::Generic, "del");
    }
    reply.integer(i64::from(should_delete));
}

fn digest(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    match cx.string(&cx.key(&args, 1))? {
        Some(string) => reply.bulk(&string.with_bytes(comparison::digest)),
        None => reply.null(),
    }
    Ok(())
}
