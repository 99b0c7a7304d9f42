//! `HGET`, `HMGET`, `HSTRLEN`, `HEXISTS` and `HLEN`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, KeyAccess, ReplySize, Spec, key, string};
use crate::command::{Args, Command, Run};
use crate::commands::elements::{self, REPEAT_NOTE, RepeatGuard};
use crate::error::Result;
use crate::types::{Element, Fields};

pub(super) const COMMANDS: &[Command] = &[HGET, HMGET, HSTRLEN, HEXISTS, HLEN];

/// HGET key field
const HGET: Command = Command {
    spec: Spec::new("hget", Group::Hash, "2.0.0", "Returns the value of a field.")
        .args(&[key("key"), string("field")])
        .flags(Flags::FAST)
        .reply_size(ReplySize::Elements),
    run: Run::Read(hget),
};

/// `HMGET key field [field …]`
const HMGET: Command = Command {
    spec: Spec::new("hmget", Group::Hash, "2.0.0", "Returns the values of several fields.")
        .args(&[key("key"), string("field").multiple()])
        .redis_difference(REPEAT_NOTE)
        .complexity("O(N) where N is the number of requested fields")
        .flags(Flags::FAST)
        .reply_size(ReplySize::Elements),
    run: Run::Read(hmget),
};

/// HSTRLEN key field
const HSTRLEN: Command = Command {
    spec: Spec::new("hstrlen", Group::Hash, "3.2.0", "Returns the length of a field's value.")
        .args(&[key("key").access(KeyAccess::PEEK), string("field")])
        .flags(Flags::FAST),
    run: Run::Read(hstrlen),
};

/// HEXISTS key field
const HEXISTS: Command = Command {
    spec: Spec::new("hexists", Group::Hash, "2.0.0", "Checks whether a field exists in a hash.")
        .args(&[key("key").access(KeyAccess::PEEK), string("field")])
        .flags(Flags::FAST),
    run: Run::Read(hexists),
};

/// HLEN key
const HLEN: Command = Command {
    spec: Spec::new("hlen", Group::Hash, "2.0.0", "Counts the fields of a hash.")
        .args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST),
    run: Run::Read(hlen),
};

fn hget(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    elements::write_or_null(reply, fields.and_then(|fields| fields.get(args.get(2))));
    Ok(())
}

fn hmget(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    reply.array(args.len() - 2);
    let mut repeat_guard = RepeatGuard::new(reply, cx.settings());
    for field in args.from(2) {
        elements::write_or_null(reply, fields.and_then(|fields| fields.get(field)));
        repeat_guard.check(reply, args.from(2))?;
    }
    Ok(())
}

fn hstrlen(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    let value = fields.and_then(|fields| fields.get(args.get(2)));
    reply.count(value.map_or(0, Element::len));
    Ok(())
}

fn hexists(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    reply.count(usize::from(fields.is_some_and(|fields| fields.contains(args.get(2)))));
    Ok(())
}

fn hlen(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    reply.count(fields.map_or(0, Fields::len));
    Ok(())
}
