//! The in-memory encoding of one element: a header with its kind and length, then the payload.
//!
//! ```text
//! 0xxxxxxx                     integer 0 … 127
//! 10xxxxxx  bytes              up to 63 bytes
//! 110xxxxx xxxxxxxx            integer -4096 … 4095
//! 1110xxxx xxxxxxxx  bytes     up to 4095 bytes
//! 11110000 u32       bytes     up to 4 GiB
//! 11110001 i16 │ 11110010 i24 │ 11110011 i32 │ 11110100 i64      (little-endian)
//! ```
//!
//! These are Redis's listpack encodings, so snapshots can copy small collections without
//! re-encoding, and size limits mean the same number of bytes as in Redis. Text that is a canonical
//! integer is always stored as an integer. Equal elements therefore have equal encodings and can be
//! compared as bytes.
//!
//! Source: <https://github.com/antirez/listpack/blob/master/listpack.md>.

use alloc::borrow::Cow;
use alloc::vec::Vec;

/// One element of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element<'a> {
    /// An integer in canonical decimal form.
    Integer(i64),
    /// Any other bytes.
    Bytes(&'a [u8]),
}

impl<'a> Element<'a> {
    #[inline]
    pub fn from_bytes(text: &'a [u8]) -> Self {
        quoris_resp::parse_i64(text).map_or(Element::Bytes(text), Element::Integer)
    }

    /// Calls `f` with the text, printing an integer into a buffer on the stack.
    #[inline]
    pub fn with_bytes<R>(self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Element::Bytes(bytes) => f(bytes),
            Element::Integer(value) => f(itoa::Buffer::new().format(value).as_bytes()),
        }
    }

    /// The length of the text in bytes.
    #[allow(clippy::len_without_is_empty, reason = "no caller tests for an empty element")]
    pub fn len(self) -> usize {
        self.with_bytes(<[u8]>::len)
    }

    /// The value, if the text is an integer in canonical form.
    pub fn as_integer(self) -> Option<i64> {
        match self {
            Element::Integer(value) => Some(value),
            Element::Bytes(bytes) => quoris_resp::parse_i64(bytes),
        }
    }

    /// The text, which is allocated only for an integer.
    pub fn to_cow(self) -> Cow<'a, [u8]> {
        if let Element::Bytes(bytes) = self { bytes.into() } else { self.to_vec().into() }
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }
}

/// An encoded element, ready to be written or compared: a header (`head`, which contains an
/// integer's value) and the string bytes (`tail`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encoded<'a> {
    head: [u8; 9],
    head_len: u8,
    tail: &'a [u8],
}

impl<'a> Encoded<'a> {
    #[inline]
    pub fn from_bytes(text: &'a [u8]) -> Self {
        Self::new(Element::from_bytes(text))
    }

    #[inline]
    pub fn new(element: Element<'a>) -> Self {
        match element {
            Element::Integer(value) => Self::integer(value),
            Element::Bytes(bytes) => Self::string(bytes),
        }
    }

    fn string(bytes: &'a [u8]) -> Self {
        match bytes.len() {
            len @ 0..64 => Self::from_parts(&[0x80 | len as u8], bytes),
            len @ 64..4096 => Self::from_parts(&[0xe0 | (len >> 8) as u8, len as u8], bytes),
            len => {
                let len = u32::try_from(len).expect("a bulk string is shorter than 4 GiB");
                let [a, b, c, d] = len.to_le_bytes();
                Self::from_parts(&[0xf0, a, b, c, d], bytes)
            }
        }
    }

    fn integer(value: i64) -> Self {
        let le_bytes = value.to_le_bytes();
        let (kind, len) = match value {
            0..128 => return Self::from_parts(&le_bytes[..1], &[]),
            -4096..4096 => {
                return Self::from_parts(&[0xc0 | (le_bytes[1] & 0x1f), le_bytes[0]], &[]);
            }
            -0x8000..0x8000 => (0xf1, 2),
            -0x0080_0000..0x0080_0000 => (0xf2, 3),
            -0x8000_0000..0x8000_0000 => (0xf3, 4),
            _ => (0xf4, 8),
        };
        let mut head = [kind; 9];
        head[1..].copy_from_slice(&le_bytes);
        Encoded { head, head_len: len + 1, tail: &[] }
    }

    #[inline]
    fn from_parts(start: &[u8], tail: &'a [u8]) -> Self {
        let mut head = [0; 9];
        head[..start.len()].copy_from_slice(start);
        Encoded { head, head_len: start.len() as u8, tail }
    }

    /// Returns the header and the string bytes.
    #[inline]
    pub fn parts(&self) -> (&[u8], &'a [u8]) {
        (&self.head[..usize::from(self.head_len)], self.tail)
    }

    /// Returns the encoded size in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        usize::from(self.head_len) + self.tail.len()
    }

    /// Writes the encoding to the start of `buf`.
    #[inline]
    pub fn write(&self, buf: &mut [u8]) {
        let (head, tail) = self.parts();
        match head {
            [only] => buf[0] = *only,
            _ => buf[..head.len()].copy_from_slice(head),
        }
        buf[head.len()..][..tail.len()].copy_from_slice(tail);
    }

    #[inline]
    pub fn append(&self, out: &mut Vec<u8>) {
        let (head, tail) = self.parts();
        out.extend_from_slice(head);
        out.extend_from_slice(tail);
    }

    /// Returns whether `buf` starts with this element.
    #[inline]
    pub fn is_prefix_of(&self, buf: &[u8]) -> bool {
        let (head, tail) = self.parts();
        // Most elements that are compared differ in the first byte already.
        // It also determines the length of the header, which is too short for a call of `memcmp`.
        buf[0] == head[0]
            && (1..head.len()).all(|at| buf[at] == head[at])
            && (tail.is_empty() || buf[head.len()..].starts_with(tail))
    }
}

