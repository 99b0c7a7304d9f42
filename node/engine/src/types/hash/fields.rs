//! Views of a hash: the unexpired fields at a given time, and all stored fields.

use alloc::vec::Vec;
use core::ops::Range;

use super::timed::{Timed, TimedTable, deadline_of};
use super::{Form, Hash};
use crate::types::packed::{Element, Encoded, PackedIter};
use crate::types::table::Table;

/// A hash field with its value and expiration time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Record<'a> {
    pub field: Element<'a>,
    pub value: Element<'a>,
    /// Expiration time in milliseconds since the Unix epoch.
    pub deadline_ms: Option<u64>,
}

impl Record<'_> {
    fn is_live(&self, now_ms: u64) -> bool {
        self.deadline_ms.is_none_or(|at_ms| at_ms > now_ms)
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
        self.hash.len() - self.expired()
    }

    /// Whether all have expired.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    fn expired(self) -> usize {
        match &self.hash.form {
            Form::Compact(_) | Form::Table(_) => 0,
            Form::Timed(timed) => timed.expired(self.now_ms, usize::MAX),
        }
    }

    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Element<'a>> {
        let field = Encoded::of(field);
        let [_, value] = match &self.hash.form {
            Form::Compact(entries) => entries.at(entries.find(&field)?),
            Form::Table(table) => table.get(table.find(&field)?),
            Form::Timed(_) => return self.live(&field).map(|(value, _)| value),
        };
        Some(value)
    }

    #[inline]
    pub fn contains(self, field: &[u8]) -> bool {
        let field = Encoded::of(field);
        match &self.hash.form {
            Form::Compact(entries) => entries.find(&field).is_some(),
            Form::Table(table) => table.find(&field).is_some(),
            Form::Timed(_) => self.live(&field).is_some(),
        }
    }

    /// Returns a field's expiration time. The outer `None` means it is missing or expired.
    pub fn deadline_ms(self, field: &[u8]) -> Option<Option<u64>> {
        match &self.hash.form {
            Form::Timed(_) => self.live(&Encoded::of(field)).map(|(_, deadline)| deadline),
            _ => self.contains(field).then_some(None),
        }
    }

    fn live(self, field: &Encoded<'_>) -> Option<(Element<'a>, Option<u64>)> {
        let Form::Timed(timed) = &self.hash.form else { return None };
        timed.get(field).filter(|(_, deadline)| deadline.is_none_or(|at_ms| at_ms > self.now_ms))
    }

    /// Iterates over the fields and values in order.
    pub fn iter(self) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let mut records = self.hash.records();
        if self.expired() == 0 {
            records = records.without_deadlines();
        }
        let live = records.filter(move |record| record.is_live(self.now_ms));
        live.map(|record| (record.field, record.value))
    }

    /// Iterates over a range of storage positions, skipping expired fields.
    pub fn between(self, places: Range<usize>) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let records = self.hash.records().between(places);
        let live = records.filter(move |record| record.is_live(self.now_ms));
        live.map(|record| (record.field, record.value))
    }

    /// Returns the fields at the given indexes, each of which must be below [`Fields::len`].
    pub fn at(
        self,
        numbers: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let table = match &self.hash.form {
            Form::Table(table) => Some(&**table),
            Form::Timed(timed) => match &**timed {
                Timed::Table(timed) if self.expired() == 0 => Some(&timed.table),
                _ => None,
            },
            Form::Compact(_) => None,
        };
        let walked: Vec<_> = if table.is_some() { Vec::new() } else { self.iter().collect() };
        numbers.map(move |at| match table {
            Some(table) => {
                let [field, value] = table.get(at);
                (field, value)
            }
            None => walked[at],
        })
    }
}

/// Iterates over all fields of a hash, including expired ones.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    walk: Walk<'a>,
    left: usize,
}

#[derive(Clone, Debug)]
enum Walk<'a> {
    Compact(PackedIter<'a, 2>),
    Table(&'a Table<2>, usize),
    TimedCompact(PackedIter<'a, 3>),
    TimedTable(&'a TimedTable, usize),
}

impl<'a> Records<'a> {
    pub(super) fn of(hash: &'a Hash) -> Self {
        let walk = match &hash.form {
            Form::Compact(entries) => Walk::Compact(entries.iter()),
            Form::Table(table) => Walk::Table(table, 0),
            Form::Timed(timed) => match &**timed {
                Timed::Compact(entries) => Walk::TimedCompact(entries.iter()),
                Timed::Table(timed) => Walk::TimedTable(timed, 0),
            },
        };
        Records { walk, left: hash.len() }
    }

    /// Skips the per-field lookup of expiration times in a table.
    fn without_deadlines(mut self) -> Self {
        if let Walk::TimedTable(timed, at) = self.walk {
            self.walk = Walk::Table(&timed.table, at);
        }
        self
    }

    /// Restricts the iterator to a range of positions.
    pub(crate) fn between(mut self, places: Range<usize>) -> Self {
        match &mut self.walk {
            Walk::Table(_, at) | Walk::TimedTable(_, at) => *at = places.start,
            Walk::Compact(_) | Walk::TimedCompact(_) => {
                for _ in 0..places.start {
                    self.next();
                }
            }
        }
        self.left = places.len();
        self
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<Record<'a>> {
        self.left = self.left.checked_sub(1)?;
        let ([field, value], deadline_ms) = match &mut self.walk {
            Walk::Compact(entries) => (entries.next()?, None),
            Walk::Table(table, at) => {
                *at += 1;
                (table.get(*at - 1), None)
            }
            Walk::TimedCompact(entries) => {
                let [field, value, deadline] = entries.next()?;
                ([field, value], deadline_of(deadline))
            }
            Walk::TimedTable(timed, at) => {
                *at += 1;
                (timed.table.get(*at - 1), timed.deadlines.of(*at - 1))
            }
        };
        Some(Record { field, value, deadline_ms })
    }
}
