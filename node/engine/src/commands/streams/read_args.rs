//! Argument parsing shared by `XREAD` and `XREADGROUP`.

use core::ops::Range;

use crate::command::Args;
use crate::commands::options;
use crate::error::{CommandError, Result, SYNTAX};

const TIMEOUT_NOT_INTEGER: CommandError =
    CommandError::fixed("ERR timeout is not an integer or out of range");
const TIMEOUT_NEGATIVE: CommandError = CommandError::fixed("ERR timeout is negative");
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
pub(super) enum ReadKind {
    Plain,
    Group,
}

/// The parsed arguments.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadArgs<'a> {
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
    pub fn parse(args: &Args<'a>, kind: ReadKind) -> Result<ReadArgs<'a>> {
        let mut parsed = ReadArgs {
            count: usize::MAX,
            block_ms: None,
            group: None,
            no_ack: false,
            claim_idle_ms: None,
            first_key: 0,
            stream_count: 0,
        };
        let mut index = 1;
        while index < args.len() && parsed.stream_count == 0 {
            index += parsed.parse_option(args, index, kind)?;
        }
        if parsed.stream_count == 0 {
            return Err(SYNTAX);
        }
        if kind == ReadKind::Group && parsed.group.is_none() {
            return Err(NO_GROUP);
        }
        Ok(parsed)
    }

    /// Parses the option at `index` and returns how many arguments it consumed.
    fn parse_option(&mut self, args: &Args<'a>, index: usize, kind: ReadKind) -> Result<usize> {
        let (arg, remaining) = (args.get(index), args.len() - index - 1);
        if remaining > 0 && options::is(arg, "block") {
            self.block_ms = Some(parse_timeout(args.get(index + 1))?);
            return Ok(2);
        }
        if remaining > 0 && options::is(arg, "count") {
            // Zero or a negative count means no limit.
            let count = options::integer(args.get(index + 1))?;
            self.count = usize::try_from(count).ok().filter(|&n| n > 0).unwrap_or(usize::MAX);
            return Ok(2);
        }
        if remaining > 0 && options::is(arg, "streams") {
            if !remaining.is_multiple_of(2) {
                return Err(if kind == ReadKind::Group { UNBALANCED_GROUP } else { UNBALANCED });
            }
            (self.first_key, self.stream_count) = (index + 1, remaining / 2);
            return Ok(1 + remaining);
        }
        if remaining > 1 && options::is(arg, "group") {
            if kind == ReadKind::Plain {
                return Err(GROUP_NOT_ALLOWED);
            }
            self.group = Some((args.get(index + 1), args.get(index + 2)));
            return Ok(3);
        }
        if remaining > 0 && options::is(arg, "claim") {
            if kind == ReadKind::Plain {
                return Err(CLAIM_NOT_ALLOWED);
            }
            let idle_ms = options::integer_or_error(args.get(index + 1), IDLE_NOT_INTEGER)?;
            self.claim_idle_ms = Some(Some(idle_ms).filter(|ms| *ms >= 0).ok_or(IDLE_NEGATIVE)?);
            return Ok(2);
        }
        if options::is(arg, "noack") {
            if kind == ReadKind::Plain {
                return Err(NOACK_NOT_ALLOWED);
            }
            self.no_ack = true;
            return Ok(1);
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

fn parse_timeout(text: &[u8]) -> Result<u64> {
    u64::try_from(options::integer_or_error(text, TIMEOUT_NOT_INTEGER)?)
        .map_err(|_| TIMEOUT_NEGATIVE)
}
