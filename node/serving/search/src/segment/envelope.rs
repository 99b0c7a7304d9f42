//! The bounding boxes of the shapes in a column.
//!
//! They are ordered by their width, rounded up to a power of two, and then by their left side. Among
//! those of one width, all that reach a given box are thus in one narrow range.

use std::ops::Range;

use super::ordered;
use crate::shape::Bounds;

/// Each coordinate is the upper half of its [`ordered`] form. Boxes that overlap still do so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Envelope {
    /// The length of `max[0] - min[0]`.
    width_bits: u32,
    min: [u32; 3],
    max: [u32; 3],
}

impl Envelope {
    pub fn new(Bounds { min, max }: Bounds) -> Self {
        let [min, max] = [min, max].map(|corner| corner.map(|it| (ordered(it) >> 32) as u32));
        Envelope::between(min, max)
    }

    fn between(min: [u32; 3], max: [u32; 3]) -> Self {
        Envelope { width_bits: u32::BITS - (max[0] - min[0]).leading_zeros(), min, max }
    }

    #[inline]
    pub fn overlaps(&self, other: &Envelope) -> bool {
        (0..3).all(|axis| self.min[axis] <= other.max[axis] && other.min[axis] <= self.max[axis])
    }

    /// Iterates over the parts of a sorted slice outside which nothing overlaps this box.
    pub fn ranges_in(&self, sorted: &[Envelope]) -> impl Iterator<Item = Range<usize>> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let width_bits = sorted.get(next)?.width_bits;
            let reach = ((1_u64 << width_bits) - 1) as u32;
            let count_while = |test: &dyn Fn(u32) -> bool| {
                sorted.partition_point(|it| {
                    it.width_bits < width_bits || it.width_bits == width_bits && test(it.min[0])
                })
            };
            next = count_while(&|_| true);
            let start = count_while(&|left| left < self.min[0].saturating_sub(reach));
            Some(start..count_while(&|left| left <= self.max[0]))
        })
    }

    pub(super) fn to_bytes(self) -> [u8; 24] {
        let words = [self.min, self.max].map(|corner| corner.map(u32::to_le_bytes));
        std::array::from_fn(|at| words.as_flattened().as_flattened()[at])
    }

    pub(super) fn from_bytes(bytes: [u8; 24]) -> Self {
        let corner = |start: usize| {
            std::array::from_fn(|axis| u32::from_le_bytes(bytes.as_chunks().0[start + axis]))
        };
        Envelope::between(corner(0), corner(3))
    }
}
