//! The index and scan behind active expiration of keys and of their elements.
//!
//! ```text
//! database ── bound per slot ── slot ── bound per part ── part ── expiry hint per entry
//! ```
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

use super::ValueRef;
use super::alarm::{Alarm, Rings};
use super::database::Database;
use super::earliest::Earliest;
use super::key::Key;
use super::layout::Entry;
use super::table::SlotTable;
use crate::slot::{SLOT_COUNT, Slot};
use crate::work::Work;

/// Number of expiry hints checked per work unit.
const PASSED_PER_UNIT: usize = 32;

/// Every this many bytes of a key count as one more result, which bounds the result size.
const KEY_PIECE: usize = 1024;

/// At most this many bytes of a key are charged as work, because a key cannot be split across
/// steps.
const KEY_COUNTED: usize = 32 * 1024;

/// Position of an expiration scan within a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DuePlace {
    slot: usize,
    part: usize,
}

/// State of one step of an expiration scan.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Approximate number of keys and fields that may still be found.
    pub room: usize,
    pub work: &'a mut Work,
    pub found: Vec<Vec<u8>>,
    /// A hash had more expired fields than `remaining` allowed.
    pub leaves_fields: bool,
}

impl Database {
    /// Returns whether an entry in `slot` may have expired at `now_ms`. There are no false
    /// negatives.
    #[inline]
    pub fn may_have_expired(&self, slot: Slot, now_ms: u64) -> bool {
        self.due.at(slot.index()) <= now_ms
    }

    /// Returns whether any entry may have expired at `now_ms`. There are no false negatives.
    pub(crate) fn may_have_any_expired(&self, now_ms: u64) -> bool {
        self.due.first() <= now_ms
    }

    /// Lowers the expiry bounds for a key whose hint was set to `due_ms`.
    #[inline]
    pub(super) fn note_due(&mut self, key: &Key<'_>, due_ms: Option<u64>) {
        let Some(at_ms) = due_ms else { return };
        if self.due.is_empty() {
            self.due = Earliest::new(SLOT_COUNT, u64::MAX);
        }
        self.due.lower(key.slot.index(), at_ms);
        if let Some(SlotTable::Many(parts)) = self.slots.get_mut(key.slot.index()) {
            parts.note_due(key.hash, at_ms);
        }
    }

    /// Updates the hint and bounds of a key after the TTLs of its elements changed.
    pub fn note_deadlines(&mut self, key: &Key<'_>) {
        let due_ms = self.get_mut(key).and_then(Entry::wind);
        self.note_due(key, due_ms);
    }

    /// Runs one scan step from `cursor` and advances it. Returns true, and resets the cursor, at
    /// the end of the database.
    pub(crate) fn find_due(&mut self, place: &mut DuePlace, search: &mut Search<'_>) -> bool {
        while let Some(slot) = self.due.next_due(place.slot, search.now_ms) {
            if search.is_over() {
                return false;
            }
            if self.leaves_alone(slot) {
                *place = DuePlace { slot: slot + 1, part: 0 };
                continue;
            }
            if slot != place.slot {
                *place = DuePlace { slot, part: 0 };
            }
            let since_ms = self.due.at(slot);
            let Some(first_ms) = self.slots[slot].find_due(&mut place.part, since_ms, search)
            else {
                return false;
            };
            self.due.set(slot, first_ms);
            *place = DuePlace { slot: slot + 1, part: 0 };
        }
        *place = DuePlace::default();
        true
    }
}

impl SlotTable {
    /// Scans from `part` and advances it. Returns the new bound for the slot, or `None` if the step
    /// ended first.
    fn find_due(
        &mut self,
        part: &mut usize,
        since_ms: u64,
        search: &mut Search<'_>,
    ) -> Option<u64> {
        let parts = match self {
            SlotTable::One(table) => return search.look_into(table, since_ms),
            SlotTable::Many(parts) => parts,
        };
        while let Some(next) = parts.due.next_due(*part, search.now_ms) {
            *part = next;
            if search.is_over() {
                return None;
            }
            let since_ms = parts.due.at(next);
            let first_ms = search.look_into(parts.table_mut(next), since_ms)?;
            parts.due.set(next, first_ms);
            *part = next + 1;
        }
        Some(parts.due.first())
    }
}

impl Search<'_> {
    fn is_over(&self) -> bool {
        self.room == 0 || self.work.is_over()
    }

    /// Scans a table in which nothing expires before `since_ms`. Returns its new bound, or `None`
    /// if the step ended first.
    fn look_into(&mut self, table: &mut HashTable<Entry>, since_ms: u64) -> Option<u64> {
        self.work.count(1 + table.len() / PASSED_PER_UNIT);
        let rings = Rings::between(since_ms, self.now_ms);
        let mut first_ms = u64::MAX;
        for entry in table.iter_mut() {
            let next_ms = match rings.next_ms(entry.alarm()) {
                Some(next_ms) => next_ms,
                None => self.look_at(entry)?,
            };
            first_ms = first_ms.min(next_ms);
        }
        Some(first_ms)
    }

    /// Reads an entry whose hint is due and collects it if it has expired. Returns its expiration
    /// time, or `None` if the step must end.
    fn look_at(&mut self, entry: &mut Entry) -> Option<u64> {
        self.work.count(1);
        let due_ms = entry.due_ms();
        entry.set_alarm(Alarm::seen_from(self.now_ms, due_ms));
        let at_ms = due_ms.unwrap_or(u64::MAX);
        if at_ms <= self.now_ms {
            // Each step must find at least one key, or the scan might never finish.
            if self.room == 0 || self.work.is_over() && !self.found.is_empty() {
                return None;
            }
            let fields = match entry.value() {
                ValueRef::Hash(hash) => hash.expired_len(self.now_ms, self.room),
                _ => 0,
            };
            self.work.count(fields / PASSED_PER_UNIT);
            self.leaves_fields |= fields == self.room;
            let key = entry.key();
            self.room = self.room.saturating_sub(fields.max(1) + key.len() / KEY_PIECE);
            self.work.count_bytes(key.len().min(KEY_COUNTED));
            self.found.push(key.to_vec());
        }
        Some(at_ms)
    }
}

#[cfg(test)]
#[path = "due_tests.rs"]
mod tests;
