//! `HRANDFIELD`.

use alloc::vec::Vec;

use quoris_resp::Writer;

use crate::command::{Args, Command, Run};
use crate::commands::{elements, options};
use crate::context::ReadCx;
use crate::error::{OUT_OF_RANGE, REPLY_TOO_LARGE, Result, SYNTAX};
use crate::spec::{Group, Spec, block, integer, key, token};
use crate::types::Element;

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(super) const HRANDFIELD: Command = Command {
    spec: Spec::new("hrandfield", Group::Hash, "6.2.0", "Returns random fields of a hash.")
        .tips(&["nondeterministic_output"])
        .args(&[
            key("key"),
            block("options", &[integer("count"), token("withvalues", "WITHVALUES").optional()])
                .optional(),
        ])
        .redis_difference(
            "A negative count fails if the reply would exceed the maximum string length.",
        )
        .complexity("O(N) where N is the number of fields returned"),
    run: Run::Read(hrandfield),
};

fn hrandfield(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let Some(count) = args.try_get(2) else {
        let fields = cx.fields(&key)?.filter(|fields| !fields.is_empty());
        let field = fields.and_then(|fields| {
            let index = cx.random_below(fields.len());
            fields.at_indexes(core::iter::once(index)).next()
        });
        elements::write_or_null(reply, field.map(|(field, _)| field));
        return Ok(());
    };
    let count = options::negatable_integer(count)?;
    let with_values = match args.len() {
        3 => false,
        4 if options::is(args.get(3), "withvalues") => true,
        _ => return Err(SYNTAX),
    };
    if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(OUT_OF_RANGE);
    }
    let Some(fields) = cx.fields(&key)?.filter(|fields| !fields.is_empty()) else {
        reply.array(0);
        return Ok(());
    };
    if count >= fields.len() as i64 {
        return write_fields(reply, fields.iter(), fields.len(), with_values, usize::MAX);
    }
    // A negative count allows the same field to be returned repeatedly.
    let (indexes, max_bytes) = if count < 0 {
        let count = options::sample_count(count)?;
        if count * size_of::<usize>() > reply.remaining() {
            return Err(REPLY_TOO_LARGE);
        }
        let indexes = (0..count).map(|_| cx.random_below(fields.len())).collect::<Vec<_>>();
        (indexes, elements::repeating_reply_bytes_max(cx.settings()))
    } else {
        elements::check_sample_size(count as usize, reply.remaining())?;
        let random_below = |bound| cx.random_below(bound);
        (elements::sample_indexes(fields.len(), count as usize, random_below), usize::MAX)
    };
    let count = indexes.len();
    write_fields(reply, fields.at_indexes(indexes.into_iter()), count, with_values, max_bytes)
}

/// Writes fields, optionally with values: as nested pairs in RESP3 and as a flat array in RESP2.
/// Fails if the reply exceeds `max_bytes`.
fn write_fields<'a>(
    reply: &mut Writer<'_>,
    pairs: impl Iterator<Item = (Element<'a>, Element<'a>)>,
    count: usize,
    with_values: bool,
    max_bytes: usize,
) -> Result {
    let start = reply.mark();
    let is_nested = with_values && reply.is_resp3();
    reply.array(if with_values && !is_nested { count * 2 } else { count });
    for (field, value) in pairs {
        if is_nested {
            reply.array(2);
        }
        elements::write(reply, field);
        if with_values {
            elements::write(reply, value);
        }
        if elements::exceeds_size_limit(reply, start, max_bytes) {
            return Err(OUT_OF_RANGE);
        }
    }
    Ok(())
}
