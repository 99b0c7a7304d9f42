//! `BITOP`: bitwise operations between strings.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::bitwise::{BitopAccumulator, Operation};
use crate::command::{Args, Command, Run};
use crate::commands::options;
use crate::context::{Expiry, WriteCx};
use crate::effects::EventClass;
use crate::error::{CommandError, Result, SYNTAX};
use crate::growth::MemoryGrowth;
use crate::keyspace::{StringRef, StringValue, Value};
use crate::spec::{Flags, Group, KeyAccess, Spec, key, one_of, token};

/// `BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key …]`
pub(super) const BITOP: Command = Command {
    spec: Spec::new(
        "bitop",
        Group::Bitmap,
        "2.6.0",
        "Performs a bitwise operation on strings and stores the result.",
    )
    .args(&[
        one_of(
            "operation",
            &[
                token("and", "AND"),
                token("or", "OR"),
                token("xor", "XOR"),
                token("not", "NOT"),
                token("diff", "DIFF"),
                token("diff1", "DIFF1"),
                token("andor", "ANDOR"),
                token("one", "ONE"),
            ],
        ),
        key("destkey").access(KeyAccess::OVERWRITE),
        key("key").multiple().access(KeyAccess::READ),
    ])
    .complexity("O(N)")
    .flags(Flags::DENYOOM)
    .growth(MemoryGrowth::CopiesSource),
    run: Run::Write(bitop),
};

const NOT_NEEDS_ONE_SOURCE: CommandError =
    CommandError::fixed("ERR BITOP NOT must be called with a single source key.");

fn bitop(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let operation = parse_operation(&args)?;
    let sources = (3..args.len())
        .map(|index| Ok(cx.string(&cx.key(&args, index))?.unwrap_or(StringRef::Bytes(b""))))
        .collect::<Result<Vec<_>>>()?;
    let len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    // The result is built in a temporary buffer, which must fit in the memory budget.
    cx.check_transient(core::iter::once(len))?;
    let mut combination = BitopAccumulator::new(operation, len);
    sources.iter().for_each(|source| source.with_bytes(|bytes| combination.add(bytes)));
    let result = sources[0].with_bytes(|first| combination.finish(first));

    cx.charge(len)?;
    let destination = cx.key(&args, 2);
    if len > 0 {
        cx.put(&destination, Value::String(StringValue::Bytes(result)), Expiry::Clear);
        // The length is already right. This call gives the result the encoding of a string modified
        // in place.
        cx.grow_string(&destination, len)?;
        cx.record_change(&destination, EventClass::String, "set");
    } else if cx.remove(&destination) {
        cx.record_change(&destination, EventClass::Generic, "del");
    }
    reply.count(len);
    Ok(())
}

fn parse_operation(args: &Args<'_>) -> Result<Operation> {
    let operation = match args.get(1) {
        arg if options::is(arg, "and") => Operation::And,
        arg if options::is(arg, "or") => Operation::Or,
        arg if options::is(arg, "xor") => Operation::Xor,
        arg if options::is(arg, "not") => Operation::Not,
        arg if options::is(arg, "diff") => Operation::Diff,
        arg if options::is(arg, "diff1") => Operation::Diff1,
        arg if options::is(arg, "andor") => Operation::AndOr,
        arg if options::is(arg, "one") => Operation::One,
        _ => return Err(SYNTAX),
    };
    let source_count = args.len() - 3;
    if operation == Operation::Not && source_count != 1 {
        return Err(NOT_NEEDS_ONE_SOURCE);
    }
    if source_count == 1 {
        return match operation {
            Operation::Diff => Err(DIFF_NEEDS_TWO_SOURCES),
            Operation::Diff1 => Err(DIFF1_NEEDS_TWO_SOURCES),
            Operation::AndOr => Err(ANDOR_NEEDS_TWO_SOURCES),
            _ => Ok(operation),
        };
    }
    Ok(operation)
}

const DIFF_NEEDS_TWO_SOURCES: CommandError =
    CommandError::fixed("ERR BITOP DIFF must be called with at least two source keys.");
const DIFF1_NEEDS_TWO_SOURCES: CommandError =
    CommandError::fixed("ERR BITOP DIFF1 must be called with at least two source keys.");
const ANDOR_NEEDS_TWO_SOURCES: CommandError =
    CommandError::fixed("ERR BITOP ANDOR must be called with at least two source keys.");
