//! Parsers for numeric arguments and options, with Redis's error replies.

use crate::command::Args;
use crate::error::{
    CommandError, INVALID_CURSOR, NOT_FLOAT, NOT_INT32, NOT_INTEGER, OUT_OF_RANGE, Result, SYNTAX,
};
use quoris_resp::glob::{self, Case};

/// Parses a 64-bit integer.
///
/// # Errors
/// `ERR value is not an integer or out of range`.
pub fn integer(text: &[u8]) -> Result<i64> {
    quoris_resp::parse_i64(text).ok_or(NOT_INTEGER)
}

/// Parses a 64-bit integer.
///
/// # Errors
/// Returns `error` if the text is not an integer.
pub fn integer_or_error(text: &[u8], error: CommandError) -> Result<i64> {
    quoris_resp::parse_i64(text).ok_or(error)
}

/// Parses a 32-bit integer, such as a database number.
///
/// # Errors
/// Fails if the text is not an integer or is out of range.
pub fn int32(text: &[u8]) -> Result<i32> {
    i32::try_from(integer(text)?).map_err(|_| NOT_INT32)
}

/// Parses a double. Accepts infinities, but rejects NaN and values that overflow or underflow.
///
/// # Errors
/// `ERR value is not a valid float`.
pub fn double(text: &[u8]) -> Result<f64> {
    let value = parse_double(text).ok_or(NOT_FLOAT)?;
    let mantissa = text.split(|byte| matches!(byte, b'e' | b'E')).next().unwrap_or_default();
    let is_out_of_range = if value == 0.0 {
        mantissa.iter().any(|byte| matches!(byte, b'1'..=b'9'))
    } else {
        value.is_infinite() && text.iter().any(u8::is_ascii_digit)
    };
    if is_out_of_range { Err(NOT_FLOAT) } else { Ok(value) }
}

/// Parses a range bound as leniently as Redis does with `strtod`: an empty string is 0, leading
/// whitespace is skipped, and overflow yields infinity.
pub fn range_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse_double(text.trim_ascii_start()) }
}

fn parse_double(text: &[u8]) -> Option<f64> {
    let value: f64 = core::str::from_utf8(text).ok()?.parse().ok()?;
    Some(value).filter(|value| !value.is_nan())
}

/// Returns whether an argument equals `option`, ignoring case.
pub fn is(text: &[u8], option: &str) -> bool {
    text.eq_ignore_ascii_case(option.as_bytes())
}

/// Parses a scan cursor, an unsigned 64-bit integer. Like Redis, falls back to the rules of
/// `strtoull` for non-canonical text: leading whitespace is skipped and negative values wrap
/// around.
///
/// # Errors
/// `ERR invalid cursor`.
pub fn cursor(text: &[u8]) -> Result<u64> {
    if let Some(number) = quoris_resp::parse_i64(text) {
        return u64::try_from(number).map_err(|_| INVALID_CURSOR);
    }
    let text = text.trim_ascii_start();
    let (is_negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    let parsed = core::str::from_utf8(digits).ok().and_then(|text| text.parse::<u64>().ok());
    let number = parsed.filter(|_| digits[0].is_ascii_digit()).ok_or(INVALID_CURSOR)?;
    Ok(if is_negative { number.wrapping_neg() } else { number })
}

/// Parses an integer that can be negated, which excludes `i64::MIN`.
///
/// # Errors
/// Fails if the text is not an integer or is out of range.
pub fn negatable_integer(text: &[u8]) -> Result<i64> {
    const NOT_NEGATABLE: CommandError = CommandError::fixed(
        "ERR value is out of range, value must between -9223372036854775807 and \
         9223372036854775807",
    );
    match integer(text)? {
        i64::MIN => Err(NOT_NEGATABLE),
        count => Ok(count),
    }
}

/// Converts a negative count to the number of samples to return, with repetition.
///
/// Counts above [`SAMPLES_MAX`] are rejected to bound memory use.
///
/// # Errors
/// `ERR value is out of range`.
pub fn sample_count(negative_count: i64) -> Result<usize> {
    let count = negative_count.unsigned_abs();
    if count > SAMPLES_MAX { Err(OUT_OF_RANGE) } else { Ok(count as usize) }
}

/// Maximum number of samples that one command returns.
pub const SAMPLES_MAX: u64 = 1 << 24;

/// The options common to all collection scans.
#[derive(Clone, Copy, Debug)]
pub struct ScanOptions<'a> {
    /// The `MATCH` pattern, or `None` if it is absent or `*`.
    pub pattern: Option<&'a [u8]>,
    /// `COUNT`: the approximate number of elements per call. At least 1.
    pub count: usize,
}

impl<'a> ScanOptions<'a> {
    /// Parses `[MATCH pattern] [COUNT count]` from `index` to the last argument.
    ///
    /// # Errors
    /// Returns a syntax error, or an integer error for an invalid count.
    pub fn parse(args: &Args<'a>, index: usize) -> Result<ScanOptions<'a>> {
        ScanOptions::parse_with_flags(args, index, |_| false)
    }

    /// Like [`Self::parse`], but also accepts the valueless flags that `is_flag` recognizes.
    ///
    /// # Errors
    /// Returns a syntax error, or an integer error for an invalid count.
    pub fn parse_with_flags(
        args: &Args<'a>,
        index: usize,
        mut is_flag: impl FnMut(&[u8]) -> bool,
    ) -> Result<ScanOptions<'a>> {
        let mut scan = ScanOptions { pattern: None, count: 10 };
        let mut index = index;
        while let Some(arg) = args.try_get(index) {
            if is_flag(arg) {
                index += 1;
                continue;
            }
            if is(arg, "novalues") {
                return Err(CommandError::fixed("ERR NOVALUES option can only be used in HSCAN"));
            }
            let value = args.try_get(index + 1).ok_or(SYNTAX)?;
            if is(arg, "count") {
                scan.count =
                    usize::try_from(integer(value)?).ok().filter(|n| *n > 0).ok_or(SYNTAX)?;
            } else if is(arg, "match") {
                scan.pattern = Some(value).filter(|pattern| *pattern != b"*");
            } else {
                return Err(SYNTAX);
            }
            index += 2;
        }
        Ok(scan)
    }

    /// Returns whether an element matches the pattern.
    pub fn matches(&self, text: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, text, Case::Sensitive))
    }
}
