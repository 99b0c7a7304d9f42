//! `LSET`, `LINSERT`, `LREM` and `LTRIM`.

use quoris_resp::Writer;

use super::{finish_removal, resolve_index, resolve_range};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::spec::{
    Flags, Group, KeyAccess, Spec, Traits, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{INDEX_OUT_OF_RANGE, NO_SUCH_KEY, Result, SYNTAX};
use crate::types::{End, List, ListLimits};

pub(super) const COMMANDS: &[Command] = &[LSET, LINSERT, LREM, LTRIM];

/// LSET key index element
const LSET: Command = Command {
    spec: Spec::new("lset", Group::List, "1.0.0", "Replaces the element at an index of a list.")
        .args(&[key("key").access(KeyAccess::MODIFY), integer("index"), string("element")])
        .complexity("O(N) where N is the number of elements up to the index; O(1) at both ends")
        .flags(Flags::DENYOOM),
    run: Run::Write(Propagation::Verbatim, lset),
};

/// LINSERT key BEFORE | AFTER pivot element
const LINSERT: Command = Command {
    spec: Spec::new(
        "linsert",
        Group::List,
        "2.2.0",
        "Inserts an element before or after a pivot element.",
    )
    .args(&[
        key("key").access(KeyAccess::INSERT),
        one_of("where", &[token("before", "BEFORE"), token("after", "AFTER")]),
        string("pivot"),
        string("element"),
    ])
    .complexity("O(N) where N is the number of elements up to the pivot")
    .flags(Flags::DENYOOM),
    run: Run::Write(Propagation::Verbatim, linsert),
};

/// LREM key count element
const LREM: Command = Command {
    spec: Spec::new("lrem", Group::List, "1.0.0", "Removes occurrences of an element from a list.")
        .args(&[key("key").access(KeyAccess::DELETE_PART), integer("count"), string("element")])
        .complexity("O(N) where N is the length of the list")
        .traits(Traits::REWRITES_COLLECTION),
    run: Run::Write(Propagation::Verbatim, lrem),
};

/// LTRIM key start stop
const LTRIM: Command = Command {
    spec: Spec::new("ltrim", Group::List, "1.0.0", "Trims a list to a range of indexes.")
        .args(&[key("key").access(KeyAccess::DELETE_PART), integer("start"), integer("stop")])
        .complexity("O(N) where N is the number of elements removed"),
    run: Run::Write(Propagation::Verbatim, ltrim),
};

fn lset(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let limits = ListLimits::new(cx.settings());
    let key = cx.key(&args, 1);
    let list = cx.get_mut::<List>(&key)?.ok_or(NO_SUCH_KEY)?;
    let index = options::integer(args.get(2))?;
    let index = resolve_index(index, list.len()).ok_or(INDEX_OUT_OF_RANGE)?;
    list.convert_for_elements(args.from(3), limits);
    list.replace(index, args.get(3));
    list.convert_to_listpack_if_small(limits);
    cx.record_change(&key, EventClass::List, "lset");
    reply.ok();
    Ok(())
}

fn linsert(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let offset = match &*args.keyword(2) {
        b"after" => 1,
        b"before" => 0,
        _ => return Err(SYNTAX),
    };
    let limits = ListLimits::new(cx.settings());
    let key = cx.key(&args, 1);
    let Some(list) = cx.get_mut::<List>(&key)? else {
        reply.count(0);
        return Ok(());
    };
    let pivot = list.positions(args.get(3), End::Front, usize::MAX).next();
    let Some(pivot) = pivot else {
        reply.integer(-1);
        return Ok(());
    };
    list.convert_for_elements(args.from(4), limits);
    list.insert(pivot + offset, args.get(4));
    reply.count(list.len());
    cx.record_change(&key, EventClass::List, "linsert");
    Ok(())
}

fn lrem(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let count = options::negatable_integer(args.get(2))?;
    let key = cx.key(&args, 1);
    let max_count = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let from = if count < 0 { End::Back } else { End::Front };
    let Some(list) = cx.get_mut::<List>(&key)? else {
        reply.count(0);
        return Ok(());
    };
    let (removed_count, removed_chunks) = list.remove_equal(args.get(3), max_count, from);
    cx.discard(removed_chunks);
    reply.count(removed_count);
    if removed_count == 0 { Ok(()) } else { finish_removal(cx, &key, "lrem") }
}

fn ltrim(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (start, stop) = (options::integer(args.get(2))?, options::integer(args.get(3))?);
    let key = cx.key(&args, 1);
    reply.ok();
    let Some(list) = cx.get_mut::<List>(&key)? else { return Ok(()) };
    let (start, count) = resolve_range(start, stop, list.len());
    let end = start + count;
    let removed_tail = list.remove(end, list.len() - end);
    let removed_head = list.remove(0, if count == 0 { list.len() } else { start });
    cx.discard(removed_tail);
    cx.discard(removed_head);
    finish_removal(cx, &key, "ltrim")
}
