//! The table representation of a set, used for large sets and for *timed* sets: those in which a
//! member has a *deadline* (expiration time).

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::types::encoding::Encoding;
use crate::types::hash::ExpiryIndex;
use crate::types::table::Table;

/// A table of members and their expiration times.
#[derive(Clone, Debug)]
pub(super) struct SetTable {
    pub table: Table<1>,
    /// The reported encoding: [`Encoding::Intset`] for an intset too large for linear search.
    pub encoding: Encoding,
    /// Present only if a member has a TTL.
    expiry_index: Option<Box<ExpiryIndex>>,
}

impl SetTable {
    /// An empty table that hashes under `seed`.
    pub fn new(seed: [u8; 16], encoding: Encoding) -> Self {
        SetTable { table: Table::new(seed), encoding, expiry_index: None }
    }

    /// Returns whether any member has a TTL.
    pub fn is_timed(&self) -> bool {
        self.expiry_index.is_some()
    }

    /// Returns the expiration time of the member at `index`.
    pub fn expire_time_ms(&self, index: usize) -> Option<u64> {
        self.expiry_index.as_ref()?.get(index)
    }

    /// Sets or clears the expiration time of the member at `index`.
    pub fn set_expire_time(&mut self, index: usize, expire_time_ms: Option<u64>) {
        if expire_time_ms.is_some() || self.is_timed() {
            self.expiry_index.get_or_insert_default().set(index, expire_time_ms);
            self.drop_unused_expiry_index();
        }
    }

    /// Removes a member and replaces it with the last one.
    pub fn swap_remove(&mut self, index: usize) {
        if let Some(expiry_index) = &mut self.expiry_index {
            expiry_index.swap_remove(index, self.table.len() - 1);
            self.drop_unused_expiry_index();
        }
        self.table.swap_remove(index);
    }

    /// Returns the member with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        let [member] = self.table.get(self.expiry_index.as_ref()?.first_expired(now_ms)?);
        Some(member.to_vec())
    }

    /// Removes up to `limit` expired members, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> usize {
        let mut removed = 0;
        while removed < limit
            && let Some(index) = self
                .expiry_index
                .as_ref()
                .and_then(|expiry_index| expiry_index.first_expired(now_ms))
        {
            self.swap_remove(index);
            removed += 1;
        }
        removed
    }

    pub fn count_expired(&self, now_ms: u64) -> usize {
        self.expiry_index
            .as_ref()
            .map_or(0, |expiry_index| expiry_index.count_expired(now_ms, usize::MAX))
    }

    pub fn earliest_ms(&self) -> Option<u64> {
        self.expiry_index.as_ref()?.earliest_ms()
    }

    pub fn allocation_count(&self) -> usize {
        self.table.allocation_count()
            + self.expiry_index.as_ref().map_or(0, |expiry_index| expiry_index.allocation_count())
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let expiry_index = self.expiry_index.as_ref();
        let expiry_index_bytes =
            expiry_index.map_or(0, |index| size_of::<ExpiryIndex>() + index.heap_bytes());
        size_of::<SetTable>() + self.table.heap_bytes() + expiry_index_bytes
    }

    fn drop_unused_expiry_index(&mut self) {
        if self.expiry_index.as_ref().is_some_and(|expiry_index| expiry_index.is_empty()) {
            self.expiry_index = None;
        }
    }
}
