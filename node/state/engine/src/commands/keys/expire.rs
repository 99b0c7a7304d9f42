//! The `EXPIRE` family and `PERSIST`.

use alloc::format;

use quoris_resp::Writer;

use crate::command::context::{Expiry, WriteCx};
use crate::command::effects::EventClass;
use crate::command::options::integer as parse_integer;
use crate::command::propagation::rewrite;
use crate::command::spec::{Arg, Flags, Group, KeyAccess, Spec, integer, key, unix_time};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::element_expiry::{CONDITION, Condition};
use crate::commands::expiry_options::TimeUnit;
use crate::error::{CommandError, Result};
use crate::keyspace::Key;

pub(super) const COMMANDS: &[Command] = &[EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT, PERSIST];

const KEY: Arg = key("key").access(KeyAccess::MODIFY);

/// `EXPIRE key seconds [NX | XX | GT | LT]`
const EXPIRE: Command = Command {
    spec: Spec::new("expire", Group::Generic, "1.0.0", "Sets the TTL of a key in seconds.")
        .args(&[KEY, integer("seconds"), CONDITION])
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::key_expiry), |cx, args, reply| {
        expire(cx, args, reply, TimeUnit::Seconds, "expire")
    }),
};

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
const PEXPIRE: Command = Command {
    spec: Spec::new("pexpire", Group::Generic, "2.6.0", "Sets the TTL of a key in milliseconds.")
        .args(&[KEY, integer("milliseconds"), CONDITION])
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::key_expiry), |cx, args, reply| {
        expire(cx, args, reply, TimeUnit::Milliseconds, "pexpire")
    }),
};

/// `EXPIREAT key unix-time-seconds [NX | XX | GT | LT]`
const EXPIREAT: Command = Command {
    spec: Spec::new(
        "expireat",
        Group::Generic,
        "1.2.0",
        "Sets the expiration time of a key to a Unix timestamp in seconds.",
    )
    .args(&[KEY, unix_time("unix-time-seconds"), CONDITION])
    .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::key_expiry), |cx, args, reply| {
        expire(cx, args, reply, TimeUnit::UnixSeconds, "expireat")
    }),
};

/// `PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]`
const PEXPIREAT: Command = Command {
    spec: Spec::new(
        "pexpireat",
        Group::Generic,
        "2.6.0",
        "Sets the expiration time of a key to a Unix timestamp in milliseconds.",
    )
    .args(&[KEY, unix_time("unix-time-milliseconds"), CONDITION])
    .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::key_expiry), |cx, args, reply| {
        expire(cx, args, reply, TimeUnit::UnixMilliseconds, "pexpireat")
    }),
};

/// PERSIST key
const PERSIST: Command = Command {
    spec: Spec::new("persist", Group::Generic, "2.2.0", "Removes the TTL of a key.")
        .args(&[KEY])
        .flags(Flags::FAST),
    run: Run::Write(Propagation::Rewritten(rewrite::key_expiry), persist),
};

const NX_WITH_OTHERS: CommandError =
    CommandError::fixed("ERR NX and XX, GT or LT options at the same time are not compatible");
const GT_WITH_LT: CommandError =
    CommandError::fixed("ERR GT and LT options at the same time are not compatible");

/// Parses the conditions, each into its own position. Unlike `HEXPIRE`, these commands allow `XX`
/// together with `GT` or `LT`.
fn parse_conditions(args: &Args<'_>) -> Result<[Option<Condition>; 4]> {
    let mut conditions = [None; 4];
    for arg in args.from(3) {
        let Some(condition) = Condition::parse(arg) else {
            let arg = quoris_resp::excerpt(arg);
            return Err(CommandError::text(format!("ERR Unsupported option {arg}")));
        };
        conditions[condition as usize] = Some(condition);
    }
    let has = |condition| conditions.contains(&Some(condition));
    if has(Condition::Nx) && conditions.iter().flatten().count() > 1 {
        return Err(NX_WITH_OTHERS);
    }
    if has(Condition::Gt) && has(Condition::Lt) { Err(GT_WITH_LT) } else { Ok(conditions) }
}

fn expire(
    cx: &mut WriteCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    unit: TimeUnit,
    command_name: &str,
) -> Result {
    let conditions = parse_conditions(&args)?;
    let value = parse_integer(args.get(2))?;
    let at_ms = unit
        .to_unix_ms(value, cx.entry_time_ms())
        .ok_or_else(|| CommandError::invalid_expire(command_name))?;
    let key = cx.key(&args, 1);
    let at_ms = at_ms.max(0) as u64;
    let is_met = cx.entry(&key).is_some_and(|entry| {
        conditions.iter().flatten().all(|condition| condition.is_met(entry.expire_at_ms(), at_ms))
    });
    if is_met && let Some(event) = change_expiry(cx, &key, Expiry::At(at_ms)) {
        cx.record_change(&key, EventClass::Generic, event);
    }
    reply.integer(i64::from(is_met));
    Ok(())
}

/// Changes the TTL of an existing key and returns the keyspace event, if anything changed. A time
/// in the past deletes the key.
pub fn change_expiry(cx: &mut WriteCx<'_>, key: &Key<'_>, expiry: Expiry) -> Option<&'static str> {
    match expiry {
        Expiry::Keep => None,
        Expiry::Clear => cx.persist(key).then_some("persist"),
        // `now_ms` is the log entry's time, except in a replay, where it is 0.
        Expiry::At(at_ms) if at_ms <= cx.now_ms() => cx.remove(key).then_some("del"),
        Expiry::At(at_ms) => cx.set_expiry(key, Some(at_ms)).then_some("expire"),
    }
}

fn persist(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let persisted = cx.persist(&key);
    if persisted {
        cx.record_change(&key, EventClass::Generic, "persist");
    }
    reply.integer(i64::from(persisted));
    Ok(())
}
