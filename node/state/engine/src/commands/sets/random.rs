//! `SPOP` and `SRANDMEMBER`.

use quoris_resp::Writer;

use crate::command::context::{ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::growth::MemoryGrowth;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    Flags, Group, KeyAccess, Polling, ReplySize, Spec, Traits, integer, key,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::commands::elements;
use crate::error::{MUST_BE_POSITIVE, OUT_OF_RANGE, Result, SYNTAX};
use crate::types::Set;

pub(super) const COMMANDS: &[Command] = &[SPOP, SRANDMEMBER];

/// When `SPOP` removes at least this many times as many members as remain, Redis rebuilds the set,
/// which can change its encoding.
const REBUILD_RATIO: usize = 5;

/// `SPOP key [count]`
const SPOP: Command = Command {
    spec: Spec::new("spop", Group::Set, "1.0.0", "Removes and returns random members of a set.")
        .tips(&["nondeterministic_output"])
        .args(&[key("key").access(KeyAccess::READ_DELETE), integer("count").optional()])
        .complexity("O(N) where N is the number of members removed")
        .flags(Flags::FAST)
        .traits(Traits::POPS_RANDOM_MEMBERS)
        .growth(MemoryGrowth::PoppedElementsInReply)
        .reply_size(ReplySize::CountArgument)
        .polling(Polling::AbsentSources),
    run: Run::Write(Propagation::FromReply(rewrite::spop), spop),
};

/// `SRANDMEMBER key [count]`
const SRANDMEMBER: Command = Command {
    spec: Spec::new("srandmember", Group::Set, "1.0.0", "Returns random members of a set.")
        .tips(&["nondeterministic_output"])
        .args(&[key("key"), integer("count").optional()])
        .redis_difference(
            "A negative count fails if the reply would exceed the maximum string length.",
        )
        .complexity("O(N) where N is the number of members returned"),
    run: Run::Read(srandmember),
};

fn spop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let count = match args.len() {
        2 => None,
        3 => Some(options::bounded(args.get(2), .., MUST_BE_POSITIVE)?),
        _ => return Err(SYNTAX),
    };
    let requested = count.unwrap_or(1_usize);
    let key = cx.key(&args, 1);
    // Purge expired members first so that they cannot be picked.
    cx.expire_elements::<Set>(&key, core::iter::empty(), usize::MAX);
    // The set borrows the context, so use a copy of the generator and write it back afterwards.
    let mut rng = cx.rng().clone();
    if cx.pop_needs_budget_check(requested)
        && let Some(set) = cx.get::<Set>(&key)?
    {
        // Reject the pop if its reply would exceed the log entry's memory budget. The members are
        // not chosen yet, so the size is estimated from a random sample of as many members.
        let (mut sampler, len) = (rng.clone(), set.len());
        cx.check_pop_fits_budget(
            (0..requested.min(len)).map(|_| set.member(sampler.below(len)).len()),
        )?;
    }
    let encoding_limits = super::limits(cx);
    let set = cx.get_mut::<Set>(&key)?;
    let pop_count = requested.min(set.as_ref().map_or(0, |set| set.len()));
    if count.is_some() {
        reply.set(pop_count);
    } else if pop_count == 0 {
        reply.null();
    }
    let Some(set) = set.filter(|_| pop_count > 0) else { return Ok(()) };
    for _ in 0..pop_count {
        let index = rng.below(set.len());
        elements::write(reply, set.member(index));
        set.swap_remove(index);
    }
    if set.len() * REBUILD_RATIO <= pop_count {
        set.convert_to_listpack_if_small(&encoding_limits);
    }
    *cx.rng() = rng;
    cx.record_change(&key, EventClass::Set, "spop");
    cx.remove_if_empty::<Set>(&key);
    Ok(())
}

fn srandmember(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let count = match args.len() {
        2 => None,
        3 => Some(options::negatable_integer(args.get(2))?),
        _ => return Err(SYNTAX),
    };
    let set = cx.members(&key)?.filter(|set| !set.is_empty());
    let Some(count) = count else {
        let member = set.and_then(|set| {
            let index = cx.random_below(set.len());
            set.at_indexes(core::iter::once(index)).next()
        });
        elements::write_or_null(reply, member);
        return Ok(());
    };
    let Some(set) = set else {
        reply.array(0);
        return Ok(());
    };
    let (indexes, max_bytes) = if count < set.len() as i64 {
        elements::random_indexes(cx, set.len(), count, reply.remaining())?
    } else {
        elements::check_sample_size(set.len() / 4, reply.remaining())?;
        ((0..set.len()).collect(), usize::MAX)
    };
    let start = reply.mark();
    reply.array(indexes.len());
    for member in set.at_indexes(indexes.into_iter()) {
        elements::write(reply, member);
        if elements::exceeds_size_limit(reply, start, max_bytes) {
            return Err(OUT_OF_RANGE);
        }
    }
    Ok(())
}
