//! Argument parsing shared by `XREAD` and `XREADGROUP`.

use core::ops::Range;

use quoris_resp::Writer;
use quoris_resp::encoded::{body, is_null};

use super::parse_entry_id;
use crate::command::Args;
use crate::command::options;
use crate::error::{CommandError, Result, SYNTAX, TIMEOUT_NEGATIVE, TIMEOUT_NOT_INTEGER};

const GROUP_NOT_ALLOWED: CommandError = CommandError::fixed(
    "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
);
const NOACK_NOT_ALLOWED: CommandError = CommandError::fixed(
    "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
);
const CLAIM_NOT_ALLOWED: CommandError = CommandError::fixed(
    "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
);
const IDLE_NOT_INTEGER: CommandError =
    CommandError::fixed("ERR min-idle-time is not an integer or out of range");
const IDLE_NEGATIVE: CommandError =
    CommandError::fixed("ERR min-idle-time must be a positive integer");
const NO_GROUP: CommandError = CommandError::fixed("ERR Missing GROUP option for XREADGROUP");
const UNBALANCED: CommandError = CommandError::fixed(
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must \
     be specified.",
);
const UNBALANCED_GROUP: CommandError = CommandError::fixed(
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be \
     specified.",
);

/// Distinguishes `XREAD` from `XREADGROUP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    Plain,
    Group,
}

/// The parsed arguments.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadArgs<'a> {
    /// Maximum number of entries per stream.
    pub count: usize,
    /// The `BLOCK` timeout in milliseconds. Zero means no timeout.
    pub block_ms: Option<u64>,
    /// The group and consumer names.
    pub group: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`.
    pub no_ack: bool,
    /// `CLAIM`: minimum idle time in milliseconds of the pending entries to claim.
    pub claim_idle_ms: Option<i64>,
    /// Argument index of the first key.
    first_key: usize,
    stream_count: usize,
}

impl<'a> ReadArgs<'a> {
    /// Parses the request.
    ///
    /// # Errors
    /// Returns Redis's error for an invalid or missing option.
    pub(crate) fn parse(args: &Args<'a>, kind: ReadKind) -> Result<ReadArgs<'a>> {
        let mut request = ReadArgs { count: usize::MAX, ..ReadArgs::default() };
        let is_plain = kind == ReadKind::Plain;
        let mut parser = args.options(1);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"block" => {
                    let block_ms: i64 = options::bounded(parser.value()?, .., TIMEOUT_NOT_INTEGER)?;
                    request.block_ms = Some(block_ms.try_into().map_err(|_| TIMEOUT_NEGATIVE)?);
                }
                b"count" => {
                    // Zero or a negative count means no limit.
                    let count = parser.integer()?;
                    request.count = if count > 0 { count as usize } else { usize::MAX };
                }
                b"group" if is_plain && parser.remaining() >= 2 => return Err(GROUP_NOT_ALLOWED),
                b"claim" if is_plain && parser.has_more() => return Err(CLAIM_NOT_ALLOWED),
                b"noack" if is_plain => return Err(NOACK_NOT_ALLOWED),
                b"group" => request.group = Some((parser.value()?, parser.value()?)),
                b"claim" => {
                    let idle_ms = options::bounded(parser.value()?, .., IDLE_NOT_INTEGER)?;
                    request.claim_idle_ms =
                        Some((idle_ms >= 0).then_some(idle_ms).ok_or(IDLE_NEGATIVE)?);
                }
                b"noack" => request.no_ack = true,
                b"streams" if parser.has_more() => {
                    if !parser.remaining().is_multiple_of(2) {
                        return Err(if is_plain { UNBALANCED } else { UNBALANCED_GROUP });
                    }
                    request.first_key = parser.position();
                    request.stream_count = parser.remaining() / 2;
                    return (is_plain || request.group.is_some())
                        .then_some(request)
                        .ok_or(NO_GROUP);
                }
                _ => break,
            }
        }
        Err(SYNTAX)
    }

    /// Returns the argument indexes of the keys.
    pub fn keys(&self) -> Range<usize> {
        self.first_key..self.first_key + self.stream_count
    }

    /// Returns the argument index of the ID that belongs to the key at `key_index`.
    pub fn id_index(&self, key_index: usize) -> usize {
        key_index + self.stream_count
    }
}

/// Returns `None` unless it is a well-formed `XREAD` or `XREADGROUP`.
pub fn parse_stream_read<'a>(args: &Args<'a>) -> Option<ReadArgs<'a>> {
    let kind = match &*args.keyword(0) {
        b"xread" => ReadKind::Plain,
        b"xreadgroup" => ReadKind::Group,
        _ => return None,
    };
    ReadArgs::parse(args, kind).ok()
}

/// Whether `XREADGROUP` accepts an ID.
pub fn is_group_position(id: &[u8]) -> bool {
    id == b">" || parse_entry_id(id).is_some()
}

/// Writes the reply to a read of several streams from the encoded replies for each.
pub fn merge_stream_replies(replies: &[impl AsRef<[u8]>], out: &mut Writer<'_>) {
    match replies.iter().filter(|it| !is_null(it.as_ref())).count() {
        0 => out.null_array(),
        count if out.is_resp3() => out.map(count),
        count => out.array(count),
    }
    replies.iter().for_each(|reply| out.raw(body(reply.as_ref())));
}
