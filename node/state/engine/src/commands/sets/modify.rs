//! `SADD`, `SREM` and `SMOVE`.

use quoris_resp::Writer;

use super::limits;
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::growth::MemoryGrowth;
use crate::command::spec::{
    AcrossShards, Flags, Group, Inspection, KeyAccess, Polling, Spec, key, string,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::types::{Element, Set};

pub(super) const COMMANDS: &[Command] = &[SADD, SREM, SMOVE];

/// `SADD key member [member …]`
const SADD: Command = Command {
    spec: Spec::new(
        "sadd",
        Group::Set,
        "1.0.0",
        "Adds members to a set and returns the number added.",
    )
    .args(&[key("key").access(KeyAccess::INSERT), string("member").multiple()])
    .complexity("O(N) where N is the number of specified members")
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, sadd),
};

/// `SREM key member [member …]`
const SREM: Command = Command {
    spec: Spec::new(
        "srem",
        Group::Set,
        "1.0.0",
        "Removes members from a set and returns the number removed.",
    )
    .args(&[key("key").access(KeyAccess::DELETE_PART), string("member").multiple()])
    .complexity("O(N) where N is the number of specified members")
    .flags(Flags::FAST),
    run: Run::Write(Propagation::Verbatim, srem),
};

/// SMOVE source destination member
const SMOVE: Command = Command {
    spec: Spec::new("smove", Group::Set, "1.0.0", "Moves a member from one set to another.")
        .args(&[
            key("source").access(KeyAccess::READ_DELETE),
            key("destination").access(KeyAccess::INSERT),
            string("member"),
        ])
        .flags(Flags::FAST)
        .growth(MemoryGrowth::Unknown)
        .across_shards(AcrossShards::Inspect(Inspection::MoveMember))
        .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Verbatim, smove),
};

fn sadd(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let limits = limits(cx);
    let key = cx.key(&args, 1);
    let set = cx.get_or_new_for_elements::<Set>(&key, args.from(2))?;
    set.convert_for_request(args.get(2), args.len() - 2, &limits);
    let added =
        args.from(2).filter(|member| set.insert(Element::from_bytes(member), &limits)).count();
    if added > 0 {
        cx.record_change(&key, EventClass::Set, "sadd");
    }
    reply.count(added);
    Ok(())
}

fn srem(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let removed = match cx.get_mut_for_elements::<Set>(&key, args.from(2))? {
        Some(set) => args.from(2).filter(|member| set.remove(member)).count(),
        None => 0,
    };
    if removed > 0 {
        cx.record_change(&key, EventClass::Set, "srem");
        cx.remove_if_empty::<Set>(&key);
    }
    reply.count(removed);
    Ok(())
}

fn smove(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (source, destination, member) = (cx.key(&args, 1), cx.key(&args, 2), args.get(3));
    let can_move = match cx.members(&source)? {
        None => false,
        Some(set) => {
            let is_member = set.contains(member);
            cx.get::<Set>(&destination)?;
            is_member
        }
    };
    if can_move && source.bytes != destination.bytes {
        let is_new_key = cx.entry(&destination).is_none();
        // A newly created destination key counts against the log entry's memory budget.
        cx.charge_retained(usize::from(is_new_key), destination.bytes.len())?;
        let limits = limits(cx);
        if let Some(set) = cx.get::<Set>(&destination)?
            && set.would_convert(Element::from_bytes(member), &limits)
        {
            cx.charge_retained(1, set.len() * crate::command::growth::SET_OVERHEAD)?;
        }
        cx.get_mut::<Set>(&source)?.expect("the source contains the member").remove(member);
        cx.record_change(&source, EventClass::Set, "srem");
        cx.remove_if_empty::<Set>(&source);
        if cx
            .get_or_new_for_elements::<Set>(&destination, core::iter::once(member))?
            .insert(Element::from_bytes(member), &limits)
        {
            cx.record_change(&destination, EventClass::Set, "sadd");
        }
    }
    reply.count(usize::from(can_move));
    Ok(())
}
