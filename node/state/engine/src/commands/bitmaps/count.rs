//! `BITCOUNT` and `BITPOS`.

use quoris_resp::Writer;

use super::bitwise;
use super::range::{self, Unit};
use crate::command::context::ReadCx;
use crate::command::options;
use crate::command::spec::{Arg, Group, Spec, block, integer, key, one_of, token};
use crate::command::{Args, Command, Run};
use crate::error::{CommandError, Result, SYNTAX};
use crate::keyspace::StringRef;

pub(super) const COMMANDS: &[Command] = &[BITCOUNT, BITPOS];

const UNIT: Arg = one_of("unit", &[token("byte", "BYTE"), token("bit", "BIT")]).optional();
const END: Arg = block("end-unit-block", &[integer("end"), UNIT]).optional();
const RANGE: Arg = block("range", &[integer("start"), END]).optional();

/// `BITCOUNT key [start [end [BYTE | BIT]]]`
///
/// As in Valkey 8.1, `end` is optional.
const BITCOUNT: Command = Command {
    spec: Spec::new("bitcount", Group::Bitmap, "2.6.0", "Counts the set bits of a string.")
        .args(&[key("key"), RANGE])
        .redis_difference("`end` is optional, as in Valkey 8.1.")
        .complexity("O(N)"),
    run: Run::Read(bitcount),
};

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
const BITPOS: Command = Command {
    spec: Spec::new(
        "bitpos",
        Group::Bitmap,
        "2.8.7",
        "Returns the position of the first set or clear bit in a string.",
    )
    .args(&[key("key"), integer("bit"), RANGE])
    .complexity("O(N)"),
    run: Run::Read(bitpos),
};

const INVALID_BIT: CommandError = CommandError::fixed("ERR The bit argument must be 1 or 0.");

fn bitcount(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if args.len() > 5 {
        return Err(SYNTAX);
    }
    let start = args.try_get(2).map_or(Ok(0), options::integer)?;
    let end = args.try_get(3).map_or(Ok(-1), options::integer)?;
    let unit = Unit::parse(args.try_get(4))?;
    let string = cx.string(&cx.key(&args, 1))?.unwrap_or(StringRef::Bytes(b""));
    // Negative bounds in reverse order give an empty range, even if both are clamped to the first
    // byte.
    let is_reversed = start < 0 && end < 0 && start > end;
    let count = string.with_bytes(|bytes| {
        let bits = range::to_bit_range(start, end, unit, bytes.len());
        if is_reversed { 0 } else { bitwise::count_ones_in_range(bytes, bits) }
    });
    reply.integer(count as i64);
    Ok(())
}

fn bitpos(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let bit_value = args.options(2).integer_in(0..=1, INVALID_BIT)? == 1;
    if args.len() > 6 {
        return Err(SYNTAX);
    }
    let start = args.try_get(3).map_or(Ok(0), options::integer)?;
    let unit = Unit::parse(args.try_get(5))?;
    let end = args.try_get(4).map(options::integer).transpose()?;
    let Some(string) = cx.string(&cx.key(&args, 1))? else {
        reply.integer(if bit_value { -1 } else { 0 });
        return Ok(());
    };
    let position = string.with_bytes(|bytes| {
        let bits = range::to_bit_range(start, end.unwrap_or(-1), unit, bytes.len());
        // Without an explicit end, the string counts as padded with zeros.
        let is_zero_padded = !bit_value && end.is_none() && !bits.is_empty();
        bitwise::find_bit(bytes, bits.clone(), bit_value).or(is_zero_padded.then_some(bits.end))
    });
    reply.integer(position.map_or(-1, |bit| bit as i64));
    Ok(())
}
