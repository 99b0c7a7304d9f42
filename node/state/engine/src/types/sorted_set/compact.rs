//! The compact representation of a small sorted set, reported as `listpack`: one byte buffer in
//! sorted order.
//!
//! ```text
//! ┌───────────┬────────────┬─────────┐
//! │ score  8  │ length  1  │ member  │  …  next element
//! └───────────┴────────────┴─────────┘
//! ```
//!
//! The score is a little-endian double. A member longer than 255 bytes converts the set to the
//! large representation first.

use alloc::vec::Vec;

use super::tree::SortKey;
use crate::types::packed::buffer;

const HEADER_BYTES: usize = 9;

/// The longest member that this form can hold, in bytes.
pub const MEMBER_BYTES_MAX: usize = 255;

/// A small sorted set.
#[derive(Clone, Debug, Default)]
pub struct Compact {
    bytes: Vec<u8>,
    len: usize,
}

impl Compact {
    pub fn len(&self) -> usize {
        self.len
    }

    /// The elements in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let mut unread = &self.bytes[..];
        core::iter::from_fn(move || {
            let ([score @ .., length], rest) = unread.split_first_chunk::<HEADER_BYTES>()?;
            let (member, rest) = rest.split_at(*length as usize);
            unread = rest;
            Some((member, f64::from_le_bytes(*score)))
        })
    }

    /// The elements from `rank` down to the least.
    pub fn descend(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> {
        let mut elements: Vec<_> = self.iter().take(rank + 1).collect();
        elements.reverse();
        elements.into_iter()
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.iter().find(|(found, _)| *found == member).map(|(_, score)| score)
    }

    /// Inserts a new element at its sorted position.
    pub fn insert(&mut self, sort_key: &SortKey<'_>) {
        let mut offset = 0;
        for (member, score) in self.iter() {
            if (score, member) > (sort_key.score, sort_key.member) {
                break;
            }
            offset += HEADER_BYTES + member.len();
        }
        let insert_range = offset..offset;
        let header = sort_key.score.to_le_bytes();
        let length =
            u8::try_from(sort_key.member.len()).expect("compact members are at most 255 bytes");
        let element = header.into_iter().chain([length]).chain(sort_key.member.iter().copied());
        self.bytes.splice(insert_range, element);
        self.len += 1;
    }

    /// Preallocates for `members` members of `bytes` bytes in total.
    pub fn reserve(&mut self, members: usize, bytes: usize) {
        buffer::reserve(&mut self.bytes, members * HEADER_BYTES + bytes);
    }

    /// Appends an element that sorts last.
    pub fn append(&mut self, sort_key: &SortKey<'_>) {
        let length =
            u8::try_from(sort_key.member.len()).expect("compact members are at most 255 bytes");
        buffer::reserve(&mut self.bytes, HEADER_BYTES + sort_key.member.len());
        self.bytes.extend_from_slice(&sort_key.score.to_le_bytes());
        self.bytes.push(length);
        self.bytes.extend_from_slice(sort_key.member);
        self.len += 1;
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let mut end = 0;
        let (_, score) = self.iter().find(|(found, _)| {
            end += HEADER_BYTES + found.len();
            *found == member
        })?;
        self.bytes.drain(end - HEADER_BYTES - member.len()..end);
        self.len -= 1;
        Some(score)
    }

    /// Removes the elements of ranks `first..end`.
    pub fn remove_ranks(&mut self, first: usize, end: usize) {
        let offset_of_rank = |ranks: usize| {
            self.iter().take(ranks).map(|(member, _)| HEADER_BYTES + member.len()).sum::<usize>()
        };
        let range = offset_of_rank(first)..offset_of_rank(end);
        self.bytes.drain(range);
        self.len -= end - first;
    }

    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Compact>() + self.bytes.capacity()
    }
}
