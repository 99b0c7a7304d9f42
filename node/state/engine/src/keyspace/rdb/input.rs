//! Decodes RDB lengths and strings.

use alloc::borrow::Cow;

use super::{RdbError, lzf};
use crate::types::Element;

/// A cursor over RDB bytes.
#[derive(Clone, Debug)]
pub(crate) struct Input<'a> {
    rest: &'a [u8],
    /// Bytes that compressed strings may still expand to.
    pub(crate) decompression_budget: usize,
    /// Bytes that one compressed string may expand to.
    pub(crate) expanded_bytes_max: usize,
}

/// How a length was written. Quoris pads a length to mark a value's encoding; see [`super`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LengthForm {
    /// The shortest form, or one that carries no marker.
    Plain,
    /// In the 32-bit form, although a shorter one would do.
    Padded32,
    /// In the 64-bit form, although a shorter one would do.
    Padded64,
}

/// A decoded RDB string.
pub(super) enum RdbString<'a> {
    Integer(i64),
    /// Its bytes, and the form of their length.
    Bytes(Cow<'a, [u8]>, LengthForm),
}

impl<'a> RdbString<'a> {
    #[inline]
    pub(super) fn element(&self) -> Element<'_> {
        match self {
            RdbString::Integer(value) => Element::Integer(*value),
            RdbString::Bytes(bytes, _) => Element::from_bytes(bytes),
        }
    }

    pub(super) fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            RdbString::Integer(value) => {
                Cow::Owned(itoa::Buffer::new().format(value).as_bytes().to_vec())
            }
            RdbString::Bytes(bytes, _) => bytes,
        }
    }

    /// How its length was written.
    pub(super) fn form(&self) -> LengthForm {
        match self {
            RdbString::Integer(_) => LengthForm::Plain,
            RdbString::Bytes(_, form) => *form,
        }
    }
}

enum Length {
    Plain(u64, LengthForm),
    Encoding(u8),
}

impl<'a> Input<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Input { rest: bytes, decompression_budget: usize::MAX, expanded_bytes_max: usize::MAX }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the bytes between this cursor and `end`, which must be over the same input.
    pub(crate) fn up_to(&self, end: &Input<'a>) -> &'a [u8] {
        &self.rest[..self.rest.len() - end.rest.len()]
    }

    /// How many bytes are left.
    pub(crate) fn len(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], RdbError> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(RdbError::Truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let (bytes, rest) = self.rest.split_first_chunk::<N>().ok_or(RdbError::Truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, RdbError> {
        self.array::<1>().map(|[byte]| byte)
    }

    #[inline]
    fn length_or_encoding(&mut self) -> Result<Length, RdbError> {
        let first = self.byte()?;
        let low = u64::from(first & 0x3f);
        Ok(match first >> 6 {
            0 => Length::Plain(low, LengthForm::Plain),
            1 => Length::Plain(low << 8 | u64::from(self.byte()?), LengthForm::Plain),
            3 => Length::Encoding(first & 0x3f),
            _ if first == 0x80 => {
                let length = u64::from(u32::from_be_bytes(self.array()?));
                let form = if length < 1 << 14 { LengthForm::Padded32 } else { LengthForm::Plain };
                Length::Plain(length, form)
            }
            _ if first == 0x81 => {
                let length = u64::from_be_bytes(self.array()?);
                let form = if length < 1 << 32 { LengthForm::Padded64 } else { LengthForm::Plain };
                Length::Plain(length, form)
            }
            _ => return Err(RdbError::Corrupt("length")),
        })
    }

    /// A length or a small number.
    #[inline]
    pub(crate) fn length(&mut self) -> Result<u64, RdbError> {
        self.length_with_form().map(|(length, _)| length)
    }

    pub(super) fn length_with_form(&mut self) -> Result<(u64, LengthForm), RdbError> {
        match self.length_or_encoding()? {
            Length::Plain(length, form) => Ok((length, form)),
            Length::Encoding(_) => Err(RdbError::Corrupt("length")),
        }
    }

    /// A number of elements, each of which takes at least a byte.
    pub(super) fn count(&mut self) -> Result<usize, RdbError> {
        self.count_with_form().map(|(count, _)| count)
    }

    /// A number of elements, each of which takes at least a byte, and how it was written.
    pub(super) fn count_with_form(&mut self) -> Result<(usize, LengthForm), RdbError> {
        let (count, form) = self.length_with_form()?;
        match usize::try_from(count) {
            Ok(count) if count <= self.rest.len() => Ok((count, form)),
            _ => Err(RdbError::Truncated),
        }
    }

    /// Bounds a declared element count for preallocation. Assumes four input bytes per element,
    /// because few distinct elements can be shorter.
    pub(super) fn capacity_hint(&self, count: usize) -> usize {
        count.min(self.rest.len() / 4)
    }

    pub(crate) fn string(&mut self) -> Result<Cow<'a, [u8]>, RdbError> {
        self.rdb_string().map(RdbString::into_bytes)
    }

    /// Skips a string without decoding it.
    pub(super) fn skip_string(&mut self) -> Result<(), RdbError> {
        let len = match self.length_or_encoding()? {
            Length::Plain(length, _) => length,
            Length::Encoding(width @ 0..=2) => 1 << width,
            Length::Encoding(3) => {
                let compressed_len = self.length()?;
                self.length()?;
                compressed_len
            }
            Length::Encoding(_) => return Err(RdbError::Corrupt("string")),
        };
        self.take(usize::try_from(len).map_err(|_| RdbError::Truncated)?).map(drop)
    }

    #[inline]
    pub(super) fn rdb_string(&mut self) -> Result<RdbString<'a>, RdbError> {
        Ok(match self.length_or_encoding()? {
            Length::Plain(length, form) => {
                let length = usize::try_from(length).map_err(|_| RdbError::Truncated)?;
                RdbString::Bytes(Cow::Borrowed(self.take(length)?), form)
            }
            Length::Encoding(0) => RdbString::Integer(i8::from_le_bytes(self.array()?).into()),
            Length::Encoding(1) => RdbString::Integer(i16::from_le_bytes(self.array()?).into()),
            Length::Encoding(2) => RdbString::Integer(i32::from_le_bytes(self.array()?).into()),
            Length::Encoding(3) => {
                RdbString::Bytes(Cow::Owned(self.read_compressed()?), LengthForm::Plain)
            }
            Length::Encoding(_) => return Err(RdbError::Corrupt("string")),
        })
    }

    fn read_compressed(&mut self) -> Result<alloc::vec::Vec<u8>, RdbError> {
        const CORRUPT: RdbError = RdbError::Corrupt("compression");
        let compressed_len = usize::try_from(self.length()?).map_err(|_| RdbError::Truncated)?;
        let expanded_len = self.length()?;
        let compressed = self.take(compressed_len)?;
        let expanded_len = usize::try_from(expanded_len).map_err(|_| CORRUPT)?;
        if expanded_len > compressed.len().saturating_mul(lzf::RATIO_MAX) {
            return Err(CORRUPT);
        }
        if expanded_len > self.expanded_bytes_max {
            return Err(RdbError::TooLarge);
        }
        self.decompression_budget =
            self.decompression_budget.checked_sub(expanded_len).ok_or(RdbError::TooLarge)?;
        lzf::decompress(compressed, expanded_len).ok_or(CORRUPT)
    }
}
