//! Deterministic seeds for tasks that must be `Send` and so cannot hold the node's entropy source.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A pseudo-random sequence. Clones advance the same sequence.
#[derive(Clone, Debug)]
pub struct SeedSequence {
    state: Arc<AtomicU64>,
}

impl SeedSequence {
    /// Equal seeds yield equal sequences.
    pub fn new(seed: u64) -> Self {
        Self { state: Arc::new(AtomicU64::new(seed)) }
    }

    /// Returns the next pseudo-random number.
    pub fn next_seed(&self) -> u64 {
        // SplitMix64: the odd increment visits all 2^64 states, and the mixing decorrelates
        // consecutive ones.
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let z = self.state.fetch_add(STEP, Ordering::Relaxed);
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_yields_same_sequence() {
        let seeds_from = |seed| {
            let seeds = SeedSequence::new(seed);
            [seeds.next_seed(), seeds.next_seed(), seeds.next_seed()]
        };
        assert_eq!(seeds_from(7), seeds_from(7));
        assert_ne!(seeds_from(7), seeds_from(8));
    }
}
