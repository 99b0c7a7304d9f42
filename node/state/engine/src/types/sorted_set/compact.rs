//! The compact representation of a small sorted set: one byte buffer in sorted order.
//!
//! ```text
//! ┌────────┬──────────────────┬───────────────┬────────┐
//! │ head 1 │ length 0, 1 or 2 │ score  1 to 8 │ member │  …  next element
//! └────────┴──────────────────┴───────────────┴────────┘
//!
//! head   sssmmmmm   s: the size of the score less 1
//!                   m: the length of the member, or 30 or 31 if it follows in one or two bytes
//! ```
//!
//! The score is a big-endian double without its trailing zero bytes, so an integer below 8,192
//! takes at most three bytes.

use alloc::vec::Vec;
use core::ops::Range;

use super::tree::SortKey;
use crate::types::packed::{Buffer, Count};
use crate::types::prefetch;

const LENGTH_BITS: u32 = 5;
const ONE_BYTE_LENGTH: u8 = 30;
const TWO_BYTE_LENGTH: u8 = 31;

/// The least that an element takes in addition to its member.
const OVERHEAD_BYTES_MIN: usize = 2;
/// The bytes of each score in [`Compact::nominal_bytes`].
const NOMINAL_OVERHEAD_BYTES: usize = 9;

/// A small sorted set, whose members are shorter than 64 KiB.
#[derive(Clone, Debug, Default)]
pub struct Compact {
    bytes: Buffer,
    len: Count,
}

impl Compact {
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.bytes.as_ptr());
    }

    pub fn len(&self) -> usize {
        self.len.0 as usize
    }

    /// The elements in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.located().map(|(_, element)| (element.member, element.score))
    }

    /// The elements from `rank` down to the least.
    pub fn descend(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> {
        let elements: Vec<_> = self.iter().take(rank + 1).collect();
        elements.into_iter().rev()
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.iter().find(|(found, _)| *found == member).map(|(_, score)| score)
    }

    /// Inserts a member or updates its score. Returns the old score.
    pub fn insert(&mut self, sort_key: &SortKey<'_>) -> Option<f64> {
        let old = self.find(sort_key.member);
        if let Some((range, score)) = &old {
            if *score == sort_key.score {
                return Some(*score);
            }
            self.remove_bytes(range.clone(), 1);
        }
        let follows = |(_, element): &(Range<usize>, SortKey<'_>)| {
            (element.score, element.member) > (sort_key.score, sort_key.member)
        };
        let next = self.located().find(follows);
        self.insert_at(next.map_or(self.bytes.len(), |(range, _)| range.start), sort_key);
        old.map(|(_, score)| score)
    }

    /// Preallocates the least that `members` members of `bytes` bytes in total take.
    pub fn reserve(&mut self, members: usize, bytes: usize) {
        self.bytes.reserve(members * OVERHEAD_BYTES_MIN + bytes);
    }

    /// Appends an element that sorts last.
    pub fn append(&mut self, sort_key: &SortKey<'_>) {
        self.insert_at(self.bytes.len(), sort_key);
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let (range, score) = self.find(member)?;
        self.remove_bytes(range, 1);
        Some(score)
    }

    /// Removes the elements of ranks `first..end`.
    pub fn remove_ranks(&mut self, first: usize, end: usize) {
        let ranges = self.located().take(end).skip(first).map(|(range, _)| range);
        if let Some(range) = ranges.reduce(|earlier, later| earlier.start..later.end) {
            self.remove_bytes(range, end - first);
        }
    }

    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// The size that limits the `listpack` encoding. It is part of the meaning of the log, so it
    /// does not follow the layout. Visits every element.
    pub fn nominal_bytes(&self) -> usize {
        self.iter().map(|(member, _)| NOMINAL_OVERHEAD_BYTES + member.len()).sum()
    }

    /// An upper bound of [`Compact::nominal_bytes`], in constant time.
    pub fn nominal_bytes_max(&self) -> usize {
        self.byte_len() + (NOMINAL_OVERHEAD_BYTES - OVERHEAD_BYTES_MIN) * self.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Iterates over the elements with their byte ranges.
    #[inline]
    fn located(&self) -> impl Iterator<Item = (Range<usize>, SortKey<'_>)> {
        let mut unread = &self.bytes[..];
        let len = unread.len();
        core::iter::from_fn(move || {
            let start = len - unread.len();
            let (element, rest) = decode_first(unread)?;
            unread = rest;
            Some((start..len - rest.len(), element))
        })
    }

    /// Returns the byte range and the score of a member.
    fn find(&self, member: &[u8]) -> Option<(Range<usize>, f64)> {
        let (range, element) = self.located().find(|(_, element)| element.member == member)?;
        Some((range, element.score))
    }

    fn insert_at(&mut self, offset: usize, sort_key: &SortKey<'_>) {
        let SortKey { score, member } = *sort_key;
        let member_len = u16::try_from(member.len()).expect("compact members are below 64 KiB");
        let (length_code, length_size) = match u8::try_from(member_len) {
            Ok(len @ ..ONE_BYTE_LENGTH) => (len, 0),
            Ok(_) => (ONE_BYTE_LENGTH, 1),
            Err(_) => (TWO_BYTE_LENGTH, 2),
        };
        let score_size = 8 - (score.to_bits().trailing_zeros() as usize / 8).min(7);
        let head = (score_size as u8 - 1) << LENGTH_BITS | length_code;
        let size = 1 + length_size + score_size + member.len();
        let mut unwritten = self.bytes.resize_range(offset..offset, size);
        let (length, score) = (member_len.to_le_bytes(), score.to_be_bytes());
        for part in [&[head], &length[..length_size], &score[..score_size], member] {
            let (written, rest) = unwritten.split_at_mut(part.len());
            written.copy_from_slice(part);
            unwritten = rest;
        }
        self.len.0 += 1;
    }

    fn remove_bytes(&mut self, range: Range<usize>, count: usize) {
        self.bytes.resize_range(range, 0);
        self.len.0 -= count as u32;
    }
}

/// Returns the first element and the bytes that follow it, or `None` at the end.
#[inline]
fn decode_first(bytes: &[u8]) -> Option<(SortKey<'_>, &[u8])> {
    let (head, rest) = bytes.split_first()?;
    let (member_len, rest) = match head & ((1 << LENGTH_BITS) - 1) {
        ONE_BYTE_LENGTH => (rest[0].into(), &rest[1..]),
        TWO_BYTE_LENGTH => (u16::from_le_bytes([rest[0], rest[1]]), &rest[2..]),
        len => (len.into(), rest),
    };
    let score_size = usize::from(head >> LENGTH_BITS) + 1;
    let word = rest.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 8];
        padded[..rest.len()].copy_from_slice(rest);
        padded
    });
    let score = f64::from_bits(u64::from_be_bytes(word) & u64::MAX << (64 - 8 * score_size));
    let (member, rest) = rest[score_size..].split_at(member_len.into());
    Some((SortKey { score, member }, rest))
}
