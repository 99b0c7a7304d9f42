//! Zipmaps, in which Redis kept short hashes before 2.6.
//!
//! ```text
//! fields u8, 254 or more if unknown │ field │ value │ … │ 0xFF
//!
//! field   length u8 │ 0xFE u32, bytes
//! value   the same, with a byte after the length that counts the padding after the value
//! ```
//!
//! Source: <https://github.com/redis/redis/blob/2.6/src/zipmap.c>.

use super::RdbError;
use super::input::Input;
use crate::types::Element;

const BAD: RdbError = RdbError::Corrupt("zipmap");
const LONG: u8 = 0xfe;
const END: u8 = 0xff;

/// Reads the fields and values of a zipmap.
pub(super) struct Pairs<'a> {
    input: Input<'a>,
    /// How many fields are still to come, if that is known.
    left: Option<usize>,
}

impl<'a> Pairs<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, RdbError> {
        let mut input = Input::new(bytes);
        let count = input.byte().map_err(|_| BAD)?;
        Ok(Pairs { input, left: (count < LONG).then_some(count.into()) })
    }

    /// How many fields there are, if that is known.
    pub(super) fn len(&self) -> Option<usize> {
        self.left
    }

    fn read(&mut self) -> Result<Option<[Element<'a>; 2]>, RdbError> {
        let head = self.input.byte()?;
        if head == END {
            let whole = self.input.is_empty() && self.left.unwrap_or(0) == 0;
            return if whole { Ok(None) } else { Err(BAD) };
        }
        if self.left == Some(0) {
            return Err(BAD);
        }
        self.left = self.left.map(|left| left - 1);
        let len = self.length(head)?;
        let field = self.input.take(len)?;
        let head = self.input.byte()?;
        let len = self.length(head)?;
        let unused = self.input.byte()?;
        let value = self.input.take(len)?;
        self.input.take(unused.into())?;
        Ok(Some([Element::of(field), Element::of(value)]))
    }

    fn length(&mut self, head: u8) -> Result<usize, RdbError> {
        match head {
            END => Err(BAD),
            LONG => Ok(u32::from_le_bytes(self.input.array()?) as usize),
            len => Ok(len.into()),
        }
    }
}

impl<'a> Iterator for Pairs<'a> {
    type Item = Result<[Element<'a>; 2], RdbError>;

    fn next(&mut self) -> Option<Self::Item> {
        // The enclosing string is complete, so truncation here means corruption.
        self.read().map_err(|_| BAD).transpose()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn decodes_pairs_and_skips_padding() {
        let good = b"\x02\x03foo\x03\x02barxx\xfe\x02\0\0\0hi\x02\x0012\xff";
        let read = |bytes: &'static [u8]| Pairs::new(bytes)?.collect::<Result<Vec<_>, _>>();
        let bytes = Element::Bytes;
        let expected =
            [[bytes(b"foo"), bytes(b"bar")], [bytes(b"hi"), Element::Integer(12)]].to_vec();
        assert_eq!(read(good), Ok(expected));
        for len in 0..good.len() {
            assert_eq!(read(&good[..len]), Err(BAD), "cut at {len}");
        }
        assert_eq!(read(b"\x01\xff"), Err(BAD));
        assert_eq!(read(b"\x00\x01a\x01\x00b\xff"), Err(BAD));
        assert_eq!(read(b"\x00\xff\x00"), Err(BAD));
        assert_eq!(read(b"\xfe\x01a\x01\x00b\xff"), Ok([[bytes(b"a"), bytes(b"b")]].to_vec()));
    }
}
