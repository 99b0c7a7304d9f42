//! A bitmap of hash slots.

use alloc::boxed::Box;
use core::fmt;

use crate::slot::{SLOT_COUNT, Slot};
use crate::slot_range::SlotRange;

const WORD_BITS: usize = 64;

#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    words: Box<[u64; SLOT_COUNT / WORD_BITS]>,
}

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet { words: Box::new([0; SLOT_COUNT / WORD_BITS]) }
    }
}

impl SlotSet {
    pub fn all() -> Self {
        SlotSet { words: Box::new([u64::MAX; SLOT_COUNT / WORD_BITS]) }
    }

    /// Adds a slot and returns whether it was new.
    pub fn insert(&mut self, slot: Slot) -> bool {
        let is_new = !self.contains(slot);
        self.words[slot.index() / WORD_BITS] |= 1 << (slot.index() % WORD_BITS);
        is_new
    }

    pub fn insert_all(&mut self, other_set: &SlotSet) {
        self.words.iter_mut().zip(&*other_set.words).for_each(|(word, other)| *word |= other);
    }

    pub fn remove_all(&mut self, other_set: &SlotSet) {
        self.words.iter_mut().zip(&*other_set.words).for_each(|(word, other)| *word &= !other);
    }

    pub fn is_subset(&self, other_set: &SlotSet) -> bool {
        self.words.iter().zip(&*other_set.words).all(|(word, other)| word & !other == 0)
    }

    /// Removes a slot and returns whether it was present.
    pub fn remove(&mut self, slot: Slot) -> bool {
        let was_present = self.contains(slot);
        self.words[slot.index() / WORD_BITS] &= !(1 << (slot.index() % WORD_BITS));
        was_present
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.words[slot.index() / WORD_BITS] >> (slot.index() % WORD_BITS) & 1 == 1
    }

    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the lowest slot in the set that is at least `number`.
    pub fn first_from(&self, number: u16) -> Option<Slot> {
        let first = usize::from(number) / WORD_BITS;
        let found = self.words.iter().enumerate().skip(first).find_map(|(index, word)| {
            let skipped = if index == first { usize::from(number) % WORD_BITS } else { 0 };
            let word = word >> skipped << skipped;
            (word != 0).then(|| index * WORD_BITS + word.trailing_zeros() as usize)
        });
        found.and_then(|number| Slot::new(number as u16))
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.words.iter().enumerate().flat_map(|(index, word)| {
            let mut remaining = *word;
            core::iter::from_fn(move || {
                let bit = remaining.trailing_zeros() as usize;
                remaining &= remaining.wrapping_sub(1);
                (bit < WORD_BITS).then(|| Slot::new((index * WORD_BITS + bit) as u16)).flatten()
            })
        })
    }

    /// Iterates over the maximal inclusive ranges in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = SlotRange> + '_ {
        let mut slots = self.iter().peekable();
        core::iter::from_fn(move || {
            let first = slots.next()?;
            let mut last = first;
            while let Some(next) = slots.next_if(|slot| slot.number() == last.number() + 1) {
                last = next;
            }
            (first, last).try_into().ok()
        })
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = SlotSet::default();
        slots.into_iter().for_each(|slot| {
            set.insert(slot);
        });
        set
    }
}

impl fmt::Display for SlotSet {
    /// `0-100 200 300-400`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, range) in self.ranges().enumerate() {
            let space = if index > 0 { " " } else { "" };
            write!(f, "{space}{range}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

impl SlotSet {
    /// Adds a range written as `first-last`, or a single slot. Returns `None` without changes if
    /// the text is invalid.
    pub fn add_range(&mut self, text: &str) -> Option<()> {
        let range: SlotRange = text.parse().ok()?;
        let (first, last) = (range.start().index(), range.end().index());
        for index in first / WORD_BITS..=last / WORD_BITS {
            let below = first.saturating_sub(index * WORD_BITS);
            let above = ((index + 1) * WORD_BITS - 1).saturating_sub(last);
            self.words[index] |= u64::MAX << below & u64::MAX >> above;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn a_range_adds_exactly_its_slots() {
        for (start, end) in [(0, 0), (3, 63), (63, 64), (64, 127), (70, 300), (0, 16383)] {
            let (range, mut set) = (SlotRange::new(start, end).unwrap(), SlotSet::default());
            set.add_range(&range.to_string()).unwrap();
            assert_eq!(set, range.slots().collect());
        }
    }

    #[test]
    fn ranges_round_trip_through_text() {
        let mut set = SlotSet::default();
        for range in ["0-70", "100", "16000-16383", "71"] {
            set.add_range(range).expect("the range is valid");
        }
        assert_eq!(set.to_string(), "0-71 100 16000-16383");
        assert_eq!(set.len(), 72 + 1 + 384);
        assert_eq!(set.iter().collect::<SlotSet>(), set);
        for (from, first) in [(0, 0), (71, 71), (72, 100), (101, 16000), (16383, 16383)] {
            assert_eq!(set.first_from(from).map(Slot::number), Some(first));
        }
        assert_eq!(set.first_from(16384), None);
        let before = set.clone();
        for range in ["", "-", "5-", "-5", "7-6", "16384", "0-16384", "a", "1-2-3", "+1"] {
            let result = set.add_range(range);
            assert!(result.is_none() || range == "+1", "{range}");
        }
        assert_eq!(set, before);
        assert!(SlotSet::default().to_string().is_empty());
    }

    #[test]
    fn insert_and_remove_report_changes() {
        let slot = Slot::new(64).expect("the slot number is in range");
        let mut set: SlotSet = [slot].into_iter().collect();
        assert!(!set.insert(slot) && set.contains(slot) && !set.is_empty());
        assert!(set.remove(slot) && !set.remove(slot) && set.is_empty());
    }
}
