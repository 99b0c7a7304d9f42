//! The index and scan behind active expiration of keys and of their elements.
//!
//! ```text
//! database ── bound per slot ── slot ── bound per part ── part ── expiry hint per entry
//! ```
//!
//! A *part* is one of the small tables into which a large slot is split. An *expiry hint* is an
//! approximate expiration time in the entry's pointer, which can be read without a cache miss.
//!
//! Each level holds a lower bound on the expiration times below it. A scan skips everything that
//! cannot be due, examines at most one table part needlessly, and rarely reads an entry that has
//! not expired. Its cost is proportional to what it finds, regardless of the number of keys, their
//! distribution over slots and their other TTLs. A bound can be too early after a key is deleted or
//! its TTL extended; the next scan corrects it.
//!
//! The index is derived from the entries. It differs between replicas, and no client-visible
//! behavior depends on it.

use alloc::vec::Vec;

use hashbrown::HashTable;
use quoris_types::Slot;

use super::ValueRef;
use super::database::Database;
use super::expiry_hint::{ExpiryHint, ExpiryWindow};
use super::key::Key;
use super::layout::Entry;
use super::table::SlotTable;
use crate::work::WorkBudget;

const HINTS_PER_WORK_UNIT: usize = 32;

/// Every this many bytes of a key count as one more result, which bounds the result size.
const KEY_BYTES_PER_RESULT: usize = 1024;

/// At most this many bytes of a key are charged as work, because a key cannot be split across
/// steps.
const KEY_BYTES_CHARGED_MAX: usize = 32 * 1024;

/// Position of an expiration scan within a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryScanCursor {
    slot: usize,
    part: usize,
}

/// State of one step of an expiration scan.
#[derive(Debug)]
pub(crate) struct ExpiryScan<'a> {
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Approximate number of keys and fields that may still be found.
    pub remaining: usize,
    pub work: &'a mut WorkBudget,
    /// The expired keys, and the keys with expired elements, found so far.
    pub found: Vec<Vec<u8>>,
    /// A hash had more expired fields than `remaining` allowed.
    pub has_more_fields: bool,
}

impl Database {
    /// Returns whether an entry in `slot` may have expired at `now_ms`. There are no false
    /// negatives.
    #[inline]
    pub fn may_have_expired(&self, slot: Slot, now_ms: u64) -> bool {
        self.expiry_bounds.get(slot.index()) <= now_ms
    }

    /// Returns whether any entry may have expired at `now_ms`. There are no false negatives.
    pub(crate) fn may_have_any_expired(&self, now_ms: u64) -> bool {
        self.expiry_bounds.min() <= now_ms
    }

    /// Lowers the expiry bounds of a key's slot and part to the earliest expiration time of the key
    /// or its elements.
    #[inline]
    pub(super) fn lower_expiry_bound(&mut self, key: &Key<'_>, earliest_expiry_ms: Option<u64>) {
        let Some(at_ms) = earliest_expiry_ms else { return };
        self.expiry_bounds.lower(key.slot.index(), at_ms, self.slots.is_dense());
        self.last_expiring_slot = key.slot.index();
        if let Some(SlotTable::Many(parts)) = self.slots.get_mut(key.slot.index()) {
            parts.lower_expiry_bound(key.hash, at_ms);
        }
    }

    /// Updates the hint and bounds of a key after the TTLs of its elements changed.
    pub fn track_element_expiry(&mut self, key: &Key<'_>) {
        let earliest_expiry_ms = self.get_mut(key).and_then(Entry::refresh_expiry_hint);
        self.lower_expiry_bound(key, earliest_expiry_ms);
    }

