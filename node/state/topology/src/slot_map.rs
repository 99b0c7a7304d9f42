//! The slot ownership map.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use quoris_types::{SLOT_COUNT, Slot, SlotRange};

/// Maps each slot to its owner's index in the topology's shard list. A lookup is one array load.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SlotMap(Box<[u16]>);

const UNOWNED: u16 = u16::MAX;

impl Default for SlotMap {
    fn default() -> Self {
        Self(vec![UNOWNED; SLOT_COUNT].into_boxed_slice())
    }
}

impl SlotMap {
    /// Returns the owner's index in the shard list.
    pub(crate) fn owner(&self, slot: Slot) -> Option<usize> {
        let index = self.0[slot.index()];
        (index != UNOWNED).then_some(usize::from(index))
    }

    /// Assigns a slot to the shard at `index`, or unassigns it.
    pub(crate) fn set(&mut self, slot: Slot, index: Option<usize>) {
        let index = index.map_or(UNOWNED, |index| {
            u16::try_from(index).expect("there are fewer shards than slots")
        });
        self.0[slot.index()] = index;
    }

    /// Decrements the indexes above `removed` after that shard has been removed from the list.
    /// Panics if it still owns a slot.
    pub(crate) fn remove_shard(&mut self, removed: usize) {
        for index in &mut self.0 {
            assert!(usize::from(*index) != removed, "a shard that owns slots was removed");
            if *index != UNOWNED && usize::from(*index) > removed {
                *index -= 1;
            }
        }
    }

    /// Returns the maximal ranges that have one owner, in slot order. Unowned slots are omitted.
    pub(crate) fn ranges(&self) -> Vec<(SlotRange, usize)> {
        let mut ranges: Vec<(SlotRange, usize)> = Vec::new();
        for slot in Slot::all() {
            let Some(owner) = self.owner(slot) else { continue };
            let extended = ranges.pop_if(|(range, last_owner)| {
                *last_owner == owner && range.end().index() + 1 == slot.index()
            });
            let start = extended.map_or(slot, |(range, _)| range.start());
            ranges.push((
                (start, slot).try_into().expect("the slots are visited in ascending order"),
                owner,
            ));
        }
        ranges
    }

    pub(crate) fn assigned_count(&self) -> u16 {
        self.0.iter().filter(|index| **index != UNOWNED).count() as u16
    }
}

/// Prints ranges instead of 16384 entries, to keep assertion failures readable.
impl fmt::Debug for SlotMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.ranges();
        f.debug_map().entries(ranges.iter().map(|(range, index)| (range, index))).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_map_merges_adjacent_slots_and_skips_gaps() {
        let slot = |number| Slot::new(number).expect("the slot number is in range");
        let mut map = SlotMap::default();
        assert!(map.ranges().is_empty());
        for (number, index) in [(0, 1), (1, 1), (2, 0), (4, 0), (16383, 2)] {
            map.set(slot(number), Some(index));
        }
        let debug_text = alloc::format!("{map:?}");
        assert!(debug_text.contains("SlotRange"), "{debug_text}");
        let range = |start, end| SlotRange::new(start, end).expect("the range is valid");
        assert_eq!(
            map.ranges(),
            [(range(0, 1), 1), (range(2, 2), 0), (range(4, 4), 0), (range(16383, 16383), 2)]
        );
        assert_eq!(map.assigned_count(), 5);
        map.set(slot(16383), None);
        map.set(slot(4), Some(2));
        map.set(slot(0), None);
        map.set(slot(1), None);
        map.remove_shard(1);
        assert_eq!(map.ranges(), [(range(2, 2), 0), (range(4, 4), 1)]);
    }
}
