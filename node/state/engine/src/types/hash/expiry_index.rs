//! The expiration times of a table's entries, indexed by entry number and by time.
//!
//! The index is separate from the table, so setting the first TTL on a hash with a million fields
//! costs no more than any later one.

use crate::types::{CowMap, CowSet};

/// Expiration times, in milliseconds since the Unix epoch, for the entries that have one.
#[derive(Clone, Debug, Default)]
pub(in crate::types) struct ExpiryIndex {
    by_entry: CowMap<u32, u64>,
    by_time: CowSet<(u64, u32)>,
}

impl ExpiryIndex {
    pub fn is_empty(&self) -> bool {
        self.by_entry.is_empty()
    }

    /// Returns the expiration time of entry `index`.
    pub fn get(&self, index: usize) -> Option<u64> {
        self.by_entry.get(&to_u32(index)).copied()
    }

    /// Sets or clears the expiration time of entry `index`.
    pub fn set(&mut self, index: usize, expire_at_ms: Option<u64>) {
        let index = to_u32(index);
        if let Some(old) = self.by_entry.remove(&index) {
            self.by_time.remove(&(old, index));
        }
        if let Some(new) = expire_at_ms {
            self.by_entry.insert(index, new);
            self.by_time.insert((new, index));
        }
    }

    /// Mirrors a `swap_remove` on the table.
    pub fn swap_remove(&mut self, index: usize, last: usize) {
        let last_expiry_ms = self.get(last);
        self.set(last, None);
        self.set(index, if index == last { None } else { last_expiry_ms });
    }

    pub fn earliest_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(expire_at_ms, _)| *expire_at_ms)
    }

    /// Returns the entry with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<usize> {
        self.by_time.first().filter(|(index, _)| *index <= now_ms).map(|(_, index)| *index as usize)
    }

    /// Counts the expired entries, up to `limit`.
    pub fn count_expired(&self, now_ms: u64, limit: usize) -> usize {
        self.by_time.range(..=(now_ms, u32::MAX)).take(limit).count()
    }

    /// Estimates the number of allocations. A node of either tree holds about 24 entries in two allocations.
    pub fn allocation_count(&self) -> usize {
        self.by_entry.len() / 6
    }

    /// Estimates the heap memory used, assuming that tree nodes are three quarters full.
    pub fn heap_bytes(&self) -> usize {
        const ENTRY_BYTES: usize = size_of::<(u32, u64)>() + size_of::<(u64, u32)>();
        self.by_entry.len() * ENTRY_BYTES * 4 / 3
    }
}

fn to_u32(index: usize) -> u32 {
    u32::try_from(index).expect("a table has fewer than 4 billion entries")
}
