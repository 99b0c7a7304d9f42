//! Views of a hash: the unexpired fields at a given time, and all stored fields.
//!
//! A *timed* hash is one whose representation stores a *deadline* (expiration time) per field.

use alloc::vec::Vec;
use core::ops::Range;

use super::timed::{TimedHash, TimedTable, deadline_of};
use super::unindexed::Unindexed;
use super::{Hash, Repr};
use crate::types::packed::{Element, Encoded, PackedIter};
use crate::types::table::Table;

/// A hash field with its value and expiration time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Record<'a> {
    pub field: Element<'a>,
    pub value: Element<'a>,
    /// Expiration time in milliseconds since the Unix epoch.
    pub expire_time_ms: Option<u64>,
}

impl Record<'_> {
    fn is_live(&self, now_ms: u64) -> bool {
        self.expire_time_ms.is_none_or(|at_ms| at_ms > now_ms)
    }
}

/// The fields of a hash that have not expired at some time.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a> {
    hash: &'a Hash,
    now_ms: u64,
}

impl<'a> Fields<'a> {
    pub(super) fn new(hash: &'a Hash, now_ms: u64) -> Self {
        Fields { hash, now_ms }
    }

    pub fn hash(self) -> &'a Hash {
        self.hash
    }

    #[inline]
    pub fn len(self) -> usize {
        self.hash.len() - self.expired_len()
    }

    /// Whether all have expired.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    fn expired_len(self) -> usize {
        self.hash.expired_len(self.now_ms, usize::MAX)
    }

    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Element<'a>> {
        let field = Encoded::from_bytes(field);
        let [_, value] = match &self.hash.repr {
            Repr::Listpack(entries) => entries.decode(entries.find(&field)?),
            Repr::Table(table) => table.get(table.find(&field)?),
            Repr::Unindexed(_) | Repr::Timed(_) => {
                return self.get_unexpired(&field).map(|(value, _)| value);
            }
        };
        Some(value)
    }

    #[inline]
    pub fn contains(self, field: &[u8]) -> bool {
        let field = Encoded::from_bytes(field);
        match &self.hash.repr {
            Repr::Listpack(entries) => entries.find(&field).is_some(),
            Repr::Table(table) => table.find(&field).is_some(),
            Repr::Unindexed(_) | Repr::Timed(_) => self.get_unexpired(&field).is_some(),
        }
    }

    /// Returns a field's expiration time. The outer `None` means it is missing or expired.
    pub fn expire_time_ms(self, field: &[u8]) -> Option<Option<u64>> {
        match &self.hash.repr {
            Repr::Unindexed(_) | Repr::Timed(_) => {
                self.get_unexpired(&Encoded::from_bytes(field)).map(|(_, deadline)| deadline)
            }
            _ => self.contains(field).then_some(None),
        }
    }

    fn get_unexpired(self, field: &Encoded<'_>) -> Option<(Element<'a>, Option<u64>)> {
        let found = self.hash.get_with_deadline(field);
        found.filter(|(_, deadline)| deadline.is_none_or(|at_ms| at_ms > self.now_ms))
    }

    /// Iterates over the fields and values in order.
    pub fn iter(self) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let mut records = self.hash.records();
        if self.expired_len() == 0 {
            records = records.without_deadlines();
        }
        let live = records.filter(move |record| record.is_live(self.now_ms));
        live.map(|record| (record.field, record.value))
    }

    /// Iterates over a range of storage positions, skipping expired fields.
    pub fn in_range(self, range: Range<usize>) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let records = self.hash.records().in_range(range);
        let live = records.filter(move |record| record.is_live(self.now_ms));
        live.map(|record| (record.field, record.value))
    }

    /// Returns the fields at the given indexes, each of which must be below [`Fields::len`].
    pub fn at_indexes(
        self,
        indexes: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let table = match &self.hash.repr {
            Repr::Table(table) => Some(&**table),
            Repr::Timed(timed) => match &**timed {
                TimedHash::Table(timed) if self.expired_len() == 0 => Some(&timed.table),
                _ => None,
            },
            Repr::Listpack(_) | Repr::Unindexed(_) => None,
        };
        let collected: Vec<_> = if table.is_some() { Vec::new() } else { self.iter().collect() };
        indexes.map(move |index| match table {
            Some(table) => {
                let [field, value] = table.get(index);
                (field, value)
            }
            None => collected[index],
        })
    }
}

/// Iterates over all fields of a hash, including expired ones.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    inner: RecordsIter<'a>,
    remaining: usize,
}

#[derive(Clone, Debug)]
enum RecordsIter<'a> {
    Listpack(PackedIter<'a, 2>),
    Unindexed(&'a Unindexed, PackedIter<'a, 4>),
    Table(&'a Table<2>, usize),
    TimedListpack(PackedIter<'a, 3>),
    TimedTable(&'a TimedTable, usize),
}

impl<'a> Records<'a> {
    pub(super) fn new(hash: &'a Hash) -> Self {
        let inner = match &hash.repr {
            Repr::Listpack(entries) => RecordsIter::Listpack(entries.iter()),
            Repr::Unindexed(fields) => RecordsIter::Unindexed(fields, fields.entries()),
            Repr::Table(table) => RecordsIter::Table(table, 0),
            Repr::Timed(timed) => match &**timed {
                TimedHash::Listpack(entries) => RecordsIter::TimedListpack(entries.iter()),
                TimedHash::Table(timed) => RecordsIter::TimedTable(timed, 0),
            },
        };
        Records { inner, remaining: hash.len() }
    }

    /// Skips the per-field lookup of expiration times in a table.
    fn without_deadlines(mut self) -> Self {
        if let RecordsIter::TimedTable(timed, index) = self.inner {
            self.inner = RecordsIter::Table(&timed.table, index);
        }
        self
    }

    /// Restricts the iterator to a range of positions.
    pub(crate) fn in_range(mut self, range: Range<usize>) -> Self {
        match &mut self.inner {
            RecordsIter::Table(_, index) | RecordsIter::TimedTable(_, index) => {
                *index = range.start
            }
            RecordsIter::Listpack(_)
            | RecordsIter::Unindexed(..)
            | RecordsIter::TimedListpack(_) => {
                for _ in 0..range.start {
                    self.next();
                }
            }
        }
        self.remaining = range.len();
        self
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<Record<'a>> {
        self.remaining = self.remaining.checked_sub(1)?;
        let ([field, value], expire_time_ms) = match &mut self.inner {
            RecordsIter::Listpack(entries) => (entries.next()?, None),
            RecordsIter::Unindexed(fields, entries) => return Some(fields.record(entries.next()?)),
            RecordsIter::Table(table, index) => {
                *index += 1;
                (table.get(*index - 1), None)
            }
            RecordsIter::TimedListpack(entries) => {
                let [field, value, deadline] = entries.next()?;
                ([field, value], deadline_of(deadline))
            }
            RecordsIter::TimedTable(timed, index) => {
                *index += 1;
                (timed.table.get(*index - 1), timed.expiry_index.get(*index - 1))
            }
        };
        Some(Record { field, value, expire_time_ms })
    }
}
