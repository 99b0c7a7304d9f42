//! `INCR`, `DECR`, `INCRBY`, `DECRBY` and `INCRBYFLOAT`.

use quoris_resp::Writer;

use crate::command::context::{Expiry, WriteCx};
use crate::command::effects::EventClass;
use crate::command::options::integer as parse_integer;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, double, integer, key};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::decimal::Decimal;
use crate::error::{CommandError, NAN_OR_INFINITY, NOT_FLOAT, NOT_INTEGER, OVERFLOW, Result};
use crate::keyspace::StringRef;

pub(super) const COMMANDS: &[Command] = &[INCR, DECR, INCRBY, DECRBY, INCRBYFLOAT];

/// INCR key
const INCR: Command = Command {
    spec: Spec::new(
        "incr",
        Group::String,
        "1.0.0",
        "Increments the integer value of a key by one.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE)])
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| increment_by(cx, &args, 1, reply)),
};

/// DECR key
const DECR: Command = Command {
    spec: Spec::new(
        "decr",
        Group::String,
        "1.0.0",
        "Decrements the integer value of a key by one.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE)])
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| increment_by(cx, &args, -1, reply)),
};

/// INCRBY key increment
const INCRBY: Command = Command {
    spec: Spec::new(
        "incrby",
        Group::String,
        "1.0.0",
        "Increments the integer value of a key by a number.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE), integer("increment")])
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, incrby),
};

/// DECRBY key decrement
const DECRBY: Command = Command {
    spec: Spec::new(
        "decrby",
        Group::String,
        "1.0.0",
        "Decrements the integer value of a key by a number.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE), integer("decrement")])
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, decrby),
};

/// INCRBYFLOAT key increment
const INCRBYFLOAT: Command = Command {
    spec: Spec::new(
        "incrbyfloat",
        Group::String,
        "2.6.0",
        "Increments the value of a key by a floating-point number.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE), double("increment")])
    .redis_difference(
        "Uses exact decimal arithmetic, whereas Redis rounds to `long double`. Values are \
         limited to the range of a double.",
    )
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Values, incrbyfloat),
};

const DECREMENT_OVERFLOW: CommandError = CommandError::fixed("ERR decrement would overflow");

fn incrby(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let increment = parse_integer(args.get(2))?;
    increment_by(cx, &args, increment, reply)
}

fn decrby(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let decrement = parse_integer(args.get(2))?;
    let increment = decrement.checked_neg().ok_or(DECREMENT_OVERFLOW)?;
    increment_by(cx, &args, increment, reply)
}

fn increment_by(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    increment: i64,
    reply: &mut Writer<'_>,
) -> Result {
    let key = cx.key(args, 1);
    let old = stored_integer(cx.string(&key)?)?;
    let new = old.checked_add(increment).ok_or(OVERFLOW)?;
    cx.put_integer(&key, new, Expiry::Keep);
    cx.record_change(&key, EventClass::String, "incrby");
    reply.integer(new);
    Ok(())
}

fn incrbyfloat(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let old = stored_decimal(cx.string(&key)?)?;
    let increment = Decimal::parse(args.get(2)).ok_or(NOT_FLOAT)?;
    let new = old.add(increment).ok_or(NAN_OR_INFINITY)?.format();
    cx.put_bytes(&key, new.as_bytes(), Expiry::Keep);
    cx.record_change(&key, EventClass::String, "incrbyfloat");
    reply.bulk(new.as_bytes());
    Ok(())
}

pub(super) fn stored_integer(string: Option<StringRef<'_>>) -> Result<i64> {
    string.map_or(Ok(0), |string| string.as_integer().ok_or(NOT_INTEGER))
}

pub(super) fn stored_decimal(string: Option<StringRef<'_>>) -> Result<Decimal> {
    string.map_or(Ok(Decimal::ZERO), |string| string.with_bytes(Decimal::parse).ok_or(NOT_FLOAT))
}
