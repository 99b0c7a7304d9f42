//! `SCAN`: cursor-based iteration over a database that may change between calls.
//!
//! ```text
//! cursor bits 0-13    the slot
//! cursor bits 14-37   the highest 24 bits of the position
//! ```
//!
//! A key's *position* is 48 bits of its hash, and a slot is scanned in position order. The slot is
//! in the low bits, where cluster-aware clients expect it. Many clients store the cursor in a
//! double, which is exact only up to 2^53, so it holds just a prefix of the position. Keys that
//! share this prefix are returned in the same call.
//!
//! Slots that are *staged* (being imported, and hidden from clients) are skipped.

use core::ops::ControlFlow;

use quoris_types::{SLOT_COUNT, Slot};

use super::database::Database;
use super::key::KeyHasher;
use super::layout::Entry;
use super::table::POSITION_BITS;

/// Number of low position bits that a cursor omits.
const OMITTED_BITS: u32 = POSITION_BITS - 24;

impl Database {
    /// Calls `visit` with at least `count` entries starting at `cursor`, and returns the next
    /// cursor. Cursor 0 starts and ends a scan. An entry that exists during the whole scan is
    /// returned at least once, however the tables change.
    pub fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        hasher: &KeyHasher,
        visit: &mut dyn FnMut(&'a Entry),
    ) -> u64 {
        let mut remaining = count;
        let first_slot = (cursor % SLOT_COUNT as u64) as usize;
        for (slot, _) in self.slots.occupied(first_slot..SLOT_COUNT) {
            let from = if slot == first_slot { cursor / SLOT_COUNT as u64 } else { 0 };
            if let Some(next) = self.scan_slot(slot, from, &mut remaining, hasher, visit) {
                return next * SLOT_COUNT as u64 + slot as u64;
            }
        }
        0
    }

    /// Scans one slot from the position prefix `from`, decrementing `remaining` for each entry.
    /// Returns the prefix to continue from if entries remain.
    pub fn scan_slot<'a>(
        &'a self,
        slot: usize,
        from: u64,
        remaining: &mut usize,
        hasher: &KeyHasher,
        visit: &mut dyn FnMut(&'a Entry),
    ) -> Option<u64> {
        let (mut last_prefix, mut next_prefix) = (None, None);
        // Mask off bits that no valid cursor has.
        let from = (from << OMITTED_BITS) & ((1 << POSITION_BITS) - 1);
        if Slot::new(slot as u16).is_some_and(|slot| self.is_staged(slot)) {
            return None;
        }
        let _ = self.slots.get(slot)?.walk(from, hasher, &mut |position, entry| {
            let prefix = position >> OMITTED_BITS;
            if *remaining == 0 && last_prefix != Some(prefix) {
                next_prefix = Some(prefix);
                return ControlFlow::Break(());
            }
            last_prefix = Some(prefix);
            *remaining = remaining.saturating_sub(1);
            visit(entry);
            ControlFlow::Continue(())
        });
        next_prefix
    }
}
