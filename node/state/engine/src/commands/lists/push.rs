//! `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.

use quoris_resp::Writer;

use super::push;
use crate::command::context::WriteCx;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, key, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::types::{End, List};

pub(super) const COMMANDS: &[Command] = &[LPUSH, RPUSH, LPUSHX, RPUSHX];

/// `LPUSH key element [element …]`
const LPUSH: Command = Command {
    spec: Spec::new("lpush", Group::List, "1.0.0", "Prepends elements to a list.")
        .args(&[key("key").access(KeyAccess::INSERT), string("element").multiple()])
        .complexity("O(N) where N is the number of elements added")
        .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        push_all(cx, &args, reply, End::Front)
    }),
};

/// `RPUSH key element [element …]`
const RPUSH: Command = Command {
    spec: LPUSH.spec.sibling("rpush", "1.0.0", "Appends elements to a list."),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| push_all(cx, &args, reply, End::Back)),
};

/// `LPUSHX key element [element …]`
const LPUSHX: Command = Command {
    spec: LPUSH.spec.sibling("lpushx", "2.2.0", "Prepends elements to a list only if it exists."),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        push_if_exists(cx, &args, reply, End::Front)
    }),
};

/// `RPUSHX key element [element …]`
const RPUSHX: Command = Command {
    spec: LPUSH.spec.sibling("rpushx", "2.2.0", "Appends elements to a list only if it exists."),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        push_if_exists(cx, &args, reply, End::Back)
    }),
};

fn push_all(cx: &mut WriteCx<'_>, args: &Args<'_>, reply: &mut Writer<'_>, end: End) -> Result {
    let len = push(cx, &cx.key(args, 1), end, args.from(2))?;
    reply.count(len);
    Ok(())
}

fn push_if_exists(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    end: End,
) -> Result {
    if cx.get::<List>(&cx.key(args, 1))?.is_some() {
        return push_all(cx, args, reply, end);
    }
    reply.count(0);
    Ok(())
}
