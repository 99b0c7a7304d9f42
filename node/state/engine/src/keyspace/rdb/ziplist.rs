//! Ziplists, in which Redis kept short collections before 7.0.
//!
//! Integers are little-endian unless noted. A count of 65535 means that the elements must be
//! counted.
//!
//! ```text
//! ziplist   total bytes (u32) │ offset of the last element (u32) │ element count (u16) │
//!           element … │ 0xFF
//! element   size of the previous element │ content
//!
//! size      u8, or 0xFE and a u32; 0 in the first element
//! content   00xxxxxx, 01xxxxxx xxxxxxxx or 0x80 u32           a big-endian length, then a string
//!           0xFE i8, 0xC0 i16, 0xF0 i24, 0xD0 i32, 0xE0 i64   an integer
//!           0xF1 to 0xFD                                      the integers 0 to 12
//! ```
//!
//! Source: <https://github.com/redis/redis/blob/6.2/src/ziplist.c>.

use super::input::Input;
use super::{RdbError, listpack::i24};
use crate::types::Element;

const CORRUPT: RdbError = RdbError::Corrupt("ziplist");
const HEADER_BYTES: usize = 10;
const END: u8 = 0xff;

/// Reads the elements of a ziplist, checking everything that is read.
#[derive(Clone)]
pub(super) struct Elements<'a> {
    input: Input<'a>,
    total_bytes: usize,
    /// Offset of the last element, according to the header.
    tail_offset: usize,
    /// How many elements are still to come, if that is known.
    remaining: Option<usize>,
    /// The byte offset and size of the previous element.
    previous: (usize, usize),
}

impl<'a> Elements<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, RdbError> {
        let Some((header, _)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(CORRUPT);
        };
        let [a, b, c, d, tail @ .., low, high] = *header;
        let count = u16::from_le_bytes([low, high]);
        if u32::from_le_bytes([a, b, c, d]) as usize != bytes.len() {
            return Err(CORRUPT);
        }
        let mut input = Input::new(bytes);
        input.take(HEADER_BYTES)?;
        Ok(Elements {
            input,
            total_bytes: bytes.len(),
            tail_offset: u32::from_le_bytes(tail) as usize,
            remaining: (count < u16::MAX).then_some(usize::from(count)),
            previous: (HEADER_BYTES, 0),
        })
    }

    /// How many elements there are, if that is known.
    pub(super) fn len(&self) -> Option<usize> {
        self.remaining
    }

    fn read(&mut self) -> Result<Option<Element<'a>>, RdbError> {
        let offset = self.total_bytes - self.input.len();
        let previous_size = match self.input.byte()? {
            END => {
                let is_complete = self.input.is_empty() && self.remaining.unwrap_or(0) == 0;
                return if is_complete && self.previous.0 == self.tail_offset {
                    Ok(None)
                } else {
                    Err(CORRUPT)
                };
            }
            0xfe => u32::from_le_bytes(self.input.array()?) as usize,
            size => size.into(),
        };
        if previous_size != self.previous.1 || self.remaining == Some(0) {
            return Err(CORRUPT);
        }
        let element = read_element(&mut self.input)?;
        self.previous = (offset, self.total_bytes - self.input.len() - offset);
        self.remaining = self.remaining.map(|remaining| remaining - 1);
        Ok(Some(element))
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Result<Element<'a>, RdbError>;

    fn next(&mut self) -> Option<Self::Item> {
        // The enclosing string is complete, so truncation here means corruption.
        self.read().map_err(|_| CORRUPT).transpose()
    }
}

fn read_element<'a>(input: &mut Input<'a>) -> Result<Element<'a>, RdbError> {
    let tag = input.byte()?;
    let low = usize::from(tag & 0x3f);
    Ok(match tag {
        0..0x40 => Element::from_bytes(input.take(low)?),
        0x40..0x80 => {
            let len = low << 8 | usize::from(input.byte()?);
            Element::from_bytes(input.take(len)?)
        }
        0x80 => {
            let len = u32::from_be_bytes(input.array()?);
            Element::from_bytes(input.take(len as usize)?)
        }
        0xc0 => Element::Integer(i16::from_le_bytes(input.array()?).into()),
        0xd0 => Element::Integer(i32::from_le_bytes(input.array()?).into()),
        0xe0 => Element::Integer(i64::from_le_bytes(input.array()?)),
        0xf0 => Element::Integer(i24(input.array()?)),
        0xf1..=0xfd => Element::Integer(i64::from(tag) - 0xf1),
        0xfe => Element::Integer(i8::from_le_bytes(input.array()?).into()),
        _ => return Err(CORRUPT),
    })
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Element<'_>>, RdbError> {
        Elements::new(bytes)?.collect()
    }

    /// An element of every kind, as Redis 6 packed them.
    const SAMPLE: &[u8] = b"\x41\0\0\0\x36\0\0\0\x0a\0\
        \0\x05hello\x07\xf1\x02\xfd\x02\xfe\xff\x03\xc0\x00\x01\x04\xf0\x00\x00\x80\x05\xd0\x00\x00\x00\x01\
        \x06\xe0\0\0\0\0\x01\0\0\0\x0a\x40\x02ab\xfe\x05\0\0\0\x80\0\0\0\x00\xff";

    #[test]
    fn decodes_every_element_encoding() {
        let actual = read(SAMPLE).expect("the sample is a valid ziplist");
        let integers = [0, 12, -1, 256, -(1 << 23), 1 << 24, 1 << 32].map(Element::Integer);
        let mut expected = Vec::from([Element::Bytes(b"hello")]);
        expected.extend(integers);
        expected.extend([Element::Bytes(b"ab"), Element::Bytes(b"")]);
        assert_eq!(actual, expected);
    }

    #[test]
    fn malformed_ziplists_are_rejected() {
        for offset in 0..SAMPLE.len() {
            assert_eq!(read(&SAMPLE[..offset]), Err(CORRUPT), "cut at {offset}");
        }
        for (field, offset, byte) in [
            ("total", 0, 0x40),
            ("tail", 4, 0x35),
            ("count", 8, 9),
            ("count", 8, 11),
            ("size before", 17, 6),
            ("length", 11, 60),
            ("kind", 18, 0xff),
            ("end", 64, 0),
        ] {
            let mut corrupted = SAMPLE.to_vec();
            corrupted[offset] = byte;
            assert_eq!(read(&corrupted), Err(CORRUPT), "{field}");
        }
    }
}
