//! Zipmaps, in which Redis kept short hashes before 2.6.
//!
//! ```text
//! zipmap   pair count (u8; 254 or more if unknown) │ pair … │ 0xFF
//! pair     field length │ field │ value length │ padding length (u8) │ value │ padding
//! length   u8 below 254, or 0xFE and a little-endian u32
//! ```
//!
//! Source: <https://github.com/redis/redis/blob/2.6/src/zipmap.c>.

use super::RdbError;
use super::input::Input;
use crate::types::Element;

const CORRUPT: RdbError = RdbError::Corrupt("zipmap");
const LONG_LENGTH: u8 = 0xfe;
const END: u8 = 0xff;

/// Reads the fields and values of a zipmap.
pub(super) struct Pairs<'a> {
    input: Input<'a>,
    /// How many fields are still to come, if that is known.
    remaining: Option<usize>,
}

impl<'a> Pairs<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, RdbError> {
        let mut input = Input::new(bytes);
        let count = input.byte().map_err(|_| CORRUPT)?;
        Ok(Pairs { input, remaining: (count < LONG_LENGTH).then_some(count.into()) })
    }

    /// How many fields there are, if that is known.
    pub(super) fn len(&self) -> Option<usize> {
        self.remaining
    }

    fn read(&mut self) -> Result<Option<[Element<'a>; 2]>, RdbError> {
        let first_byte = self.input.byte()?;
        if first_byte == END {
            let is_complete = self.input.is_empty() && self.remaining.unwrap_or(0) == 0;
            return if is_complete { Ok(None) } else { Err(CORRUPT) };
        }
        if self.remaining == Some(0) {
            return Err(CORRUPT);
        }
        self.remaining = self.remaining.map(|remaining| remaining - 1);
        let len = self.length(first_byte)?;
        let field = self.input.take(len)?;
        let first_byte = self.input.byte()?;
        let len = self.length(first_byte)?;
        let padding = self.input.byte()?;
        let value = self.input.take(len)?;
        self.input.take(padding.into())?;
        Ok(Some([Element::from_bytes(field), Element::from_bytes(value)]))
    }

    fn length(&mut self, first_byte: u8) -> Result<usize, RdbError> {
        match first_byte {
            END => Err(CORRUPT),
            LONG_LENGTH => Ok(u32::from_le_bytes(self.input.array()?) as usize),
            len => Ok(len.into()),
        }
    }
}

impl<'a> Iterator for Pairs<'a> {
    type Item = Result<[Element<'a>; 2], RdbError>;

    fn next(&mut self) -> Option<Self::Item> {
        // The enclosing string is complete, so truncation here means corruption.
        self.read().map_err(|_| CORRUPT).transpose()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn decodes_pairs_and_skips_padding() {
        let sample = b"\x02\x03foo\x03\x02barxx\xfe\x02\0\0\0hi\x02\x0012\xff";
        let read = |bytes: &'static [u8]| Pairs::new(bytes)?.collect::<Result<Vec<_>, _>>();
        let bytes = Element::Bytes;
        let expected =
            [[bytes(b"foo"), bytes(b"bar")], [bytes(b"hi"), Element::Integer(12)]].to_vec();
        assert_eq!(read(sample), Ok(expected));
        for len in 0..sample.len() {
            assert_eq!(read(&sample[..len]), Err(CORRUPT), "cut at {len}");
        }
        assert_eq!(read(b"\x01\xff"), Err(CORRUPT));
        assert_eq!(read(b"\x00\x01a\x01\x00b\xff"), Err(CORRUPT));
        assert_eq!(read(b"\x00\xff\x00"), Err(CORRUPT));
        assert_eq!(read(b"\xfe\x01a\x01\x00b\xff"), Ok([[bytes(b"a"), bytes(b"b")]].to_vec()));
    }
}
