//! The `EXPIRE` family and `PERSIST`.

use alloc::format;
use alloc::string::String;

use quoris_resp::Writer;

use crate::command::{Args, Command, Run};
use crate::commands::expiry_options::TimeUnit;
use crate::commands::options::{integer as parse_integer, is};
use crate::context::WriteCx;
use crate::effects::EventClass;
use crate::error::{CommandError, Result};
use crate::keyspace::Key;
use crate::spec::{Arg, Flags, Group, KeyAccess, Spec, integer, key, one_of, token, unix_time};

const CONDITION: Arg = one_of(
    "condition",
    &[token("nx", "NX"), token("xx", "XX"), token("gt", "GT"), token("lt", "LT")],
)
.optional();

const KEY: Arg = key("key").access(KeyAccess::MODIFY);

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub(super) const EXPIRE: Command = Command {
    spec: Spec::new("expire", Group::Generic, "1.0.0", "Sets the TTL of a key in seconds.")
        .args(&[KEY, integer("seconds"), CONDITION])
        .flags(Flags::FAST),
    run: Run::Write(|cx, args, reply| expire(cx, args, reply, TimeUnit::Seconds, "expire")),
};

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub(super) const PEXPIRE: Command = Command {
    spec: Spec::new("pexpire", Group::Generic, "2.6.0", "Sets the TTL of a key in milliseconds.")
        .args(&[KEY, integer("milliseconds"), CONDITION])
        .flags(Flags::FAST),
    run: Run::Write(|cx, args, reply| expire(cx, args, reply, TimeUnit::Milliseconds, "pexpire")),
};

/// `EXPIREAT key unix-time-seconds [NX | XX | GT | LT]`
pub(super) const EXPIREAT: Command = Command {
    spec: Spec::new(
        "expireat",
        Group::Generic,
        "1.2.0",
        "Sets the expiration time of a key to a Unix timestamp in seconds.",
    )
    .args(&[KEY, unix_time("unix-time-seconds"), CONDITION])
    .flags(Flags::FAST),
    run: Run::Write(|cx, args, reply| expire(cx, args, reply, TimeUnit::UnixSeconds, "expireat")),
};

/// `PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]`
pub(super) const PEXPIREAT: Command = Command {
    spec: Spec::new(
        "pexpireat",
        Group::Generic,
        "2.6.0",
        "Sets the expiration time of a key to a Unix timestamp in milliseconds.",
    )
    .args(&[KEY, unix_time("unix-time-milliseconds"), CONDITION])
    .flags(Flags::FAST),
    run: Run::Write(|cx, args, reply| {
        expire(cx, args, reply, TimeUnit::UnixMilliseconds, "pexpireat")
    }),
};

/// PERSIST key
pub(super) const PERSIST: Command = Command {
    spec: Spec::new("persist", Group::Generic, "2.2.0", "Removes the TTL of a key.")
        .args(&[KEY])
        .flags(Flags::FAST),
    run: Run::Write(persist),
};

const NX_WITH_OTHERS: CommandError =
    CommandError::fixed("ERR NX and XX, GT or LT options at the same time are not compatible");
const GT_WITH_LT: CommandError =
    CommandError::fixed("ERR GT and LT options at the same time are not compatible");

/// The `NX`, `XX`, `GT` and `LT` options.
#[derive(Clone, Copy, Default)]
#[allow(clippy::struct_excessive_bools, reason = "one field per command option")]
struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Conditions {
    fn parse(args: &Args<'_>) -> Result<Conditions> {
        let mut conditions = Conditions::default();
        for arg in args.from(3) {
            if is(arg, "nx") {
                conditions.nx = true;
            } else if is(arg, "xx") {
                conditions.xx = true;
            } else if is(arg, "gt") {
                conditions.gt = true;
            } else if is(arg, "lt") {
                conditions.lt = true;
            } else {
                let arg = String::from_utf8_lossy(arg);
                return Err(CommandError::text(format!("ERR Unsupported option {arg}")));
            }
        }
        if conditions.nx && (conditions.xx || conditions.gt || conditions.lt) {
            return Err(NX_WITH_OTHERS);
        }
        if conditions.gt && conditions.lt { Err(GT_WITH_LT) } else { Ok(conditions) }
    }

    /// A key without a TTL is treated as expiring later than any other.
    fn are_met(self, current_ms: Option<u64>, requested_ms: i64) -> bool {
        !(self.nx && current_ms.is_some()
            || self.xx && current_ms.is_none()
            || self.gt && current_ms.is_none_or(|old| requested_ms <= old as i64)
            || self.lt && current_ms.is_some_and(|old| requested_ms >= old as i64))
    }
}

fn expire(
    cx: &mut WriteCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    unit: TimeUnit,
    command_name: &str,
) -> Result {
    let conditions = Conditions::parse(&args)?;
    let value = parse_integer(args.get(2))?;
    let at_ms = unit
        .to_unix_ms(value, cx.entry_time_ms())
        .ok_or_else(|| CommandError::invalid_expire(command_name))?;
    let key = cx.key(&args, 1);
    let is_met =
        cx.entry(&key).is_some_and(|entry| conditions.are_met(entry.expire_at_ms(), at_ms));
    if is_met {
        set_expire_time(cx, &key, at_ms);
    }
    reply.integer(i64::from(is_met));
    Ok(())
}

/// Sets the expiration time of an existing key. A time in the past deletes the key.
fn set_expire_time(cx: &mut WriteCx<'_>, key: &Key<'_>, at_ms: i64) {
    // `now_ms` is the log entry's time, except in a replay, where it is 0.
    if at_ms <= cx.now_ms() as i64 {
        cx.remove(key);
        cx.record_change(key, EventClass::Generic, "del");
    } else {
        cx.set_expiry(key, Some(at_ms as u64));
        cx.record_change(key, EventClass::Generic, "expire");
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
