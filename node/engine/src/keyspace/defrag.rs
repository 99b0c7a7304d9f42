//! Active defragmentation: reallocates every entry, so that an allocator that fills gaps first can
//! release whole pages.
//!
//! Invariant: commands, snapshots and digests cannot observe it. Each replica therefore runs it
//! independently, and missing or revisiting an entry while tables change is harmless.

use super::Keyspace;
use super::layout::Entry;
use super::value::ValueRef;
use crate::inspect::memory_bytes;
use crate::work::Work;

/// Collections with more allocations or bytes are not moved, since they fill whole pages anyway.
const PIECES_MAX: usize = 16;
const BYTES_MAX: usize = 16 << 10;

/// Work units for one allocation and one deallocation.
const UNITS_TO_MOVE: usize = 4;

/// Position of an incremental defragmentation pass.
#[derive(Debug, Default)]
pub struct DefragPlace {
    db: usize,
    slot: usize,
    part: usize,
    bucket: usize,
}

impl Keyspace {
    /// See [`Engine::defragment`](crate::Engine::defragment).
    pub(crate) fn defragment(&mut self, place: &mut DefragPlace, work: &mut Work) -> Option<usize> {
        let mut moved = 0;
        while !work.is_over() {
            work.count(1);
            let Some(database) = self.databases.get_mut(place.db) else {
                return (moved > 0).then_some(moved);
            };
            match database.slots.get_mut(place.slot).map(|slot| slot.numbered_part(place.part)) {
                None => *place = DefragPlace { db: place.db + 1, ..DefragPlace::default() },
                Some(None) => (place.slot, place.part, place.bucket) = (place.slot + 1, 0, 0),
                Some(Some(table)) if place.bucket >= table.num_buckets() => {
                    (place.part, place.bucket) = (place.part + 1, 0);
                }
                Some(Some(table)) => {
                    let entry = table.get_bucket_mut(place.bucket);
                    if let Some(entry) = entry.filter(|entry| entry.key().len() <= BYTES_MAX) {
                        reallocate(entry, work);
                        moved += 1;
                    }
                    place.bucket += 1;
                }
            }
        }
        Some(moved)
    }
}

fn reallocate(entry: &mut Entry, work: &mut Work) {
    let pieces = match entry.value() {
        ValueRef::List(list) => list.pieces(),
        ValueRef::Set(set) => set.pieces(),
        ValueRef::SortedSet(set) => set.pieces(),
        ValueRef::Hash(hash) => hash.pieces(),
        ValueRef::String(_) => 0,
        ValueRef::Stream(_) => usize::MAX,
    };
    let bytes = (pieces <= PIECES_MAX).then(|| memory_bytes(entry));
    let bytes = bytes.filter(|bytes| *bytes <= BYTES_MAX);
    entry.reallocate(bytes.is_some());
    work.count(UNITS_TO_MOVE * (1 + bytes.map_or(0, |_| 2 * pieces)));
    work.count_bytes(bytes.unwrap_or(entry.key().len()));
}
