//! The table representation, used for large sets and for any set with member TTLs.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::types::encoding::Encoding;
use crate::types::hash::Deadlines;
use crate::types::table::Table;

/// A table of members and their expiration times.
#[derive(Clone, Debug)]
pub(super) struct Big {
    pub table: Table<1>,
    /// The reported encoding: [`Encoding::Intset`] for an intset too large for linear search.
    pub encoding: Encoding,
    /// Present only if a member has a TTL.
    deadlines: Option<Box<Deadlines>>,
}

impl Big {
    /// An empty table that hashes under `seed`.
    pub fn new(seed: [u8; 16], encoding: Encoding) -> Self {
        Big { table: Table::new(seed), encoding, deadlines: None }
    }

    /// See [`super::Set::snapshot_copy`].
    pub fn image(&self) -> Self {
        let deadlines = self.deadlines.as_ref().map(|deadlines| Box::new(deadlines.image()));
        Big { table: self.table.image(), deadlines, ..*self }
    }

    /// Returns whether any member has a TTL.
    pub fn is_timed(&self) -> bool {
        self.deadlines.is_some()
    }

    /// Returns the expiration time of the member at index `at`.
    pub fn deadline_ms(&self, at: usize) -> Option<u64> {
        self.deadlines.as_ref()?.of(at)
    }

    /// Sets or clears the expiration time of the member at index `at`.
    pub fn set_deadline(&mut self, at: usize, deadline_ms: Option<u64>) {
        if deadline_ms.is_some() || self.is_timed() {
            self.deadlines.get_or_insert_default().set(at, deadline_ms);
            self.drop_deadlines();
        }
    }

    /// Removes a member; the last one takes its place.
    pub fn swap_remove(&mut self, at: usize) {
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.swap_remove(at, self.table.len() - 1);
            self.drop_deadlines();
        }
        self.table.swap_remove(at);
    }

    /// Returns the member with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        let [member] = self.table.get(self.deadlines.as_ref()?.first_expired(now_ms)?);
        Some(member.to_vec())
    }

    /// Removes up to `limit` expired members, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, most: usize) -> usize {
        let mut removed = 0;
        while removed < most
            && let Some(at) = self.deadlines.as_ref().and_then(|all| all.first_expired(now_ms))
        {
            self.swap_remove(at);
            removed += 1;
        }
        removed
    }

    /// Counts the expired members.
    pub fn expired(&self, now_ms: u64) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.expired(now_ms, usize::MAX))
    }

    pub fn earliest_ms(&self) -> Option<u64> {
        self.deadlines.as_ref()?.earliest_ms()
    }

    /// Estimates the number of allocations.
    pub fn pieces(&self) -> usize {
        self.table.pieces() + self.deadlines.as_ref().map_or(0, |deadlines| deadlines.pieces())
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let deadlines = self.deadlines.as_ref();
        let deadlines = deadlines.map_or(0, |all| size_of::<Deadlines>() + all.heap_bytes());
        size_of::<Big>() + self.table.heap_bytes() + deadlines
    }

    fn drop_deadlines(&mut self) {
        if self.deadlines.as_ref().is_some_and(|deadlines| deadlines.is_empty()) {
            self.deadlines = None;
        }
    }
}