/// Returns the length of the trailing size field for an element of `size` bytes. The thresholds are
/// Redis's, which use one extra byte for the largest size of each width from two to four bytes.
#[inline]
pub(crate) const fn trailer_len(size: usize) -> usize {
    match size {
        0..0x80 => 1,
        0x80..0x3fff => 2,
        0x3fff..0x001f_ffff => 3,
        0x001f_ffff..0x0fff_ffff => 4,
        _ => 5,
    }
}

/// Returns the encoded size of the element at the start of `buf`.
#[inline]
pub(in crate::types) fn size_of_first(buf: &[u8]) -> usize {
    match SIZES[usize::from(buf[0])] {
        0 => size_of_long(buf),
        size => usize::from(size),
    }
}

/// Returns the encoded size of an element, if its first byte determines it.
#[inline]
pub(super) fn size_by_head(head: u8) -> Option<usize> {
    Some(SIZES[usize::from(head)]).filter(|size| *size > 0).map(usize::from)
}

/// Like [`size_of_first`], but includes the trailing size field.
#[inline]
pub(crate) fn packed_size(buf: &[u8]) -> usize {
    let size = size_of_first(buf);
    size + trailer_len(size)
}

/// The encoded size of an element by its first byte, or 0 if that does not determine it.
const SIZES: [u8; 256] = {
    let mut sizes = [0; 256];
    let mut head = 0;
    while head < 256 {
        sizes[head] = match head {
            0..0x80 => 1,
            0x80..0xc0 => 1 + (head & 0x3f) as u8,
            0xc0..0xe0 => 2,
            0xf1 => 3,
            0xf2 => 4,
            0xf3 => 5,
            0xf4 => 9,
            _ => 0,
        };
        head += 1;
    }
    sizes
};

fn size_of_long(buf: &[u8]) -> usize {
    match buf[0] {
        head @ 0xe0..0xf0 => 2 + (usize::from(head & 0x0f) << 8 | usize::from(buf[1])),
        0xf0 => 5 + little_endian(&buf[1..5]) as usize,
        head => unreachable!("invalid element header {head:#x}"),
    }
}

/// Decodes the element at the start of `buf` and returns it with its encoded size.
#[inline]
pub(in crate::types) fn decode_first(buf: &[u8]) -> (Element<'_>, usize) {
    let size = size_of_first(buf);
    let payload = |head_len: usize| Element::Bytes(&buf[head_len..size]);
    let element = match buf[0] {
        small @ 0..0x80 => Element::Integer(i64::from(small)),
        0x80..0xc0 => payload(1),
        head @ 0xc0..0xe0 => {
            let high = u64::from(head & 0x1f) << 8;
            Element::Integer(sign_extend(high | u64::from(buf[1]), 13))
        }
        0xe0..0xf0 => payload(2),
        0xf0 => payload(5),
        _ => {
            let le_bytes = &buf[1..size];
            Element::Integer(sign_extend(little_endian(le_bytes), le_bytes.len() as u32 * 8))
        }
    };
    (element, size)
}

#[inline]
fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |value, &byte| value << 8 | u64::from(byte))
}

/// The lowest `bits` of `value` as a signed integer.
#[inline]
fn sign_extend(value: u64, bits: u32) -> i64 {
    let unused = 64 - bits;
    (value << unused) as i64 >> unused
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn round_trip(text: &[u8]) -> usize {
        let mut out = Vec::new();
        Encoded::from_bytes(text).append(&mut out);
        let written = out.len();
        assert_eq!(written, Encoded::from_bytes(text).len());
        assert!(Encoded::from_bytes(text).is_prefix_of(&out));
        out.push(0xff);
        let (element, size) = decode_first(&out);
        assert_eq!((element.to_vec().as_slice(), size), (text, written));
        size
    }

    #[test]
    fn encoded_sizes_match_listpack() {
        for (text, size) in [
            ("0", 1),
            ("127", 1),
            ("128", 2),
            ("-1", 2),
            ("-4096", 2),
            ("4095", 2),
            ("4096", 3),
            ("-32768", 3),
            ("32768", 4),
            ("-8388608", 4),
            ("8388608", 5),
            ("-2147483648", 5),
            ("2147483648", 9),
            ("9223372036854775807", 9),
            ("-9223372036854775808", 9),
            ("9223372036854775808", 20),
            ("007", 4),
            ("-0", 3),
            ("+1", 3),
            ("", 1),
        ] {
            assert_eq!(round_trip(text.as_bytes()), size, "{text}");
        }
        for (len, size) in [(63, 64), (64, 66), (4095, 4097), (4096, 4101), (70_000, 70_005)] {
            assert_eq!(round_trip(&vec![b'x'; len]), size, "{len} bytes");
        }
    }
}
