//! A view of the unexpired members of a set.

use alloc::vec::Vec;
use core::ops::Range;

use super::large::SetTable;
use super::{Repr, Set};
use crate::types::packed::{Element, Encoded};

/// The members of a set that have not expired at some time.
#[derive(Clone, Copy, Debug)]
pub struct Members<'a> {
    set: &'a Set,
    now_ms: u64,
}

impl<'a> Members<'a> {
    pub(super) fn new(set: &'a Set, now_ms: u64) -> Self {
        Members { set, now_ms }
    }

    pub fn set(self) -> &'a Set {
        self.set
    }

    #[inline]
    pub fn len(self) -> usize {
        self.set.len() - self.timed().map_or(0, |large| large.count_expired(self.now_ms))
    }

    /// Whether all have expired.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        self.contains_element(Element::from_bytes(member))
    }

    #[inline]
    pub fn contains_element(self, member: Element<'_>) -> bool {
        match self.timed() {
            None => self.set.contains_element(member),
            Some(_) => self.deadline_ms(member).is_some(),
        }
    }

    /// Returns a member's expiration time. The outer `None` means it is missing or expired.
    pub fn deadline_ms(self, member: Element<'_>) -> Option<Option<u64>> {
        let Some(large) = self.timed() else {
            return self.set.contains_element(member).then_some(None);
        };
        let position = large.table.find(&Encoded::new(member))?;
        self.is_live(large, position).then(|| large.deadline_ms(position))
    }

    /// Returns whether `member` is present and has a TTL.
    pub fn expires(self, member: &[u8]) -> bool {
        self.deadline_ms(Element::from_bytes(member)).flatten().is_some()
    }

    pub fn iter(self) -> impl Iterator<Item = Element<'a>> {
        let with_expired = self.table_with_expired();
        let live = move |position| with_expired.is_none_or(|large| self.is_live(large, position));
        self.set
            .iter()
            .enumerate()
            .filter(move |(position, _)| live(*position))
            .map(|(_, member)| member)
    }

    /// Iterates over a range of storage positions, skipping expired members.
    pub fn between(self, positions: Range<usize>) -> impl Iterator<Item = Element<'a>> {
        let with_expired = self.table_with_expired();
        self.set.members_at(positions.filter(move |position| {
            with_expired.is_none_or(|large| self.is_live(large, *position))
        }))
    }

    /// Returns the members at the given indexes, each of which must be below [`Members::len`].
    pub fn at(
        self,
        indexes: impl Iterator<Item = usize> + 'a,
    ) -> impl Iterator<Item = Element<'a>> {
        let positions: Vec<usize> = match self.table_with_expired() {
            None => Vec::new(),
            Some(large) => {
                (0..self.set.len()).filter(|position| self.is_live(large, *position)).collect()
            }
        };
        self.set
            .members_at(indexes.map(move |index| positions.get(index).copied().unwrap_or(index)))
    }

    /// Returns the table if any member has a TTL.
    #[inline]
    fn timed(self) -> Option<&'a SetTable> {
        match &self.set.repr {
            Repr::Table(large) if large.is_timed() => Some(large),
            _ => None,
        }
    }

    /// Returns the table if any member has expired.
    fn table_with_expired(self) -> Option<&'a SetTable> {
        self.timed().filter(|large| large.earliest_ms().is_some_and(|at_ms| at_ms <= self.now_ms))
    }

    fn is_live(self, large: &SetTable, position: usize) -> bool {
        large.deadline_ms(position).is_none_or(|at_ms| at_ms > self.now_ms)
    }
}
