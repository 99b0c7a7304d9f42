//! The parser for command options, and for the numbers in them, with Redis's error replies.
//!
//! A handler takes keywords from an [`OptionParser`] and matches them against lowercase literals.
//! Redis reports the first error from the left, and so does such a loop. Nothing is allocated.
//!
//! ```
//! # use quoris_engine::{Args, Result, error::SYNTAX};
//! fn parse(args: &Args<'_>) -> Result<(bool, i64)> {
//!     let (mut replace, mut count) = (false, 10);
//!     let mut parser = args.options(2);
//!     while let Some(option) = parser.next_keyword() {
//!         match &*option {
//!             b"replace" => replace = true,
//!             b"count" => count = parser.integer()?,
//!             _ => return Err(SYNTAX),
//!         }
//!     }
//!     Ok((replace, count))
//! }
//! ```
//!
//! Redis usually treats an option that lacks its value as unknown. If a command has its own error
//! for unknown options, guard the arm with [`OptionParser::has_more`].

use core::ops::{Deref, Range, RangeBounds};

use quoris_types::Slot;

use crate::command::Args;
use crate::error::{
    CommandError, INVALID_CURSOR, INVALID_SLOT, NOT_FLOAT, NOT_INT32, NOT_INTEGER, Result, SYNTAX,
};

/// An argument in lowercase, truncated to 32 bytes. Every keyword is shorter than that, so a
/// truncated argument matches none.
pub struct Keyword {
    bytes: [u8; 32],
    len: usize,
}

impl Keyword {
    #[inline]
    pub fn new(text: &[u8]) -> Keyword {
        let mut bytes = [0; 32];
        bytes.iter_mut().zip(text).for_each(|(to, from)| *to = from.to_ascii_lowercase());
        Keyword { bytes, len: text.len().min(bytes.len()) }
    }
}

impl Deref for Keyword {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl<'a> Args<'a> {
    /// Returns a parser for the arguments starting at `position`.
    #[inline]
    pub fn options(&self, position: usize) -> OptionParser<'a> {
        OptionParser { args: *self, position }
    }

    /// Returns argument `index` as a keyword, which is empty if there is no such argument.
    pub fn keyword(&self, index: usize) -> Keyword {
        Keyword::new(self.try_get(index).unwrap_or_default())
    }
}

/// A cursor over the arguments of a request. A missing value is `ERR syntax error`.
pub struct OptionParser<'a> {
    args: Args<'a>,
    position: usize,
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl<'a> OptionParser<'a> {
    /// Returns the index of the next argument.
    pub fn position(&self) -> usize {
        self.position
    }

    pub fn remaining(&self) -> usize {
        self.args.from(self.position).len()
    }

    pub fn has_more(&self) -> bool {
        self.remaining() > 0
    }

    /// Returns the last consumed argument as the client spelled it, for an error reply.
    pub fn previous(&self) -> &'a [u8] {
        self.args.get(self.position - 1)
    }

    #[inline]
    pub fn next_keyword(&mut self) -> Option<Keyword> {
        self.value().ok().map(Keyword::new)
    }

    /// Consumes the next argument if it is `keyword`.
    pub fn accept(&mut self, keyword: &str) -> bool {
        let is_present = self.args.is_keyword(self.position, keyword);
        self.position += usize::from(is_present);
        is_present
    }

    /// Consumes `keyword`, which must come next.
    pub fn require(&mut self, keyword: &str) -> Result {
        if self.accept(keyword) { Ok(()) } else { Err(SYNTAX) }
    }

    /// Parses an optional `keyword` that no other argument may follow or replace.
    pub fn final_flag(mut self, keyword: &str) -> Result<bool> {
        let is_present = self.accept(keyword);
        if self.has_more() { Err(SYNTAX) } else { Ok(is_present) }
    }

    #[inline]
    pub fn value(&mut self) -> Result<&'a [u8]> {
        let Some(value) = self.args.try_get(self.position) else { return Err(SYNTAX) };
        self.position += 1;
        Ok(value)
    }

    /// Consumes `count` values and returns their indexes.
    pub fn values(&mut self, count: usize) -> Result<Range<usize>> {
        if count > self.remaining() {
            return Err(SYNTAX);
        }
        self.position += count;
        Ok(self.position - count..self.position)
    }

    /// Consumes a value and parses it with [`integer`].
    pub fn integer(&mut self) -> Result<i64> {
        integer(self.value()?)
    }

    /// Consumes a limit, where 0 means unlimited. Returns `error` if it is negative or no integer.
    pub fn limit(&mut self, error: CommandError) -> Result<usize> {
        bounded(self.value()?, 0.., error).map(|limit| if limit == 0 { usize::MAX } else { limit })
    }

    /// Consumes an [`integer`], and returns `out_of_range` unless it is in `range`.
    pub fn integer_in<T: TryFrom<i64> + PartialOrd>(
        &mut self,
        range: impl RangeBounds<T>,
        out_of_range: CommandError,
    ) -> Result<T> {
        let number = T::try_from(self.integer()?).ok();
        number.filter(|number| range.contains(number)).ok_or(out_of_range)
    }
}

/// Parses a 64-bit integer.
///
/// # Errors
/// `ERR value is not an integer or out of range`.
pub fn integer(text: &[u8]) -> Result<i64> {
    quoris_resp::parse_i64(text).ok_or(NOT_INTEGER)
}

/// Parses an integer in `range`.
///
/// # Errors
/// Returns `error` for any other text, whether or not it is an integer.
pub fn bounded<T: TryFrom<i64> + PartialOrd>(
    text: &[u8],
    range: impl RangeBounds<T>,
    error: CommandError,
) -> Result<T> {
    let number = quoris_resp::parse_i64(text).and_then(|number| T::try_from(number).ok());
    number.filter(|number| range.contains(number)).ok_or(error)
}

/// Parses a slot number.
///
/// # Errors
/// `ERR Invalid or out of range slot`.
pub fn slot(text: &[u8]) -> Result<Slot> {
    Slot::new(bounded(text, .., INVALID_SLOT)?).ok_or(INVALID_SLOT)
}

/// Validates an optional, final `ASYNC` or `SYNC` at `index`. The engine treats both the same,
/// because it does not decide which thread frees the memory.
///
/// # Errors
/// Returns `error` for any other or additional argument.
pub fn check_flush_mode(args: &Args<'_>, index: usize, error: CommandError) -> Result {
    let has_mode = matches!(&*args.keyword(index), b"async" | b"sync");
    if args.len() > index + usize::from(has_mode) { Err(error) } else { Ok(()) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_fold_only_ascii_letters() {
        assert_eq!(&*Keyword::new(b"No-Evict\r\0\xc9"), b"no-evict\r\0\xc9");
        assert_eq!(*Keyword::new(&[b'A'; 100]), [b'a'; 32]);
    }

    #[test]
    fn missing_malformed_and_out_of_range_values_have_distinct_errors() {
        let (mut spans, mut bytes) = Default::default();
        quoris_resp::split_words(b"7 x 0 256", &mut spans, &mut bytes).unwrap();
        let mut parser = Args::new(&bytes, &spans).options(0);
        assert_eq!(parser.values(usize::MAX), Err(SYNTAX));
        for expected in [Ok(7_u8), Err(NOT_INTEGER), Err(NOT_INT32), Err(NOT_INT32), Err(SYNTAX)] {
            assert_eq!(parser.integer_in(1.., NOT_INT32), expected);
        }
    }
}
