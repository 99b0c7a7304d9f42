//! `GETDEL` and `GETEX`.

use quoris_resp::Writer;

use super::get::write_string;
use crate::command::{Args, Command, Run};
use crate::commands::expiry_options::{
    EXPIRATION_OR_PERSIST, TimeUnit, parse_positive_expire_time,
};
use crate::commands::options::is;
use crate::context::WriteCx;
use crate::effects::EventClass;
use crate::error::{Result, SYNTAX};
use crate::spec::{Flags, Group, KeyAccess, ReplySize, Spec, key};

/// GETDEL key
pub(super) const GETDEL: Command = Command {
    spec: Spec::new("getdel", Group::String, "6.2.0", "Returns a string and deletes its key.")
        .args(&[key("key").access(KeyAccess::READ_DELETE)])
        .flags(Flags::FAST)
        .reply_size(ReplySize::Value),
    run: Run::Write(getdel),
};

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(super) const GETEX: Command = Command {
    spec: Spec::new(
        "getex",
        Group::String,
        "6.2.0",
        "Returns the string value of a key and optionally changes its TTL.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE), EXPIRATION_OR_PERSIST])
    .flags(Flags::FAST)
    .reply_size(ReplySize::Value),
    run: Run::Write(getex),
};

fn getdel(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    match cx.string(&key)? {
        None => reply.null(),
        Some(string) => {
            write_string(string, reply);
            cx.remove(&key);
            cx.record_change(&key, EventClass::Generic, "del");
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum TtlOption<'a> {
    Unchanged,
    Persist,
    Expire(TimeUnit, &'a [u8]),
}

fn parse_ttl_option<'a>(args: &Args<'a>) -> Result<TtlOption<'a>> {
    let mut ttl = TtlOption::Unchanged;
    let mut index = 2;
    while let Some(arg) = args.try_get(index) {
        index += 1;
        if is(arg, "persist") {
            if matches!(ttl, TtlOption::Expire(..)) {
                return Err(SYNTAX);
            }
            ttl = TtlOption::Persist;
        } else {
            let unit = TimeUnit::from_option(arg).ok_or(SYNTAX)?;
            match ttl {
                TtlOption::Unchanged => {}
                TtlOption::Expire(previous, _) if previous == unit => {}
                _ => return Err(SYNTAX),
            }
            ttl = TtlOption::Expire(unit, args.try_get(index).ok_or(SYNTAX)?);
            index += 1;
        }
    }
    Ok(ttl)
}

fn getex(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let ttl = parse_ttl_option(&args)?;
    let key = cx.key(&args, 1);
    match cx.string(&key)? {
        None => {
            reply.null();
            return Ok(());
        }
        Some(string) => write_string(string, reply),
    }
    match ttl {
        TtlOption::Unchanged => {}
        TtlOption::Persist => {
            if cx.persist(&key) {
                cx.record_change(&key, EventClass::Generic, "persist");
            }
        }
        TtlOption::Expire(unit, text) => {
            let at_ms = parse_positive_expire_time(text, unit, cx.entry_time_ms(), "getex")?;
            if at_ms <= cx.now_ms() {
                cx.remove(&key);
                cx.record_change(&key, EventClass::Generic, "del");
            } else {
                cx.set_expiry(&key, Some(at_ms));
                cx.record_change(&key, EventClass::Generic, "expire");
            }
        }
    }
    Ok(())
}
