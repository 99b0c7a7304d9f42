//! Finding what is due: entries whose time has come, and hashes with fields whose time has.
//!
//! ```text
//! database ── earliest of each slot ── slot ── earliest of each part ── part ── alarm of each entry
//! ```
//!
//! Each of these bounds is no later than what it stands for, so a search passes over whatever cannot
//! be due, a part of a table at worst, and reads hardly an entry that is not. What it costs goes
//! with what it finds, however many keys there are, in one slot or in all, and whenever the others
//! expire. A bound may be too early after a key was removed or has got more time; then the next
//! search puts it right.
//!
//! All of this is derived from the entries. It differs between replicas, and nothing that a client
//! can observe depends on it.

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

/// How many addresses are passed over in the time that one entry is looked at.
const PASSED_PER_UNIT: usize = 32;

/// A key of so many bytes takes the room of another one, so that what is found stays small.
const KEY_PIECE: usize = 1024;

/// So many bytes of a key count as work. One that is longer cannot be found in pieces.
const KEY_COUNTED: usize = 32 * 1024;

/// Where a search goes on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DuePlace {
    slot: usize,
    part: usize,
}

/// A step of a search for what is due.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    /// The time by which it is due, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// How many more keys and fields may be found, about.
    pub room: usize,
    /// What the step may do.
    pub work: &'a mut Work,
    /// The keys that were found.
    pub found: Vec<Vec<u8>>,
    /// Whether there was no room for all fields of a hash.
    pub leaves_fields: bool,
}

impl Database {
    /// Whether an entry in a slot may have expired at `now_ms`. False is certain.
    #[inline]
    pub fn may_have_expired(&self, slot: Slot, now_ms: u64) -> bool {
        self.due.at(slot.index()) <= now_ms
    }

    /// Whether any entry may have expired at `now_ms`. False is certain.
    pub(crate) fn may_have_any_expired(&self, now_ms: u64) -> bool {
        self.due.first() <= now_ms
    }

    /// Records when the entry of a key is due, whose alarm is set to that.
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

    /// Records that fields of the hash at a key have got other deadlines.
    pub fn note_deadlines(&mut self, key: &Key<'_>) {
        let due_ms = self.get_mut(key).and_then(Entry::wind);
        self.note_due(key, due_ms);
    }

    /// Does a step of a search that begins at `place`, and moves that on. True if it has come to the
    /// end, from where it begins anew.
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
    /// Searches from a part on, and moves that on. Returns when the next entry is due, or nothing if
    /// the step ended before all was searched.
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

    /// Searches a table in which nothing is due before `since_ms`. Returns when the next entry is
    /// due, or nothing if there was no room for all that is due now.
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

    /// Looks at an entry whose alarm has rung. Returns when it is due.
    fn look_at(&mut self, entry: &mut Entry) -> Option<u64> {
        self.work.count(1);
        let due_ms = entry.due_ms();
        entry.set_alarm(Alarm::seen_from(self.now_ms, due_ms));
        let at_ms = due_ms.unwrap_or(u64::MAX);
        if at_ms <= self.now_ms {
            // At least one is found by each step, or a search might never come to an end.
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
