//! One node of a list: elements packed into a buffer that can grow at both ends.
//!
//! ```text
//! ┌ gap ┬ element │ its size ┬ element │ its size ┬ … ┬ spare ┐
//!       start
//! ```
//!
//! An element is followed by its own size in a form that can be read backwards (seven bits per
//! byte, most significant first, with the high bit set in all bytes but the first), so that a chunk
//! can be walked from either end. The gap, free space before the first element, makes pushing and
//! popping at the front as cheap as at the back.

use alloc::vec::Vec;
use core::ops::Range;

use quoris_types::size_class;

use crate::types::packed::{Buffer, Element, Encoded, element, trailer_len};
use crate::types::prefetch;

/// The size of a gap of at least this many bytes is stored in its first four.
const LONG_GAP: u8 = u8::MAX;

/// A sequence of elements, short enough that walking it is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Chunk {
    bytes: Buffer,
    /// The size of the gap in bytes, up to [`LONG_GAP`].
    gap: u8,
    count: u32,
}

impl Chunk {
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.bytes.as_ptr());
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Returns the encoded size of all elements, including their trailing sizes.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.bytes.len() - self.start_offset()
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns the offset of the first element.
    #[inline]
    pub fn start_offset(&self) -> usize {
        match (self.gap, self.bytes.first_chunk()) {
            (LONG_GAP, Some(size)) => u32::from_le_bytes(*size) as usize,
            (size, _) => size.into(),
        }
    }

    #[inline]
    fn set_start_offset(&mut self, offset: usize) {
        self.gap = u8::try_from(offset).unwrap_or(LONG_GAP);
        if self.gap == LONG_GAP {
            self.bytes[..4].copy_from_slice(&(offset as u32).to_le_bytes());
        }
    }

    /// Returns the offset after the last element.
    #[inline]
    pub fn end_offset(&self) -> usize {
        self.bytes.len()
    }

    /// The element that begins at `offset`.
    #[inline]
    pub fn read(&self, offset: usize) -> Element<'_> {
        element::decode_first(&self.bytes[offset..]).0
    }

    /// Iterates over the offsets of the elements from `index` on.
    pub fn offsets(&self, index: usize) -> impl Iterator<Item = usize> {
        let first = self.seek(index);
        core::iter::successors(Some(first), |&offset| Some(self.next_offset(offset)))
            .take(self.len() - index)
    }

    /// Iterates over the offsets of the elements from last to first.
    pub fn offsets_backwards(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).scan(self.end_offset(), |offset, _| {
            *offset = self.previous_offset(*offset);
            Some(*offset)
        })
    }

    /// Returns the offset of the element after the one at `offset`.
    #[inline]
    pub fn next_offset(&self, offset: usize) -> usize {
        let size = element::size_of_first(&self.bytes[offset..]);
        offset + size + trailer_len(size)
    }

    /// Returns the offset of the element before `offset`.
    #[inline]
    pub fn previous_offset(&self, offset: usize) -> usize {
        let (mut size, mut shift, mut end) = (0, 0, offset);
        loop {
            end -= 1;
            let byte = self.bytes[end];
            size |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return end - size;
            }
            shift += 7;
        }
    }

    /// Returns the offset of element `index`, or the end offset for `len()`.
    pub fn seek(&self, index: usize) -> usize {
        if index <= self.len() / 2 {
            (0..index).fold(self.start_offset(), |offset, _| self.next_offset(offset))
        } else {
            (index..self.len()).fold(self.end_offset(), |offset, _| self.previous_offset(offset))
        }
    }

    /// Returns whether the element at `offset` equals `element`.
    #[inline]
    pub fn equals_at(&self, offset: usize, element: &Encoded<'_>) -> bool {
        element.is_prefix_of(&self.bytes[offset..])
    }

    pub fn push_back(&mut self, element: &Encoded<'_>) {
        let size = stored_len(element);
        if self.end_offset() + size > self.bytes.capacity() {
            self.narrow_gap(size);
        }
        let end = self.end_offset();
        write(element, self.bytes.resize_range(end..end, size));
        self.count += 1;
    }

    /// Puts an element before the first.
    pub fn push_front(&mut self, element: &Encoded<'_>) {
        let size = stored_len(element);
        if self.start_offset() < size {
            self.widen_gap(size);
        }
        let start = self.start_offset() - size;
        write(element, &mut self.bytes[start..start + size]);
        self.set_start_offset(start);
        self.count += 1;
    }

    /// Inserts an element at an element boundary.
    pub fn insert(&mut self, offset: usize, element: &Encoded<'_>) {
        if offset == self.start_offset() {
            return self.push_front(element);
        }
        let size = stored_len(element);
        write(element, self.bytes.resize_range(offset..offset, size));
        self.count += 1;
    }

    /// Replaces the element that begins at `offset`.
    pub fn replace(&mut self, offset: usize, element: &Encoded<'_>) {
        let range = offset..self.next_offset(offset);
        write(element, self.bytes.resize_range(range, stored_len(element)));
    }

    /// Removes `count` elements starting at `index` and returns their size in bytes.
    pub fn remove(&mut self, index: usize, count: usize) -> usize {
        let start = self.seek(index);
        let end = if index + count == self.len() {
            self.end_offset()
        } else {
            (0..count).fold(start, |offset, _| self.next_offset(offset))
        };
        self.remove_bytes(start..end, count);
        end - start
    }

    fn remove_bytes(&mut self, range: Range<usize>, count: usize) {
        self.count -= count as u32;
        if range.start == self.start_offset() {
            self.set_start_offset(range.end);
            if self.start_offset() > self.bytes.len() / 2 {
                self.resize_gap(0);
            }
        } else {
            self.bytes.resize_range(range, 0);
        }
    }

    /// Removes up to `limit` elements equal to `element`, counting from one end. Returns the bytes
    /// and elements removed.
    pub fn remove_equal(
        &mut self,
        element: &Encoded<'_>,
        limit: usize,
        backwards: bool,
    ) -> (usize, usize) {
        let mut match_offsets: Vec<usize> =
            self.offsets(0).filter(|&offset| self.equals_at(offset, element)).collect();
        if backwards {
            match_offsets.drain(..match_offsets.len().saturating_sub(limit));
        } else {
            match_offsets.truncate(limit);
        }
        let size = stored_len(element);
        let Some(mut write_offset) = match_offsets.first().copied() else { return (0, 0) };
        for (i, &offset) in match_offsets.iter().enumerate() {
            let kept = offset + size..match_offsets.get(i + 1).copied().unwrap_or(self.bytes.len());
            let kept_len = kept.len();
            self.bytes.copy_within(kept, write_offset);
            write_offset += kept_len;
        }
        self.bytes.truncate(write_offset);
        self.count -= match_offsets.len() as u32;
        if self.count > 0 {
            self.bytes.shrink();
        }
        (match_offsets.len() * size, match_offsets.len())
    }

    /// Splits the chunk at `offset`, which must be the start of element `index`.
    pub fn split_off(&mut self, offset: usize, index: usize) -> Chunk {
        let bytes = Buffer::from(&self.bytes[offset..]);
        self.bytes.truncate(offset);
        let count = self.count - index as u32;
        self.count = index as u32;
        self.shrink_to_fit();
        Chunk { bytes, gap: 0, count }
    }

    /// Creates a chunk from `count` already encoded elements.
    pub fn from_packed(packed: &[u8], count: usize) -> Chunk {
        Chunk { bytes: packed.into(), gap: 0, count: count as u32 }
    }

    /// Returns the encoded elements from `index` on.
    pub fn packed(&self, index: usize) -> &[u8] {
        &self.bytes[self.seek(index)..]
    }

    /// Appends `count` already encoded elements.
    pub fn append_packed(&mut self, packed: &[u8], count: usize) {
        self.bytes.extend_from_slice(packed);
        self.count += count as u32;
    }

    /// Appends all elements of another chunk.
    pub fn append(&mut self, other: &Chunk) {
        self.append_packed(other.packed(0), other.len());
    }

    /// Releases the gap and spare capacity of a chunk that will not grow further.
    pub fn shrink_to_fit(&mut self) {
        self.resize_gap(0);
        self.bytes.shrink_to_fit();
    }

    fn resize_gap(&mut self, size: usize) {
        self.bytes.resize_range(0..self.start_offset(), size);
        self.set_start_offset(size);
    }

    /// Makes room for `size` bytes at the back out of the gap, unless the elements would soon have to
    /// move again. Part of the gap remains, so that pushes at alternate ends do not move them each time.
    fn narrow_gap(&mut self, size: usize) {
        let free = self.bytes.capacity() - self.byte_len();
        if free >= size + self.byte_len() / 16 {
            self.resize_gap((free - size) / 4);
        }
    }

    /// Makes the gap wide enough for `size` bytes, and gives it the rest of the size class.
    fn widen_gap(&mut self, size: usize) {
        let capacity = size_class(self.byte_len() + size).max(self.bytes.capacity());
        self.resize_gap(capacity.min(u32::MAX as usize) - self.byte_len());
    }
}

/// Returns the encoded size of an element, including its trailing size.
#[inline]
pub(super) fn stored_len(element: &Encoded<'_>) -> usize {
    let size = element.len();
    size + trailer_len(size)
}

#[inline]
fn write(element: &Encoded<'_>, buf: &mut [u8]) {
    element.write(buf);
    let (trailer, len) = trailer(element.len());
    buf[element.len()..].copy_from_slice(&trailer[..len]);
}

/// Encodes a size so that it can be read backwards. Returns the bytes and their count.
#[inline]
fn trailer(size: usize) -> ([u8; 5], usize) {
    let len = trailer_len(size);
    let mut bytes = [0; 5];
    for (i, byte) in bytes[..len].iter_mut().rev().enumerate() {
        *byte = (size >> (7 * i)) as u8 & 0x7f | 0x80;
    }
    bytes[0] &= 0x7f;
    (bytes, len)
}
