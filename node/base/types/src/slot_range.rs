//! A range of hash slots, and its text form.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::slot::{InvalidSlot, SLOT_COUNT, Slot};

/// An inclusive, non-empty range of slots. Serialized as `[0,5460]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(Slot, Slot)", into = "(Slot, Slot)")]
pub struct SlotRange {
    start: Slot,
    end: Slot,
}

impl SlotRange {
    pub const ALL: Self = Self { start: Slot(0), end: Slot(SLOT_COUNT as u16 - 1) };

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

/// Parses `first-last` or a single slot.
impl FromStr for SlotRange {
    type Err = InvalidSlot;

    fn from_str(text: &str) -> Result<Self, InvalidSlot> {
        let (start, end) = text.split_once('-').unwrap_or((text, text));
        let number = |text: &str| text.parse().map_err(|_| InvalidSlot);
        Self::new(number(start)?, number(end)?)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn range_validates_bounds_and_order() {
        assert_eq!(SlotRange::new(0, 16383), Ok(SlotRange::ALL));
        assert_eq!(SlotRange::new(0, 16384), Err(InvalidSlot));
        assert_eq!(SlotRange::new(2, 1), Err(InvalidSlot));
        assert_eq!(SlotRange::new(7, 7).expect("the range is valid").to_string(), "7");
        assert_eq!(SlotRange::new(7, 8).expect("the range is valid").to_string(), "7-8");
        assert_eq!(usize::from(SlotRange::ALL.slot_count()), SLOT_COUNT);
    }
}
