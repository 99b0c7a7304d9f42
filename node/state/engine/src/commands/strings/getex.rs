//! `GETDEL` and `GETEX`.

use quoris_resp::Writer;

use super::get::write_string;
use crate::command::context::{Expiry, WriteCx};
use crate::command::effects::EventClass;
use crate::command::propagation::rewrite;
use crate::command::spec::{Flags, Group, KeyAccess, ReplySize, Spec, key};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::expiry_options::{EXPIRATION_OR_PERSIST, TtlOption};
use crate::commands::keys::change_expiry;
use crate::error::Result;

pub(super) const COMMANDS: &[Command] = &[GETDEL, GETEX];

/// GETDEL key
const GETDEL: Command = Command {
    spec: Spec::new("getdel", Group::String, "6.2.0", "Returns a string and deletes its key.")
        .args(&[key("key").access(KeyAccess::READ_DELETE)])
        .flags(Flags::FAST)
        .reply_size(ReplySize::Value),
    run: Run::Write(Propagation::Values, getdel),
};

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
const GETEX: Command = Command {
    spec: Spec::new(
        "getex",
        Group::String,
        "6.2.0",
        "Returns the string value of a key and optionally changes its TTL.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE), EXPIRATION_OR_PERSIST])
    .flags(Flags::FAST)
    .reply_size(ReplySize::Value),
    run: Run::Write(Propagation::Rewritten(rewrite::key_expiry), getex),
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

fn getex(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let mut ttl = TtlOption::Absent;
    let mut parser = args.options(2);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"persist" => ttl.set(TtlOption::Persist)?,
            _ => ttl.set(TtlOption::parse_time(&option, &mut parser)?)?,
        }
    }
    let key = cx.key(&args, 1);
    let Some(string) = cx.string(&key)? else {
        reply.null();
        return Ok(());
    };
    let expiry = ttl.expiry(Expiry::Keep, cx.entry_time_ms(), "getex")?;
    write_string(string, reply);
    if let Some(event) = change_expiry(cx, &key, expiry) {
        cx.record_change(&key, EventClass::Generic, event);
    }
    Ok(())
}
