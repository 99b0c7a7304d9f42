//! Key sampling for eviction.
//!
//! Slots that are *staged* (being imported, and hidden from clients) are skipped.
//!
//! Unlike [`super::random_key`], the result may depend on table layout, because only the leader
//! samples. Adjacent entries are taken together, since hashing has already randomized their order.

use quoris_types::{SLOT_COUNT, Slot};

use super::database::Database;
use super::layout::Entry;
use super::table::POSITION_BITS;
use crate::rng::Rng;

/// If fewer than one key in this many has a TTL, sampling skips slots without TTLs.
const SPARSE_TTL_RATIO: usize = 4;
const SKIPS_PER_WORK_UNIT: usize = 16;
/// The search for keys with a TTL ends after this many work units, even if it has found none.
const SAMPLE_WORK_MAX: usize = 4096;
/// Maximum number of parts visited in one slot. Eviction can leave most of them empty.
const SAMPLE_PARTS_MAX: usize = 1024;

/// Adjacent keys of a database.
#[derive(Clone, Copy)]
pub(crate) struct KeyRun {
    /// The run begins in the slot of the key with this index, counting slot by slot.
    pub start: usize,
    pub len: usize,
    /// Restricts it to keys that have a TTL, or an element with one.
    pub volatile_only: bool,
}

impl Database {
    /// Calls `visit` with up to `run.len` entries without reading them, and returns the work units
    /// used.
    pub(crate) fn sample<'a>(
        &'a self,
        run: KeyRun,
        rng: &mut Rng,
        visit: &mut dyn FnMut(&'a Entry),
    ) -> usize {
        let KeyRun { start, len: count, volatile_only } = run;
        let is_sparse = volatile_only && self.expiring_len() < self.len() / SPARSE_TTL_RATIO;
        let Some(first_slot) = self.slot_of_nth_key(start) else {
            return 0;
        };
        let (mut found, mut visited) = (0, 0);
        // Visit consecutive slots, wrapping around at most once. `next` is not
        // reduced modulo the slot count, so that it can be compared with `end`.
        let mut next = if is_sparse { rng.below(SLOT_COUNT) } else { first_slot };
        let end = next + SLOT_COUNT;
        while found < count && next < end && visited < SAMPLE_WORK_MAX {
            let index = next % SLOT_COUNT;
            let candidate = if is_sparse {
                self.expiry_bounds.next_due(index, u64::MAX - 1)
            } else {
                self.slots.next_occupied(index).map(|(slot, _)| slot)
            };
            if candidate != Some(index) {
                next = end.min(next - index + candidate.unwrap_or(SLOT_COUNT));
                visited += usize::from(is_sparse);
                continue;
            }
            next += 1;
            let slot = self.sample_slot(index, count - found, volatile_only, rng, visit);
            (found, visited) = (found + slot.found, visited + slot.work);
        }
        if visited >= SAMPLE_WORK_MAX && found < count {
            // Slots whose keys with a TTL were deleted cannot be skipped. The remaining ones may
            // all be in one slot.
            let index = self.last_expiring_slot;
            visited += self.sample_slot(index, count - found, volatile_only, rng, visit).work;
        }
        visited + (next + SLOT_COUNT - end) / SKIPS_PER_WORK_UNIT + 1
    }

    /// A large slot is split into parts. This starts at a random one, and continues if deletions
    /// have left it nearly empty, because the other slots may have no keys.
    fn sample_slot<'a>(
        &'a self,
        index: usize,
        count: usize,
        volatile_only: bool,
        rng: &mut Rng,
        visit: &mut dyn FnMut(&'a Entry),
    ) -> SlotSample {
        let (mut sample, mut taken) = (SlotSample::default(), 0);
        let Some(table) = self.slots.get(index).filter(|table| table.len() > 0) else {
            return sample;
        };
        if Slot::new(index as u16).is_none_or(|slot| self.is_staged(slot)) {
            return sample;
        }
        let mut position = rng.below(1 << POSITION_BITS) as u64;
        for _ in 0..SAMPLE_PARTS_MAX {
            let (part, next_position) = table.part_at_position(position);
            let skipped = if part.len() > count - sample.found { rng.below(part.len()) } else { 0 };
            sample.work += skipped / SKIPS_PER_WORK_UNIT;
            for entry in part.iter().skip(skipped).chain(part.iter().take(skipped)) {
                if sample.found == count {
                    break;
                }
                taken += 1;
                if !volatile_only || entry.has_expiry_hint() {
                    sample.found += 1;
                    visit(entry);
                }
            }
            if taken >= count.min(table.len()) {
                break;
            }
            // Walking on would favor the keys behind empty parts, whose eviction widens the gap.
            position = next_position
                .filter(|_| !part.is_empty())
                .unwrap_or_else(|| rng.below(1 << POSITION_BITS) as u64);
            sample.work += 1;
        }
        sample.work += taken;
        sample
    }
}

#[derive(Default)]
struct SlotSample {
    /// Entries that were passed to the caller.
    found: usize,
    /// Work units used.
    work: usize,
}
