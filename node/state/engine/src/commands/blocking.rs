//! Timeout parsing shared by blocking commands.
//!
//! The engine never blocks. A command that has no data to return calls
//! [`WriteCx::mark_would_block`](crate::WriteCx::mark_would_block) and replies as it would inside a
//! transaction. The gateway decides whether to block the client.

use crate::command::Args;
use crate::command::options;
use crate::command::spec::{ArgKind, Flags, Group, Spec};
use crate::error::{Result, TIMEOUT_NEGATIVE, TIMEOUT_NOT_FLOAT, TIMEOUT_OUT_OF_RANGE};

/// Exclusive upper bound of a timeout, in milliseconds.
const TIMEOUT_MS_MAX: f64 = i64::MAX as f64;

/// Parses a timeout in fractional seconds that starts at `now_ms`. Returns milliseconds, rounded
/// up, or `None` for zero, which means no timeout.
///
/// # Errors
/// Fails if the timeout is not a number, is negative, or ends after `i64::MAX` milliseconds.
pub fn parse_timeout(arg: &[u8], now_ms: u64) -> Result<Option<u64>> {
    let seconds = options::double(arg).map_err(|_| TIMEOUT_NOT_FLOAT)?;
    let millis = libm::ceil(seconds * 1000.0);
    if millis >= TIMEOUT_MS_MAX {
        return Err(TIMEOUT_OUT_OF_RANGE);
    }
    if millis < 0.0 {
        return Err(TIMEOUT_NEGATIVE);
    }
    let millis = millis as u64;
    if millis > i64::MAX as u64 - now_ms.min(i64::MAX as u64) {
        return Err(TIMEOUT_OUT_OF_RANGE);
    }
    Ok((millis > 0).then_some(millis))
}

/// Returns the index of the timeout argument: the last argument if it follows a variable number of
/// keys, otherwise its position in the command's spec.
pub fn timeout_index(spec: &Spec, args: &Args<'_>) -> usize {
    let position = spec.args.iter().position(|arg| arg.kind == ArgKind::Double).unwrap_or(0);
    let has_fixed_position = spec.args[..position].iter().all(|arg| !arg.multiple);
    if has_fixed_position { position + 1 } else { args.len() - 1 }
}

/// Whether a blocking pop or move has a timeout that is invalid, or could be out of range at some time.
pub fn has_invalid_timeout(spec: &Spec, args: &Args<'_>) -> bool {
    let parse = || parse_timeout(args.get(timeout_index(spec, args)), 1 << 62);
    spec.flags.has(Flags::BLOCKING) && spec.group != Group::Stream && parse().is_err()
}

/// Returns how many elements a key needs before a blocked request can be served: 1, unless
/// `EXACTLY count` follows the timeout.
pub fn min_elements(spec: &Spec, args: &Args<'_>) -> usize {
    let option_index = timeout_index(spec, args) + 1;
    // A timeout in first position is followed by keys, not options.
    let is_exact = option_index > 2 && args.is_keyword(option_index, "exactly");
    let count =
        args.try_get(option_index + 1).filter(|_| is_exact).and_then(quoris_resp::parse_i64);
    count.and_then(|count| usize::try_from(count).ok()).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timeouts_like_redis() {
        let table: [(&[u8], _); 12] = [
            (b"0", Ok(None)),
            (b"0.0", Ok(None)),
            (b"1", Ok(Some(1000))),
            (b"0.001", Ok(Some(1))),
            (b"0.0001", Ok(Some(1))),
            (b"2.5", Ok(Some(2500))),
            (b"-1", Err(TIMEOUT_NEGATIVE)),
            (b"-0.001", Err(TIMEOUT_NEGATIVE)),
            (b"x", Err(TIMEOUT_NOT_FLOAT)),
            (b"nan", Err(TIMEOUT_NOT_FLOAT)),
            (b"inf", Err(TIMEOUT_OUT_OF_RANGE)),
            (b"9223372036854775", Err(TIMEOUT_OUT_OF_RANGE)),
        ];
        for (arg, expected) in table {
            let text = core::str::from_utf8(arg).unwrap_or_default();
            assert_eq!(parse_timeout(arg, 1_700_000_000_000), expected, "{text}");
        }
    }
}
