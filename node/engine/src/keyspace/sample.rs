//! Key sampling for eviction.
//!
//! Slots that are *staged* (being imported, and hidden from clients) are skipped.
//!
//! Unlike [`super::random_key`], the result may depend on table layout, because only the leader
//! samples. Adjacent entries are taken together, since hashing has already randomized their order.

use quoris_types::Slot;

use super::database::Database;
use super::layout::Entry;
use super::table::POSITION_BITS;

/// If fewer than one key in this many has a TTL, sampling skips slots without TTLs.
const SPARSE_TTL_RATIO: usize = 4;
/// Number of slots skipped per work unit.
const SLOTS_PER_WORK_UNIT: usize = 16;

impl Database {
    /// Calls `visit` with about `count` adjacent entries (more if a slot is large) without reading
    /// them, and returns the work units used. With `volatile_only`, the sample may include keys of
    /// which only an element has a TTL. `random_below(n)` must return a random number in `0..n`.
    pub(crate) fn sample<'a>(
        &'a self,
        count: usize,
        volatile_only: bool,
        random_below: &mut dyn FnMut(usize) -> usize,
        visit: &mut dyn FnMut(&'a Entry),
    ) -> usize {
        let is_sparse = volatile_only && self.expiring_len() < self.len() / SPARSE_TTL_RATIO;
        let Some(first_slot) = self.slot_of_nth_key(random_below(self.len().max(1))) else {
            return 0;
        };
        let (mut found, mut visited) = (0, 0);
        // Visit consecutive slots from a random one, wrapping around at most once. `next` is not
        // reduced modulo the slot count, so that it can be compared with `end`.
        let mut next = if is_sparse { random_below(self.slots.len()) } else { first_slot };
        let end = next + self.slots.len();
        while found < count && next < end {
            let index = next % self.slots.len();
            next += 1;
            if is_sparse && self.expiry_bounds.get(index) == u64::MAX {
                // No key in this slot has a TTL: skip to the next slot that has one.
                let next_with_ttl = self.expiry_bounds.next_due(index, u64::MAX - 1);
                next = next_with_ttl.map_or(next - index - 1 + self.slots.len(), |target| {
                    next - index - 1 + target
                });
                visited += 1;
                continue;
            }
            if self.slots[index].len() == 0
                || Slot::new(index as u16).is_none_or(|slot| self.is_staged(slot))
            {
                continue;
            }
            // A large slot is split into parts. Start at a random one, and continue if deletions
            // have left it nearly empty: the other slots may have no keys.
            let (table, mut taken) = (&self.slots[index], 0);
            let mut position = random_below(1 << POSITION_BITS) as u64;
            for _ in 0..count {
                let (part, next_position) = table.part_at_position(position);
                for entry in part {
                    if !volatile_only || entry.has_expiry_hint() {
                        found += 1;
                        visit(entry);
                    }
                }
                taken += part.len();
                if taken >= count.min(table.len()) {
                    break;
                }
                position = next_position.unwrap_or(0);
                visited += 1;
            }
            visited += taken;
        }
        visited + (next + self.slots.len() - end) / SLOTS_PER_WORK_UNIT + 1
    }
}
