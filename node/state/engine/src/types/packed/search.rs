//! Linear search for a key among packed entries.
//!
//! The end of an entry is known only after its element headers are read, so a naive scan has a load
//! dependency at every step. Consecutive entries usually have the same *shape*: elements of the
//! same kinds and lengths. Within such a run the scan uses a fixed stride and only verifies the
//! headers, which lets the CPU run ahead.

use core::ops::Range;

use super::element::{self, Encoded};
use super::entries::entry_size;

/// Returns the byte range of the entry with this key, among entries of `WIDTH` elements each.
pub(super) fn find<const WIDTH: usize>(bytes: &[u8], key: &Encoded<'_>) -> Option<Range<usize>> {
    let needle = Needle::new(key);
    let mut offset = 0;
    while offset < bytes.len() {
        let rest = &bytes[offset..];
        let Some(shape) = Shape::<WIDTH>::of_first_entry(rest) else {
            let end = offset + entry_size::<WIDTH>(rest);
            if needle.may_be_prefix_of(rest) && key.is_prefix_of(rest) {
                return Some(offset..end);
            }
            offset = end;
            continue;
        };
        let may_match = shape.heads[0] == needle.head;
        for entry in rest.chunks_exact(shape.size) {
            if !shape.matches(entry) {
                break;
            }
            let end = offset + shape.size;
            if may_match && needle.may_be_prefix_of(&bytes[offset..]) && key.is_prefix_of(entry) {
                return Some(offset..end);
            }
            offset = end;
        }
    }
    None
}

/// The header bytes of an entry's elements, and their offsets.
struct Shape<const WIDTH: usize> {
    heads: [u8; WIDTH],
    offsets: [usize; WIDTH],
    size: usize,
}

impl<const WIDTH: usize> Shape<WIDTH> {
    /// Returns the shape of the first entry, or `None` if a header byte does not determine its
    /// element's size.
    #[inline]
    fn of_first_entry(bytes: &[u8]) -> Option<Self> {
        let mut shape = Shape { heads: [0; WIDTH], offsets: [0; WIDTH], size: 0 };
        for i in 0..WIDTH {
            let head = bytes[shape.size];
            shape.heads[i] = head;
            shape.offsets[i] = shape.size;
            shape.size += element::size_by_head(head)?;
        }
        Some(shape)
    }

    #[inline]
    fn matches(&self, entry: &[u8]) -> bool {
        (0..WIDTH).all(|i| entry[self.offsets[i]] == self.heads[i])
    }
}

/// A prefilter made of the last eight bytes of an encoded key, because keys often share a prefix.
struct Needle {
    /// The key's first byte.
    head: u8,
    /// Offset of `word` within the encoded key.
    offset: usize,
    word: u64,
    /// Selects the bytes of `word` that belong to a key shorter than eight bytes.
    mask: u64,
}

impl Needle {
    fn new(key: &Encoded<'_>) -> Self {
        let (head, tail) = key.parts();
        let len = head.len() + tail.len();
        // A head has nine bytes at most.
        let mut text = [0; 17];
        text[..head.len()].copy_from_slice(head);
        let offset = len.saturating_sub(8);
        let word = if let Some(last) = tail.last_chunk::<8>() {
            *last
        } else {
            text[head.len()..len].copy_from_slice(tail);
            *text[offset..]
                .first_chunk()
                .expect("the buffer has 17 bytes and the offset is below 9")
        };
        let mask = if len < 8 { (1 << (8 * len)) - 1 } else { u64::MAX };
        Needle { head: head[0], offset, word: u64::from_le_bytes(word), mask }
    }

    /// Returns false if `bytes` cannot start with the key.
    #[inline]
    fn may_be_prefix_of(&self, bytes: &[u8]) -> bool {
        match bytes.get(self.offset..).and_then(<[u8]>::first_chunk) {
            Some(word) => u64::from_le_bytes(*word) & self.mask == self.word,
            // Too close to the end of the buffer to load a word, so do the full comparison.
            None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::types::packed::Entries;

    #[test]
    fn finds_exactly_the_inserted_keys() {
        let long = [b'x'; 5000];
        let mut keys: Vec<Vec<u8>> = Vec::new();
        for n in 0..30_u8 {
            keys.push(alloc::format!("field:{n:04}").into_bytes());
            keys.push(alloc::format!("f{n}").into_bytes());
            keys.push(alloc::format!("{}", i64::from(n) << n).into_bytes());
            keys.push(alloc::format!("-{}", i64::from(n + 1) << (2 * n)).into_bytes());
            keys.push([&long[..usize::from(n) * 150 + 40], &[n]].concat());
        }
        keys.sort();
        keys.dedup();
        let values: [&[u8]; 4] = [b"", b"12345", b"field:0003", &long[..100]];
        let mut entries = Entries::<2>::default();
        let mut ends = Vec::new();
        for (n, key) in keys.iter().enumerate() {
            assert_eq!(entries.find(&Encoded::from_bytes(key)), None);
            entries.push(&[Encoded::from_bytes(key), Encoded::from_bytes(values[n / 8 % 4])]);
            ends.push(entries.byte_len());
            for (key, end) in keys.iter().zip(&ends) {
                let found = entries.find(&Encoded::from_bytes(key)).expect("the key was pushed");
                assert_eq!(found.end, *end);
            }
        }
    }
}
