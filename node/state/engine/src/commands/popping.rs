//! Shared code for the pop commands of lists and sorted sets.

use core::ops::Range;

use quoris_resp::Writer;

use super::blocking;
use crate::command::Args;
use crate::command::context::WriteCx;
use crate::command::options;
use crate::command::spec::{AcrossShards, Inspection};
use crate::error::{CommandError, MUST_BE_POSITIVE, Result, SYNTAX};
use crate::keyspace::{Collection, Key};

const INVALID_NUMKEYS: CommandError = CommandError::fixed("ERR numkeys should be greater than 0");
const INVALID_COUNT: CommandError = CommandError::fixed("ERR count should be greater than 0");

/// Parses the optional count of `LPOP key [count]`.
///
/// # Errors
/// Fails if the count is not a non-negative integer.
pub fn parse_count(args: &Args<'_>) -> Result<Option<usize>> {
    args.try_get(2).map(|text| options::bounded(text, 0.., MUST_BE_POSITIVE)).transpose()
}

/// How `LMPOP` and its variants run across shards. Their arguments must be valid, because no shard
/// runs a pop that finds nothing.
pub const MULTI_POP: AcrossShards = AcrossShards::Inspect(Inspection::Pop { has_count: true });

/// The parsed arguments of `LMPOP`, `ZMPOP` and their blocking variants.
pub struct MultiPopArgs<End> {
    /// Argument indexes of the keys.
    pub keys: Range<usize>,
    /// The end to pop from.
    pub end: End,
    /// Maximum number of elements to pop.
    pub count: usize,
}

impl<End> MultiPopArgs<End> {
    /// Parses `numkeys key [key …] end [COUNT count]`, starting at `numkeys_index`.
    ///
    /// # Errors
    /// Returns Redis's error for invalid arguments, or the error of `parse_end`.
    pub fn parse(
        args: &Args<'_>,
        numkeys_index: usize,
        parse_end: impl FnOnce(&[u8]) -> Result<End>,
    ) -> Result<MultiPopArgs<End>> {
        let mut parser = args.options(numkeys_index);
        let key_count = options::bounded(parser.value()?, 1.., INVALID_NUMKEYS)?;
        let keys = parser.values(key_count)?;
        let end = parse_end(parser.value()?)?;
        let mut count = 1;
        if parser.accept("count") {
            count = options::bounded(parser.value()?, 1.., INVALID_COUNT)?;
        }
        if parser.has_more() { Err(SYNTAX) } else { Ok(MultiPopArgs { keys, end, count }) }
    }
}

/// Implements `BLPOP key [key …] timeout` and similar commands by trying `pop` on each key in turn.
/// `pop` writes the reply and returns `true` if it popped an element.
///
/// # Errors
/// Fails if the timeout is invalid or `pop` fails.
pub fn pop_first_or_block<T: Collection>(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    reply: &mut Writer<'_>,
    mut pop: impl FnMut(&mut WriteCx<'_>, &Key<'_>, &mut Writer<'_>) -> Result<bool>,
) -> Result {
    let last = args.len() - 1;
    pop_or_block::<T>(cx, args, (last, 1..last), |cx| {
        for index in 1..last {
            if pop(cx, &cx.key(args, index), reply)? {
                return Ok(true);
            }
        }
        reply.null_array();
        Ok(false)
    })
}

/// Runs `pop`, which returns whether it popped an element, and marks the command as one that would
/// block if none of `keys` holds a `T`. A key of another type thus fails a blocked client only once
/// another key could serve it, as in Redis.
///
/// # Errors
/// Fails if the argument at `timeout_index` is invalid or `pop` fails.
pub fn pop_or_block<T: Collection>(
    cx: &mut WriteCx<'_>,
    args: &Args<'_>,
    (timeout_index, mut keys): (usize, Range<usize>),
    pop: impl FnOnce(&mut WriteCx<'_>) -> Result<bool>,
) -> Result {
    blocking::parse_timeout(args.get(timeout_index), cx.now_ms())?;
    let popped = pop(cx);
    let is_ready = match popped {
        Ok(has_popped) => has_popped,
        Err(_) => keys.any(|index| matches!(cx.get::<T>(&cx.key(args, index)), Ok(Some(_)))),
    };
    if !is_ready {
        cx.mark_would_block();
    }
    popped.map(drop)
}
