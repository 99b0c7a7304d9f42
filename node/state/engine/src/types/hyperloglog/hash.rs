//! Maps an element to a register index and value.

use super::{INDEX_BITS, REGISTERS, ZERO_RUN_BITS};
use crate::types::murmur::murmur64a;

/// Redis's seed. Any other would make sketches incompatible.
const SEED: u64 = 0xadc8_3b19;

/// Returns the index of an element's register, and the length of the run of zeros in its hash plus
/// one.
pub(super) fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, SEED);
    let index = hash as usize & (REGISTERS - 1);
    // A sentinel bit bounds the run.
    let pattern = hash >> INDEX_BITS | 1 << ZERO_RUN_BITS;
    (index, pattern.trailing_zeros() as u8 + 1)
}
