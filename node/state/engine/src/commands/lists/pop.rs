//! `LPOP`, `RPOP` and `LMPOP`.

use quoris_resp::Writer;

use super::{notify_removal, parse_end, pop_event};
use crate::command::context::WriteCx;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    AcrossShards, Flags, Group, KeyAccess, Polling, ReplySize, Spec, integer, key, one_of, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::elements;
use crate::commands::popping::{self, MultiPopArgs};
use crate::error::{CommandError, Result};
use crate::keyspace::Key;
use crate::types::{Element, End, List, ListLimits};

pub(super) const COMMANDS: &[Command] = &[LPOP, RPOP, LMPOP];

/// `LPOP key [count]`
const LPOP: Command = Command {
    spec: Spec::new(
        "lpop",
        Group::List,
        "1.0.0",
        "Removes and returns the first elements of a list.",
    )
    .args(&[key("key").access(KeyAccess::READ_DELETE), integer("count").optional()])
    .complexity("O(N) where N is the number of elements removed")
    .flags(Flags::FAST)
    .growth(MemoryGrowth::PoppedElementsInReply)
    .reply_size(ReplySize::CountArgument)
    .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        pop(cx, &args, reply, "lpop", End::Front)
    }),
};

/// `RPOP key [count]`
const RPOP: Command = Command {
    spec: LPOP.spec.sibling("rpop", "1.0.0", "Removes and returns the last elements of a list."),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| {
        pop(cx, &args, reply, "rpop", End::Back)
    }),
};

/// `LMPOP numkeys key [key …] LEFT | RIGHT [COUNT count]`
const LMPOP: Command = Command {
    spec: Spec::new("lmpop", Group::List, "7.0.0", "Pops elements from the first non-empty list.")
        .args(&[
            integer("numkeys"),
            key("key").multiple().access(KeyAccess::READ_DELETE),
            one_of("where", &[token("left", "LEFT"), token("right", "RIGHT")]),
            integer("count").after("COUNT").optional(),
        ])
        .complexity("O(N+M) where N is the number of keys and M the number of elements removed")
        .flags(Flags::MOVABLE_KEYS)
        .growth(MemoryGrowth::Unknown)
        .reply_size(ReplySize::CountOption)
        .across_shards(AcrossShards::ByArguments(|args, _| {
            MultiPopArgs::parse(args, 1, parse_end).ok().map(|_| popping::MULTI_POP)
        }))
        .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::multi_pop), lmpop),
};

fn pop(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    command_name: &str,
    end: End,
) -> Result {
    if args.len() > 3 {
        return Err(CommandError::arity(command_name));
    }
    let count = popping::parse_count(args)?;
    let key = cx.key(args, 1);
    let write_header = |reply: &mut Writer<'_>, len: usize| {
        if let Some(count) = count {
            reply.array(count.min(len));
        }
    };
    if pop_elements(cx, &key, (end, count.unwrap_or(1)), reply, write_header)? {
        return Ok(());
    }
    if count.is_some() {
        reply.null_array();
    } else {
        reply.null();
    }
    Ok(())
}

fn lmpop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let request = MultiPopArgs::parse(&args, 1, parse_end)?;
    pop_first_non_empty(cx, &args, &request, reply).map(drop)
}

/// Pops from the first non-empty list and writes the reply. Replies with null and returns `false`
/// if all are empty.
pub(super) fn pop_first_non_empty(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    request: &MultiPopArgs<End>,
    reply: &mut Writer<'_>,
) -> Result<bool> {
    for index in request.keys.clone() {
        let key = cx.key(args, index);
        let write_header = |reply: &mut Writer<'_>, len: usize| {
            reply.array(2);
            reply.bulk(key.bytes);
            reply.array(request.count.min(len));
        };
        if pop_elements(cx, &key, (request.end, request.count), reply, write_header)? {
            return Ok(true);
        }
    }
    reply.null_array();
    Ok(false)
}

/// Pops up to `count` elements and writes them in pop order, after calling `write_header` with the
/// list's length. Returns `false` if the key does not exist.
pub(super) fn pop_elements(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    (end, count): (End, usize),
    reply: &mut Writer<'_>,
    write_header: impl FnOnce(&mut Writer<'_>, usize),
) -> Result<bool> {
    let limits = ListLimits::new(cx.settings());
    // Fail before removing anything if the elements would exceed the log entry's memory budget.
    if cx.pop_needs_budget_check(count)
        && let Some(list) = cx.get::<List>(key)?
    {
        match end {
            End::Front => cx.check_pop_fits_budget(list.iter().take(count).map(Element::len))?,
            End::Back => {
                cx.check_pop_fits_budget(list.iter_backwards().take(count).map(Element::len))?
            }
        }
    }
    let Some(list) = cx.get_mut::<List>(key)? else { return Ok(false) };
    write_header(reply, list.len());
    let count = count.min(list.len());
    if count == 0 {
        return Ok(true);
    }
    let removed = match end {
        End::Front => {
            list.range(0, count).for_each(|element| elements::write(reply, element));
            list.remove(0, count)
        }
        End::Back => {
            list.iter_backwards().take(count).for_each(|element| elements::write(reply, element));
            list.remove(list.len() - count, count)
        }
    };
    list.convert_to_listpack_if_small(limits);
    let emptied = list.is_empty();
    cx.discard(removed);
    notify_removal(cx, key, pop_event(end), emptied);
    Ok(true)
}
