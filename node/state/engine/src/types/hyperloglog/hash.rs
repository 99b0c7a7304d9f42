//! Maps an element to a register index and value.

use super::{INDEX_BITS, REGISTERS, ZERO_RUN_BITS};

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

/// `MurmurHash64A` by Austin Appleby, on little-endian words.
fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        word ^= word >> SHIFT;
        hash = (hash ^ word.wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(MULTIPLIER);
    hash ^ hash >> SHIFT
}
