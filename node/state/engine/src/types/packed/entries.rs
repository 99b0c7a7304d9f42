//! A short sequence of entries in one buffer, for small hashes and sets.

use core::ops::Range;

use super::buffer::{Buffer, Count};
use super::element::{self, Element, Encoded};
use super::search;
use crate::types::prefetch;

/// Consecutive entries of `WIDTH` elements each, of which the first is the key. All operations scan
/// the buffer, so it must stay short.
#[derive(Clone, Debug, Default)]
pub(in crate::types) struct Entries<const WIDTH: usize> {
    bytes: Buffer,
    count: Count,
}

impl<const WIDTH: usize> Entries<WIDTH> {
    #[inline]
    pub fn len(&self) -> usize {
        self.count.0 as usize
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns the byte range of the entry with this key.
    #[inline]
    pub fn find(&self, key: &Encoded<'_>) -> Option<Range<usize>> {
        search::find::<WIDTH>(&self.bytes, key)
    }

    /// The elements of an entry that [`Entries::find`] found.
    #[inline]
    pub fn decode(&self, range: Range<usize>) -> [Element<'_>; WIDTH] {
        decode_entry(&self.bytes[range])
    }

    /// Prefetches the start of the buffer. The hardware prefetcher follows a linear scan from
    /// there.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.bytes.as_ptr());
    }

    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Appends an entry. Its key must not exist.
    #[inline]
    pub fn push(&mut self, entry: &[Encoded<'_>; WIDTH]) {
        self.insert(self.bytes.len(), entry);
    }

    /// Returns the encoded size of all entries.
    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Inserts an entry at byte `offset`. Its key must not exist.
    pub fn insert(&mut self, offset: usize, entry: &[Encoded<'_>; WIDTH]) {
        self.overwrite(offset..offset, entry);
        self.count.0 += 1;
    }

    /// Replaces an entry that [`Entries::find`] found.
    #[inline]
    pub fn overwrite(&mut self, range: Range<usize>, entry: &[Encoded<'_>; WIDTH]) {
        let size = entry.iter().map(Encoded::len).sum();
        let mut buf = self.bytes.resize_range(range, size);
        for encoded in entry {
            encoded.write(buf);
            buf = &mut buf[encoded.len()..];
        }
    }

    /// Removes an entry that [`Entries::find`] found, preserving the order of the others.
    pub fn remove(&mut self, range: Range<usize>) {
        self.bytes.resize_range(range, 0);
        self.count.0 -= 1;
    }

    /// Replaces the last element of an entry that [`Entries::find`] found.
    pub fn replace_last(&mut self, range: Range<usize>, last: &Encoded<'_>) {
        let skip = |offset, _| offset + element::size_of_first(&self.bytes[offset..]);
        let start = (1..WIDTH).fold(range.start, skip);
        last.write(self.bytes.resize_range(start..range.end, last.len()));
    }

    /// Removes an entry that [`Entries::find`] found and replaces it with the last one.
    pub fn swap_remove(&mut self, range: Range<usize>) {
        let size = range.len();
        let mut last = range.end;
        while last < self.bytes.len() {
            let end = last + entry_size::<WIDTH>(&self.bytes[last..]);
            if end == self.bytes.len() {
                break;
            }
            last = end;
        }
        let last_entry_size = self.bytes.len() - last;
        self.bytes[range.start..].rotate_right(last_entry_size);
        let gap = range.start + last_entry_size..range.start + last_entry_size + size;
        self.bytes.resize_range(gap, 0);
        self.count.0 -= 1;
    }

    /// Returns the byte range of the entry at `index`.
    pub fn range_of(&self, index: usize) -> Range<usize> {
        let mut start = 0;
        for _ in 0..index {
            start += entry_size::<WIDTH>(&self.bytes[start..]);
        }
        start..start + entry_size::<WIDTH>(&self.bytes[start..])
    }

    pub fn iter(&self) -> Iter<'_, WIDTH> {
        Iter { rest: &self.bytes }
    }
}

/// Iterates over the entries of a buffer.
#[derive(Clone, Debug)]
pub(in crate::types) struct Iter<'a, const WIDTH: usize> {
    rest: &'a [u8],
}

impl<'a, const WIDTH: usize> Iterator for Iter<'a, WIDTH> {
    type Item = [Element<'a>; WIDTH];

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let (entry, rest) = self.rest.split_at(entry_size::<WIDTH>(self.rest));
        self.rest = rest;
        Some(decode_entry(entry))
    }
}

#[inline]
pub(in crate::types) fn decode_entry<const WIDTH: usize>(mut entry: &[u8]) -> [Element<'_>; WIDTH] {
    core::array::from_fn(|_| {
        let (element, size) = element::decode_first(entry);
        entry = &entry[size..];
        element
    })
}

#[inline]
pub(super) fn entry_size<const WIDTH: usize>(buf: &[u8]) -> usize {
    (0..WIDTH).fold(0, |offset, _| offset + element::size_of_first(&buf[offset..]))
}
