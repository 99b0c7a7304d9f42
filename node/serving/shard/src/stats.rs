//! Counters of a replica.

use std::cell::Cell;

/// Statistics of a replica.
#[derive(Debug, Default)]
pub struct ShardStats {
    pub entries_proposed: Cell<u64>,
    /// The size of their payloads.
    pub bytes_proposed: Cell<u64>,
    /// Changes to the data since startup.
    pub changes: Cell<u64>,
    pub expired_keys: Cell<u64>,
    /// Expired hash fields.
    pub expired_fields: Cell<u64>,
    pub evicted_keys: Cell<u64>,
}

impl ShardStats {
    /// `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        let removed = [&self.expired_keys, &self.expired_fields, &self.evicted_keys];
        for counter in removed.into_iter().chain([&self.entries_proposed, &self.bytes_proposed]) {
            counter.set(0);
        }
    }
}
