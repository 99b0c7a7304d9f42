//! `HRANDFIELD`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Group, Spec, block, integer, key, token};
use crate::command::{Args, Command, Run};
use crate::commands::elements;
use crate::error::{OUT_OF_RANGE, Result};
use crate::types::Element;

pub(super) const COMMANDS: &[Command] = &[HRANDFIELD];

/// `HRANDFIELD key [count [WITHVALUES]]`
const HRANDFIELD: Command = Command {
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
    if args.len() == 2 {
        let fields = cx.fields(&key)?.filter(|fields| !fields.is_empty());
        let field = fields.and_then(|fields| {
            let index = cx.random_below(fields.len());
            fields.at_indexes(core::iter::once(index)).next()
        });
        elements::write_or_null(reply, field.map(|(field, _)| field));
        return Ok(());
    }
    let (count, with_values) = elements::parse_sample_options(&args, "withvalues")?;
    let Some(fields) = cx.fields(&key)?.filter(|fields| !fields.is_empty()) else {
        reply.array(0);
        return Ok(());
    };
    if count >= fields.len() as i64 {
        return write_fields(reply, fields.iter(), fields.len(), with_values, usize::MAX);
    }
    let (indexes, max_bytes) =
        elements::random_indexes(cx, fields.len(), count, reply.remaining())?;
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
