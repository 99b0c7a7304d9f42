//! `HGETALL`, `HKEYS` and `HVALS`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Group, ReplySize, Spec, key};
use crate::command::{Args, Command, Run};
use crate::commands::elements;
use crate::error::Result;
use crate::types::Fields;

pub(super) const COMMANDS: &[Command] = &[HGETALL, HKEYS, HVALS];

/// HGETALL key
const HGETALL: Command = Command {
    spec: Spec::new("hgetall", Group::Hash, "2.0.0", "Returns all fields with their values.")
        .tips(&["nondeterministic_output_order"])
        .args(&[key("key")])
        .complexity("O(N) where N is the number of fields")
        .reply_size(ReplySize::Value),
    run: Run::Read(hgetall),
};

/// HKEYS key
const HKEYS: Command = Command {
    spec: HGETALL.spec.sibling("hkeys", "2.0.0", "Returns all fields."),
    run: Run::Read(hkeys),
};

/// HVALS key
const HVALS: Command = Command {
    spec: HGETALL.spec.sibling("hvals", "2.0.0", "Returns the values of all fields."),
    run: Run::Read(hvals),
};

fn hgetall(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    reply.map(fields.map_or(0, Fields::len));
    for (field, value) in fields.into_iter().flat_map(Fields::iter) {
        elements::write(reply, field);
        elements::write(reply, value);
    }
    Ok(())
}

fn hkeys(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    reply.array(fields.map_or(0, Fields::len));
    for (field, _) in fields.into_iter().flat_map(Fields::iter) {
        elements::write(reply, field);
    }
    Ok(())
}

fn hvals(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let fields = cx.fields(&cx.key(&args, 1))?;
    reply.array(fields.map_or(0, Fields::len));
    for (_, value) in fields.into_iter().flat_map(Fields::iter) {
        elements::write(reply, value);
    }
    Ok(())
}
