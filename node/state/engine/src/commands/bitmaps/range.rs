//! Byte and bit ranges for `BITCOUNT` and `BITPOS`.

use core::ops::Range;

use crate::command::options::Keyword;
use crate::error::{Result, SYNTAX};

/// The unit of a range's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Byte,
    Bit,
}

impl Unit {
    /// Parses `BYTE` or `BIT`. The default is `BYTE`.
    ///
    /// # Errors
    /// `ERR syntax error`.
    pub fn parse(text: Option<&[u8]>) -> Result<Self> {
        match text.map(Keyword::new).as_deref() {
            None | Some(b"byte") => Ok(Unit::Byte),
            Some(b"bit") => Ok(Unit::Bit),
            Some(_) => Err(SYNTAX),
        }
    }
}

/// Converts the inclusive range `start..=end` to bit offsets in a string of `len` bytes. Negative
/// bounds count from the end.
pub(super) fn to_bit_range(start: i64, end: i64, unit: Unit, len: usize) -> Range<u64> {
    let bits_per_unit = if unit == Unit::Bit { 1 } else { 8 };
    let unit_count = (len as u64 * 8 / bits_per_unit) as i64;
    let from_start = |index: i64| if index < 0 { (unit_count + index).max(0) } else { index };
    let (start, end) = (from_start(start), from_start(end).min(unit_count - 1));
    if start > end { 0..0 } else { start as u64 * bits_per_unit..(end as u64 + 1) * bits_per_unit }
}