    /// Runs one scan step from `cursor` and advances it. Returns true, and resets the cursor, at
    /// the end of the database.
    pub(crate) fn scan_expired(
        &mut self,
        cursor: &mut ExpiryScanCursor,
        scan: &mut ExpiryScan<'_>,
    ) -> bool {
        while let Some(slot) = self.expiry_bounds.next_due(cursor.slot, scan.now_ms) {
            if scan.is_exhausted() {
                return false;
            }
            if self.is_unserved(slot) {
                *cursor = ExpiryScanCursor { slot: slot + 1, part: 0 };
                continue;
            }
            if slot != cursor.slot {
                *cursor = ExpiryScanCursor { slot, part: 0 };
            }
            let since_ms = self.expiry_bounds.get(slot);
            let table = self.slots.get_mut(slot).expect("a slot with a bound has a table");
            let Some(earliest_ms) = table.scan_expired(&mut cursor.part, since_ms, scan) else {
                return false;
            };
            self.expiry_bounds.set(slot, earliest_ms);
            *cursor = ExpiryScanCursor { slot: slot + 1, part: 0 };
        }
        self.expiry_bounds.tighten(scan.now_ms);
        *cursor = ExpiryScanCursor::default();
        true
    }
}

impl SlotTable {
    /// Scans from `part` and advances it. Returns the new bound for the slot, or `None` if the step
    /// ended first.
    fn scan_expired(
        &mut self,
        part: &mut usize,
        since_ms: u64,
        scan: &mut ExpiryScan<'_>,
    ) -> Option<u64> {
        let parts = match self {
            SlotTable::One(table) => return scan.scan_table(table, since_ms),
            SlotTable::Many(parts) => parts,
        };
        while let Some(next) = parts.expiry_bounds.next_due(*part, scan.now_ms) {
            *part = next;
            if scan.is_exhausted() {
                return None;
            }
            let since_ms = parts.expiry_bounds.get(next);
            let earliest_ms = scan.scan_table(parts.table_mut(next), since_ms)?;
            parts.expiry_bounds.set(next, earliest_ms);
            *part = next + 1;
        }
        Some(parts.expiry_bounds.min())
    }
}

impl ExpiryScan<'_> {
    fn is_exhausted(&self) -> bool {
        self.remaining == 0 || self.work.is_exhausted()
    }

    /// Scans a table in which nothing expires before `since_ms`. Returns its new bound, or `None`
    /// if the step ended first.
    fn scan_table(&mut self, table: &mut HashTable<Entry>, since_ms: u64) -> Option<u64> {
        self.work.charge(1 + table.len() / HINTS_PER_WORK_UNIT);
        let window = ExpiryWindow::between(since_ms, self.now_ms);
        let mut earliest_ms = u64::MAX;
        for entry in table.iter_mut() {
            let next_ms = match window.next_due_ms(entry.expiry_hint()) {
                Some(next_ms) => next_ms,
                None => self.check_entry(entry)?,
            };
            earliest_ms = earliest_ms.min(next_ms);
        }
        Some(earliest_ms)
    }

    /// Reads an entry whose hint is due and collects it if it has expired. Returns its expiration
    /// time, or `None` if the step must end.
    fn check_entry(&mut self, entry: &mut Entry) -> Option<u64> {
        self.work.charge(1);
        let earliest_expiry_ms = entry.earliest_expiry_ms();
        entry.set_expiry_hint(ExpiryHint::relative_to(self.now_ms, earliest_expiry_ms));
        let at_ms = earliest_expiry_ms.unwrap_or(u64::MAX);
        if at_ms <= self.now_ms {
            // Each step must find at least one key, or the scan might never finish.
            if self.remaining == 0 || self.work.is_exhausted() && !self.found.is_empty() {
                return None;
            }
            let expired_fields = match entry.value() {
                ValueRef::Hash(hash) => hash.expired_len(self.now_ms, self.remaining),
                _ => 0,
            };
            self.work.charge(expired_fields / HINTS_PER_WORK_UNIT);
            self.has_more_fields |= expired_fields == self.remaining;
            let key = entry.key();
            self.remaining = self
                .remaining
                .saturating_sub(expired_fields.max(1) + key.len() / KEY_BYTES_PER_RESULT);
            self.work.charge_bytes(key.len().min(KEY_BYTES_CHARGED_MAX));
            self.found.push(key.to_vec());
        }
        Some(at_ms)
    }
}

#[cfg(test)]
#[path = "active_expire_tests.rs"]
mod tests;
