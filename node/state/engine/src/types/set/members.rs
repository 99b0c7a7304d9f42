//! A view of the unexpired members of a set. A member's *deadline* is its expiration time in
//! milliseconds since the Unix epoch.

use alloc::vec::Vec;
use core::ops::Range;

use super::set_table::SetTable;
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
        self.set.len()
            - self.table_with_ttls().map_or(0, |set_table| set_table.count_expired(self.now_ms))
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
        match self.table_with_ttls() {
            None => self.set.contains_element(member),
            Some(_) => self.expire_time_ms(member).is_some(),
        }
    }

    /// Returns a member's expiration time. The outer `None` means it is missing or expired.
    pub fn expire_time_ms(self, member: Element<'_>) -> Option<Option<u64>> {
        let Some(set_table) = self.table_with_ttls() else {
            return self.set.contains_element(member).then_some(None);
        };
        let position = set_table.table.find(&Encoded::new(member))?;
        self.is_live(set_table, position).then(|| set_table.expire_time_ms(position))
    }

    /// Returns whether `member` is present and has a TTL.
    pub fn has_ttl(self, member: &[u8]) -> bool {
        self.expire_time_ms(Element::from_bytes(member)).flatten().is_some()
    }

    pub fn iter(self) -> impl Iterator<Item = Element<'a>> {
        let with_expired = self.table_with_expired();
        let live =
            move |position| with_expired.is_none_or(|set_table| self.is_live(set_table, position));
        self.set
            .iter()
            .enumerate()
            .filter(move |(position, _)| live(*position))
            .map(|(_, member)| member)
    }

    /// Iterates over a range of storage positions, skipping expired members.
    pub fn in_range(self, positions: Range<usize>) -> impl Iterator<Item = Element<'a>> {
        let with_expired = self.table_with_expired();
        self.set.members_at(positions.filter(move |position| {
            with_expired.is_none_or(|set_table| self.is_live(set_table, *position))
        }))
    }

    /// Returns the members at the given indexes, each of which must be below [`Members::len`].
    pub fn at_indexes(
        self,
        indexes: impl Iterator<Item = usize> + 'a,
    ) -> impl Iterator<Item = Element<'a>> {
        let positions: Vec<usize> = match self.table_with_expired() {
            None => Vec::new(),
            Some(set_table) => {
                (0..self.set.len()).filter(|position| self.is_live(set_table, *position)).collect()
            }
        };
        self.set
            .members_at(indexes.map(move |index| positions.get(index).copied().unwrap_or(index)))
    }

    /// Returns the table if any member has a TTL.
    #[inline]
    fn table_with_ttls(self) -> Option<&'a SetTable> {
        match &self.set.repr {
            Repr::Table(set_table) if set_table.is_timed() => Some(set_table),
            _ => None,
        }
    }

    /// Returns the table if any member has expired.
    fn table_with_expired(self) -> Option<&'a SetTable> {
        self.table_with_ttls()
            .filter(|set_table| set_table.earliest_ms().is_some_and(|at_ms| at_ms <= self.now_ms))
    }

    fn is_live(self, set_table: &SetTable, position: usize) -> bool {
        set_table.expire_time_ms(position).is_none_or(|at_ms| at_ms > self.now_ms)
    }
}
