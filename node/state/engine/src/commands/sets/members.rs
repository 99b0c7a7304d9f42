//! `SMEMBERS`, `SISMEMBER`, `SMISMEMBER` and `SCARD`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, KeyAccess, ReplySize, Spec, key, string};
use crate::command::{Args, Command, Run};
use crate::commands::elements;
use crate::error::Result;
use crate::types::Members;

pub(super) const COMMANDS: &[Command] = &[SMEMBERS, SISMEMBER, SMISMEMBER, SCARD];

/// SMEMBERS key
const SMEMBERS: Command = Command {
    spec: Spec::new("smembers", Group::Set, "1.0.0", "Returns all members of a set.")
        .tips(&["nondeterministic_output_order"])
        .args(&[key("key")])
        .complexity("O(N) where N is the number of members")
        .reply_size(ReplySize::Value),
    run: Run::Read(smembers),
};

/// SISMEMBER key member
const SISMEMBER: Command = Command {
    spec: Spec::new("sismember", Group::Set, "1.0.0", "Checks whether a member belongs to a set.")
        .args(&[key("key").access(KeyAccess::PEEK), string("member")])
        .flags(Flags::FAST),
    run: Run::Read(sismember),
};

/// `SMISMEMBER key member [member …]`
const SMISMEMBER: Command = Command {
    spec: Spec::new(
        "smismember",
        Group::Set,
        "6.2.0",
        "Checks whether each of several members belongs to a set.",
    )
    .args(&[key("key"), string("member").multiple()])
    .complexity("O(N) where N is the number of specified members")
    .flags(Flags::FAST),
    run: Run::Read(smismember),
};

/// SCARD key
const SCARD: Command = Command {
    spec: Spec::new("scard", Group::Set, "1.0.0", "Counts the members of a set.")
        .args(&[key("key").access(KeyAccess::PEEK)])
        .flags(Flags::FAST),
    run: Run::Read(scard),
};

fn smembers(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.members(&cx.key(&args, 1))?;
    reply.set(set.map_or(0, Members::len));
    for member in set.into_iter().flat_map(Members::iter) {
        elements::write(reply, member);
    }
    Ok(())
}

fn sismember(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.members(&cx.key(&args, 1))?;
    reply.count(usize::from(set.is_some_and(|set| set.contains(args.get(2)))));
    Ok(())
}

fn smismember(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.members(&cx.key(&args, 1))?;
    reply.array(args.len() - 2);
    for member in args.from(2) {
        reply.count(usize::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

fn scard(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.members(&cx.key(&args, 1))?;
    reply.count(set.map_or(0, Members::len));
    Ok(())
}
