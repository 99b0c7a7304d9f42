//! Hash slots: the key-to-slot function, slot ranges and the slot ownership map.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use crc16::{State, XMODEM};
use serde::{Deserialize, Serialize};

/// The number of hash slots, fixed by the Redis Cluster protocol.
pub const SLOT_COUNT: u16 = 16384;

/// A hash slot number below [`SLOT_COUNT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Slot(u16);

/// The error for an out-of-range slot number or a reversed range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidSlot;

impl fmt::Display for InvalidSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a slot must be between 0 and 16383, and a range must not end before it starts")
    }
}

impl core::error::Error for InvalidSlot {}

impl Slot {
    /// Returns `None` unless `number` is below [`SLOT_COUNT`].
    pub const fn new(number: u16) -> Option<Self> {
        if number < SLOT_COUNT { Some(Self(number)) } else { None }
    }

    pub const fn get(self) -> u16 {
        self.0
    }
}

impl TryFrom<u16> for Slot {
    type Error = InvalidSlot;

    fn try_from(number: u16) -> Result<Self, InvalidSlot> {
        Self::new(number).ok_or(InvalidSlot)
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> Self {
        slot.0
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns the hash slot of a key: its CRC16 modulo 16384. If the key has a hash tag (a non-empty
/// part between the first `{` and the next `}`), only the tag is hashed.
pub fn key_slot(key: &[u8]) -> Slot {
    Slot(State::<XMODEM>::calculate(hash_tag_or_key(key)) % SLOT_COUNT)
}

fn hash_tag_or_key(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|byte| *byte == b'{') else { return key };
    let after = &key[open + 1..];
    match after.iter().position(|byte| *byte == b'}') {
        Some(length) if length > 0 => &after[..length],
        _ => key,
    }
}

/// An inclusive, non-empty range of slots. Serialized as `[0,5460]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(Slot, Slot)", into = "(Slot, Slot)")]
pub struct SlotRange {
    start: Slot,
    end: Slot,
}

impl SlotRange {
    pub const ALL: Self = Self { start: Slot(0), end: Slot(SLOT_COUNT - 1) };

    /// Creates the inclusive range `start..=end`.
    ///
    /// # Errors
    /// Returns an error if either number is not a slot or `end` is less than `start`.
    pub fn new(start: u16, end: u16) -> Result<Self, InvalidSlot> {
        (Slot::try_from(start)?, Slot::try_from(end)?).try_into()
    }

    pub const fn start(self) -> Slot {
        self.start
    }

    pub const fn end(self) -> Slot {
        self.end
    }

    pub const fn slot_count(self) -> u16 {
        self.end.0 - self.start.0 + 1
    }

    pub const fn contains(self, slot: Slot) -> bool {
        self.start.0 <= slot.0 && slot.0 <= self.end.0
    }

    pub fn slots(self) -> impl Iterator<Item = Slot> {
        (self.start.0..=self.end.0).map(Slot)
    }
}

impl TryFrom<(Slot, Slot)> for SlotRange {
    type Error = InvalidSlot;

    fn try_from((start, end): (Slot, Slot)) -> Result<Self, InvalidSlot> {
        if start <= end { Ok(Self { start, end }) } else { Err(InvalidSlot) }
    }
}

impl From<SlotRange> for (Slot, Slot) {
    fn from(range: SlotRange) -> Self {
        (range.start, range.end)
    }
}

/// As in `CLUSTER NODES`: `0-5460`, or `7` for a single slot.
impl fmt::Display for SlotRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.start == self.end {
            self.start.fmt(f)
        } else {
            write!(f, "{}-{}", self.start, self.end)
        }
    }
}

/// Maps each slot to its owner's index in the topology's shard list. A lookup is one array load.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SlotMap(Box<[u16]>);

const UNOWNED: u16 = u16::MAX;

impl SlotMap {
    pub(crate) fn empty() -> Self {
        Self(vec![UNOWNED; usize::from(SLOT_COUNT)].into_boxed_slice())
    }

    /// Returns the owner's index in the shard list.
    pub(crate) fn owner(&self, slot: Slot) -> Option<usize> {
        let index = self.0[usize::from(slot.0)];
        (index != UNOWNED).then_some(usize::from(index))
    }

    /// Assigns a slot to the shard at `index`, or unassigns it.
    pub(crate) fn set(&mut self, slot: Slot, index: Option<usize>) {
        let index = index.map_or(UNOWNED, |index| {
            u16::try_from(index).expect("there are fewer shards than slots")
        });
        self.0[usize::from(slot.0)] = index;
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
        for slot in SlotRange::ALL.slots() {
            let Some(owner) = self.owner(slot) else { continue };
            match ranges.last_mut() {
                Some((range, last)) if *last == owner && range.end.0 + 1 == slot.0 => {
                    range.end = slot;
                }
                _ => ranges.push((SlotRange { start: slot, end: slot }, owner)),
            }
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

/// Returns the sorted, merged ranges that cover exactly `slots`.
pub(crate) fn to_ranges(slots: impl IntoIterator<Item = Slot>) -> Vec<SlotRange> {
    let mut map = SlotMap::empty();
    slots.into_iter().for_each(|slot| map.set(slot, Some(0)));
    map.ranges().into_iter().map(|(range, _)| range).collect()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    /// The expected values are the `CLUSTER KEYSLOT` replies of Redis 7.0.15.
    #[test]
    fn key_slot_matches_redis() {
        let table: [(&str, u16); 13] = [
            ("foo", 12182),
            ("bar", 5061),
            ("", 0),
            ("123456789", 12739),
            ("{user1000}.following", 3443),
            ("{user1000}.followers", 3443),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("{}", 15257),
            ("a{", 14311),
            ("{a}", 15495),
            ("}{a}b", 15495),
        ];
        for (key, slot) in table {
            assert_eq!(key_slot(key.as_bytes()).get(), slot, "{key}");
        }
    }

    #[test]
    fn range_validates_bounds_and_order() {
        assert_eq!(SlotRange::new(0, 16383), Ok(SlotRange::ALL));
        assert_eq!(SlotRange::new(0, 16384), Err(InvalidSlot));
        assert_eq!(SlotRange::new(2, 1), Err(InvalidSlot));
        assert_eq!(SlotRange::new(7, 7).expect("in order").to_string(), "7");
        assert_eq!(SlotRange::new(7, 8).expect("in order").to_string(), "7-8");
        assert_eq!(SlotRange::ALL.slot_count(), SLOT_COUNT);
    }

    #[test]
    fn slot_map_merges_adjacent_slots_and_skips_gaps() {
        let mut map = SlotMap::empty();
        assert!(map.ranges().is_empty());
        for (number, index) in [(0, 1), (1, 1), (2, 0), (4, 0), (16383, 2)] {
            map.set(Slot(number), Some(index));
        }
        let shown = alloc::format!("{map:?}");
        assert!(shown.contains("SlotRange"), "{shown}");
        let range = |start, end| SlotRange::new(start, end).expect("in order");
        assert_eq!(
            map.ranges(),
            [(range(0, 1), 1), (range(2, 2), 0), (range(4, 4), 0), (range(16383, 16383), 2)]
        );
        assert_eq!(map.assigned_count(), 5);
        map.set(Slot(16383), None);
        map.set(Slot(4), Some(2));
        map.set(Slot(0), None);
        map.set(Slot(1), None);
        map.remove_shard(1);
        assert_eq!(map.ranges(), [(range(2, 2), 0), (range(4, 4), 1)]);
    }
}
