//! Listpacks: Redis's compact sequence of elements in one buffer.
//!
//! ```text
//! listpack   total bytes (u32) │ element count (u16) │ (element │ element size) … │ 0xFF
//! ```
//!
//! The header is little-endian. A count of 65535 means that the elements must be counted. The size
//! of an element is written so that it can be read from its end: groups of seven bits, the most
//! significant first, all but the first with the high bit set. Source:
//! <https://github.com/antirez/listpack/blob/master/listpack.md>.

use alloc::vec::Vec;

use super::RdbError;
use super::input::Input;
use crate::types::{Element, Encoded, trailer_len};

const CORRUPT: RdbError = RdbError::Corrupt("listpack");
const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;

/// A listpack that is being written at the end of a buffer.
pub(super) struct Listpack<'a> {
    out: &'a mut Vec<u8>,
    start: usize,
    len: usize,
}

impl<'a> Listpack<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        let start = out.len();
        out.extend_from_slice(&[0; HEADER_BYTES]);
        Listpack { out, start, len: 0 }
    }

    #[inline]
    pub(super) fn push(&mut self, element: Element<'_>) {
        push_packed(self.out, element);
        self.len += 1;
    }

    pub(super) fn push_text(&mut self, text: &[u8]) {
        self.push(Element::from_bytes(text));
    }

    /// Appends `count` elements that are already listpack-encoded, including their trailing sizes.
    pub(super) fn extend(&mut self, packed: &[u8], count: usize) {
        self.out.extend_from_slice(packed);
        self.len += count;
    }

    pub(super) fn finish(self) {
        self.out.push(END);
        let listpack = &mut self.out[self.start..];
        let total = u32::try_from(listpack.len()).expect("a listpack holds less than 4 GiB");
        listpack[..4].copy_from_slice(&total.to_le_bytes());
        let len = u16::try_from(self.len).unwrap_or(u16::MAX);
        listpack[4..HEADER_BYTES].copy_from_slice(&len.to_le_bytes());
    }
}

/// Validates a listpack and returns its encoded elements and their count, or `None` if an element
/// is not in canonical encoding.
pub(super) fn canonical_elements(bytes: &[u8]) -> Result<Option<(&[u8], usize)>, RdbError> {
    let mut elements = Elements::new(bytes)?;
    let (mut count, mut is_canonical) = (0, true);
    let mut remaining_before = elements.byte_len();
    while let Some(element) = elements.next() {
        let size = Encoded::new(element?).len();
        let remaining_after = elements.byte_len();
        is_canonical &= remaining_before - remaining_after == size + trailer_len(size);
        remaining_before = remaining_after;
        count += 1;
    }
    Ok(is_canonical.then(|| (&bytes[HEADER_BYTES..bytes.len() - 1], count)))
}

/// Appends one listpack-encoded element.
pub(super) fn push_packed(out: &mut Vec<u8>, element: Element<'_>) {
    let encoded = Encoded::new(element);
    encoded.append(out);
    push_backlen(out, encoded.len());
}

/// Appends an element's size in the form that can be read backwards (`backlen` in Redis).
#[inline]
fn push_backlen(out: &mut Vec<u8>, size: usize) {
    if size < 0x80 {
        return out.push(size as u8);
    }
    let groups = trailer_len(size);
    for group in (0..groups).rev() {
        let high = if group + 1 == groups { 0 } else { 0x80 };
        out.push((size >> (7 * group)) as u8 & 0x7f | high);
    }
}

/// Reads the elements of a listpack, checking everything that is read.
#[derive(Clone)]
pub(super) struct Elements<'a> {
    input: Input<'a>,
    /// How many elements are still to come, if that is known.
    remaining: Option<usize>,
}

impl<'a> Elements<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, RdbError> {
        let Some(([a, b, c, d, low, high], _)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(CORRUPT);
        };
        if u32::from_le_bytes([*a, *b, *c, *d]) as usize != bytes.len() {
            return Err(CORRUPT);
        }
        let count = u16::from_le_bytes([*low, *high]);
        let input = Input::new(&bytes[HEADER_BYTES..]);
        Ok(Elements { input, remaining: (count < u16::MAX).then_some(count.into()) })
    }

    /// How many elements there are, if that is known.
    pub(super) fn len(&self) -> Option<usize> {
        self.remaining
    }

    /// Returns the number of unread bytes, including the elements' trailing sizes and the
    /// terminator.
    pub(super) fn byte_len(&self) -> usize {
        self.input.len()
    }

    #[inline]
    fn read(&mut self) -> Result<Option<Element<'a>>, RdbError> {
        let remaining_before = self.input.len();
        let tag = self.input.byte()?;
        if tag == END {
            let is_complete = self.input.is_empty() && self.remaining.unwrap_or(0) == 0;
            return if is_complete { Ok(None) } else { Err(CORRUPT) };
        }
        let element = read_element(tag, &mut self.input)?;
        let size = remaining_before - self.input.len();
        if size < 0x80 {
            if usize::from(self.input.byte()?) != size {
                return Err(CORRUPT);
            }
        } else {
            let mut expected = Vec::with_capacity(5);
            push_backlen(&mut expected, size);
            if self.input.take(expected.len())? != expected {
                return Err(CORRUPT);
            }
        }
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.checked_sub(1).ok_or(CORRUPT)?;
        }
        Ok(Some(element))
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Result<Element<'a>, RdbError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        // The enclosing string is complete, so truncation here means corruption.
        self.read().map_err(|_| CORRUPT).transpose()
    }
}

#[inline]
fn read_element<'a>(tag: u8, input: &mut Input<'a>) -> Result<Element<'a>, RdbError> {
    let low_bits = |bits: u8| usize::from(tag & ((1 << bits) - 1));
    Ok(match tag {
        0..0x80 => Element::Integer(tag.into()),
        0x80..0xc0 => Element::from_bytes(input.take(low_bits(6))?),
        0xc0..0xe0 => {
            let value = (low_bits(5) << 8) as i64 | i64::from(input.byte()?);
            Element::Integer(if value < 1 << 12 { value } else { value - (1 << 13) })
        }
        0xe0..0xf0 => {
            let len = low_bits(4) << 8 | usize::from(input.byte()?);
            Element::from_bytes(input.take(len)?)
        }
        0xf0 => {
            let len = u32::from_le_bytes(input.array()?);
            Element::from_bytes(input.take(len as usize)?)
        }
        0xf1 => Element::Integer(i16::from_le_bytes(input.array()?).into()),
        0xf2 => Element::Integer(i24(input.array()?)),
        0xf3 => Element::Integer(i32::from_le_bytes(input.array()?).into()),
        0xf4 => Element::Integer(i64::from_le_bytes(input.array()?)),
        _ => return Err(CORRUPT),
    })
}

/// A little-endian integer of three bytes.
pub(super) fn i24([a, b, c]: [u8; 3]) -> i64 {
    (i32::from_le_bytes([0, a, b, c]) >> 8).into()
}
