//! Integers in insertion order, in the narrowest width that holds all that were ever added.
//!
//! Lookup is a linear scan that the compiler vectorizes, so the vector must stay short.

use crate::types::packed::Buffer;

/// The number of integers that a lookup compares without a branch.
const BLOCK_LEN: usize = 32;

/// A short sequence of distinct, little-endian integers.
#[derive(Clone, Debug, Default)]
pub(super) struct Integers {
    bytes: Buffer,
    width: Width,
}

/// Bytes per integer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Width {
    #[default]
    Narrow = 2,
    Medium = 4,
    Wide = 8,
}

impl Width {
    fn of(value: i64) -> Width {
        match value {
            -0x8000..0x8000 => Width::Narrow,
            -0x8000_0000..0x8000_0000 => Width::Medium,
            _ => Width::Wide,
        }
    }
}

impl Integers {
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() >> (self.width as usize).trailing_zeros()
    }

    #[inline]
    pub fn get(&self, index: usize) -> i64 {
        match self.width {
            Width::Narrow => i16::from_le_bytes(self.bytes.as_chunks().0[index]).into(),
            Width::Medium => i32::from_le_bytes(self.bytes.as_chunks().0[index]).into(),
            Width::Wide => i64::from_le_bytes(self.bytes.as_chunks().0[index]),
        }
    }

    /// Returns the index of `value`.
    #[inline]
    pub fn find(&self, value: i64) -> Option<usize> {
        match self.width {
            Width::Narrow => find(&self.bytes, value.try_into().ok()?, i16::from_le_bytes),
            Width::Medium => find(&self.bytes, value.try_into().ok()?, i32::from_le_bytes),
            Width::Wide => find(&self.bytes, value, i64::from_le_bytes),
        }
    }

    /// Appends an integer that must not be present.
    pub fn push(&mut self, value: i64) {
        let width = Width::of(value);
        if width > self.width {
            let mut wider = Integers { bytes: Buffer::default(), width };
            wider.bytes.reserve((self.len() + 1) * width as usize);
            self.iter().for_each(|old| wider.push(old));
            *self = wider;
        }
        self.bytes.extend_from_slice(&value.to_le_bytes()[..self.width as usize]);
    }

    /// Removes the integer at `index` and replaces it with the last one.
    pub fn swap_remove(&mut self, index: usize) {
        let width = self.width as usize;
        let last = self.bytes.len() - width;
        self.bytes.copy_within(last.., index * width);
        self.bytes.truncate(last);
        self.bytes.shrink();
    }

    pub fn iter(&self) -> impl Iterator<Item = i64> {
        (0..self.len()).map(|index| self.get(index))
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// An upper bound of their size as packed elements, which have a header byte.
    pub fn packed_bytes(&self) -> usize {
        self.bytes.len() + self.len()
    }
}

#[inline]
fn find<T: Copy + Eq, const WIDTH: usize>(
    bytes: &[u8],
    value: T,
    decode: impl Fn([u8; WIDTH]) -> T,
) -> Option<usize> {
    let integers = bytes.as_chunks::<WIDTH>().0;
    let is_match = |integer: &[u8; WIDTH]| decode(*integer) == value;
    let has_match = |block: &[[u8; WIDTH]; BLOCK_LEN]| {
        block.iter().fold(false, |found, integer| found | is_match(integer))
    };
    let skipped = BLOCK_LEN * integers.as_chunks().0.iter().take_while(|it| !has_match(it)).count();
    integers[skipped..].iter().position(is_match).map(|index| skipped + index)
}
