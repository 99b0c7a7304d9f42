//! Active defragmentation: reallocates every entry, so that an allocator that fills gaps first can
//! release whole pages.
//!
//! Invariant: commands, snapshots and digests cannot observe it. Each replica therefore runs it
//! independently, and missing or revisiting an entry while tables change is harmless.

use super::Keyspace;
use super::layout::Entry;
use super::value::ValueRef;
use crate::types::{Hash, Set, SortedSet, unindexed};
use crate::work::{UNITS_PER_MOVE, WorkBudget};

/// Collections with more allocations or bytes are not moved in one step. Only their elements are
/// moved, over several. An unindexed one has no such steps, so it must fit with its spare capacity.
const ALLOCATIONS_MAX: usize = 16;
const BYTES_MAX: usize = 2 * unindexed::BYTES_MAX;

/// Position of an incremental defragmentation pass.
#[derive(Debug, Default)]
pub struct DefragCursor {
    db: usize,
    slot: usize,
    /// Index of the sub-table within the slot; a large slot is split into several.
    part: usize,
    bucket: usize,
    /// Position within the collection in that bucket.
    element: usize,
}

impl Keyspace {
    /// Reallocates entries from `cursor` until `work` is exhausted. Returns how many were moved, or
    /// `None` once the pass is complete. See [`Engine::defragment`](crate::Engine::defragment).
    pub(crate) fn defragment(
        &mut self,
        cursor: &mut DefragCursor,
        work: &mut WorkBudget,
    ) -> Option<usize> {
        let mut moved = 0;
        while !work.is_exhausted() {
            work.charge(1);
            let Some(database) = self.databases[..usize::from(self.used_count)].get_mut(cursor.db)
            else {
                return (moved > 0).then_some(moved);
            };
            database.count_last_borrowed();
            let slot = database.slots.next_occupied(cursor.slot).map(|(slot, _)| slot);
            if let Some(slot) = slot.filter(|slot| *slot != cursor.slot) {
                *cursor = DefragCursor { db: cursor.db, slot, ..DefragCursor::default() };
            }
            let table = slot.and_then(|slot| database.slots.get_mut(slot));
            match table.map(|table| table.part_by_index(cursor.part)) {
                None => *cursor = DefragCursor { db: cursor.db + 1, ..DefragCursor::default() },
                Some(None) => (cursor.slot, cursor.part, cursor.bucket) = (cursor.slot + 1, 0, 0),
                Some(Some(table)) if cursor.bucket >= table.num_buckets() => {
                    (cursor.part, cursor.bucket) = (cursor.part + 1, 0);
                }
                Some(Some(table)) => {
                    let entry = table.get_bucket_mut(cursor.bucket);
                    let from = core::mem::take(&mut cursor.element);
                    if let Some(entry) = entry.filter(|entry| entry.key().len() <= BYTES_MAX) {
                        if let Some(next) = move_elements(entry, from, work) {
                            cursor.element = next;
                            continue;
                        }
                        database.totals.subtract(entry);
                        reallocate(entry, work);
                        database.totals.add(entry);
                        // A search index releases the old storage when it takes the new.
                        database.feed.record(entry);
                        moved += 1;
                    }
                    cursor.bucket += 1;
                }
            }
        }
        Some(moved)
    }
}

/// Returns the position at which `work` has run out, if it has. The size of the entry is unchanged.
fn move_elements(entry: &mut Entry, from: usize, work: &mut WorkBudget) -> Option<usize> {
    match entry.value() {
        ValueRef::Hash(_) => entry.collection_mut::<Hash>()?.defragment(from, work),
        ValueRef::Set(_) => entry.collection_mut::<Set>()?.defragment(from, work),
        ValueRef::SortedSet(_) => entry.collection_mut::<SortedSet>()?.defragment(from, work),
        ValueRef::String(_) | ValueRef::List(_) | ValueRef::Boxed(_) => None,
    }
}

fn reallocate(entry: &mut Entry, work: &mut WorkBudget) {
    let allocations = match entry.value() {
        ValueRef::List(list) => list.allocation_count(),
        ValueRef::Set(set) => set.allocation_count(),
        ValueRef::SortedSet(set) => set.allocation_count(),
        ValueRef::Hash(hash) => hash.allocation_count(),
        ValueRef::String(_) => 0,
        ValueRef::Boxed(boxed) => boxed.0.allocation_count(),
    };
    let bytes = (allocations <= ALLOCATIONS_MAX).then(|| entry.memory_bytes());
    let bytes = bytes.filter(|bytes| *bytes <= BYTES_MAX);
    entry.reallocate(bytes.is_some());
    if bytes.is_some()
        && let Some(hash) = entry.collection_mut::<Hash>()
    {
        hash.unshare();
    }
    work.charge(UNITS_PER_MOVE * (1 + bytes.map_or(0, |_| 2 * allocations)));
    work.charge_bytes(bytes.unwrap_or(entry.key().len()));
}
