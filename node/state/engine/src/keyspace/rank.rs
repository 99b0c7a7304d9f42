//! A 3-bit eviction rank, stored in the low bits of an entry's pointer.
//!
//! To approximate LRU, the leader compares dozens of entries per victim. Reading the access time
//! from each would take longer than the write that needs the memory. Ranks are contiguous in the
//! table, so only likely victims have to be read. They age as in the CLOCK algorithm:
//!
//! ```text
//! 0  recently used; an access resets the rank to 0
//! …  all sampled entries age when too few of them have the maximum rank
//! 7  eviction candidate
//! ```
//!
//! Under LFU, a rank represents a range of the counter as of its last update.
//!
//! Like the metadata in [`super::usage`], a rank is only a hint. Only the leader uses it, and it is
//! excluded from snapshots and digests.

use alloc::vec::Vec;

use super::layout::Entry;

/// Eviction priority, from 0 (keep) to [`EvictionRank::MAX`] (evict first).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EvictionRank(pub(super) u8);

impl EvictionRank {
    /// The rank of eviction candidates.
    pub(crate) const MAX: EvictionRank = EvictionRank(7);
    const COUNT: usize = EvictionRank::MAX.0 as usize + 1;

    /// Maps an LFU counter (see [`super::usage`]; 5 for a new entry) to a rank.
    pub(crate) fn from_frequency(counter: u8) -> EvictionRank {
        let exceeded =
            [5, 6, 7, 9, 14, 29, 79].into_iter().filter(|&threshold| counter > threshold).count();
        EvictionRank(EvictionRank::MAX.0 - exceeded as u8)
    }

    /// Returns the rank for `position` among `count` entries sorted by eviction priority.
    pub(crate) fn from_position(position: usize, count: usize) -> EvictionRank {
        EvictionRank(EvictionRank::MAX.0 - (position * EvictionRank::COUNT / count) as u8)
    }
}

/// Ages the sample until at least `min_count` entries have the maximum rank, and retains only
/// those. Each entry is paired with the number of its database.
pub(crate) fn age_and_retain_candidates(sample: &mut Vec<(u16, &Entry)>, min_count: usize) {
    let mut counts = [0; EvictionRank::COUNT];
    for (_, entry) in &*sample {
        counts[usize::from(entry.rank().0)] += 1;
    }
    let (mut age_increment, mut candidates) = (0, counts[usize::from(EvictionRank::MAX.0)]);
    while candidates < min_count.min(sample.len()) {
        age_increment += 1;
        candidates += counts[usize::from(EvictionRank::MAX.0 - age_increment)];
    }
    if age_increment > 0 {
        // All ranks are read first, so that an entry that was sampled twice ages once.
        let ranks: Vec<_> = sample.iter().map(|(_, entry)| entry.rank().0).collect();
        for ((_, entry), rank) in sample.iter().zip(ranks) {
            entry.set_rank(EvictionRank((rank + age_increment).min(EvictionRank::MAX.0)));
        }
    }
    sample.retain(|(_, entry)| entry.rank() == EvictionRank::MAX);
}
