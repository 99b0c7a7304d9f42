//! Key sampling for eviction.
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
const SLOTS_PER_UNIT: usize = 16;

impl Database {
    /// Calls `each` with about `wanted` adjacent entries (more if a slot is large) without reading
    /// them, and returns the work units used. With `volatile_only`, the sample may include keys of
    /// which only an element has a TTL. `below(n)` must return a random number in `0..n`.
    pub(crate) fn sample<'a>(
        &'a self,
        wanted: usize,
        volatile_only: bool,
        below: &mut dyn FnMut(usize) -> usize,
        each: &mut dyn FnMut(&'a Entry),
    ) -> usize {
        let is_sparse = volatile_only && self.expiring_len() < self.len() / SPARSE_TTL_RATIO;
        let Some(first) = self.slot_of_nth(below(self.len().max(1))) else { return 0 };
        let (mut found, mut seen) = (0, 0);
        let mut next = if is_sparse { below(self.slots.len()) } else { first };
        let end = next + self.slots.len();
        while found < wanted && next < end {
            let at = next % self.slots.len();
            next += 1;
            if is_sparse && self.expiry_bounds.at(at) == u64::MAX {
                // No key in this slot has a TTL: skip to the next slot that has one.
                let jump = self.expiry_bounds.next_due(at, u64::MAX - 1);
                next = jump.map_or(next - at - 1 + self.slots.len(), |to| next - at - 1 + to);
                seen += 1;
                continue;
            }
            if self.slots[at].len() == 0 || Slot::new(at as u16).is_none_or(|it| self.is_staged(it))
            {
                continue;
            }
            let (part, _) = self.slots[at].part_from(below(1 << POSITION_BITS) as u64);
            for entry in part {
                if !volatile_only || entry.has_expiry_hint() {
                    found += 1;
                    each(entry);
                }
            }
            seen += part.len();
        }
        seen + (next + self.slots.len() - end) / SLOTS_PER_UNIT + 1
    }
}
