//! A hash in the `hashtable` encoding that has [too few fields for an index](unindexed).
//!
//! ```text
//! entry   field │ value, or its number if it is long │ 1 if it is long, or 0 │ deadline, or ""
//! ```
//!
//! A long value has an allocation of exactly its length. That of a vector is usually a size class,
//! so any header would add up to a quarter.
//!
//! Fields move and expire in the same order as in a table with an [`super::ExpiryIndex`].

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use quoris_types::size_class;

use super::Record;
use crate::types::packed::{Element, Encoded, Entries, PackedIter};
use crate::types::{Expiry, unindexed};

const LONG_VALUE_BYTES_MIN: usize = 256;

#[derive(Clone, Debug)]
pub(super) struct Unindexed {
    entries: Entries<4>,
    /// An empty one is unused.
    long_values: Box<[Box<[u8]>]>,
    /// Whether any field has a TTL, which saves reading them all.
    is_timed: bool,
    /// For the table that this may become.
    seed: [u8; 16],
}

impl Unindexed {
    pub fn new(seed: [u8; 16]) -> Self {
        Unindexed { entries: Entries::default(), long_values: [].into(), is_timed: false, seed }
    }

    pub fn seed(&self) -> [u8; 16] {
        self.seed
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub fn is_timed(&self) -> bool {
        self.is_timed
    }

    pub fn get(&self, field: &Encoded<'_>) -> Option<Record<'_>> {
        Some(self.record(self.entries.decode(self.entries.find(field)?)))
    }

    /// Iterates over the entries, which [`Unindexed::record`] decodes.
    pub fn entries(&self) -> PackedIter<'_, 4> {
        self.entries.iter()
    }

    pub fn record<'a>(&'a self, entry: [Element<'a>; 4]) -> Record<'a> {
        let [field, value, _, deadline] = entry;
        let long_value = long_number(entry).map(|number| Element::Bytes(&self.long_values[number]));
        Record { field, value: long_value.unwrap_or(value), expire_time_ms: deadline_of(deadline) }
    }

    /// Sets a field and returns whether it is new. If it needs an index, returns `None` and changes
    /// nothing.
    pub fn put(
        &mut self,
        field: &Encoded<'_>,
        value: &Encoded<'_>,
        expiry: Expiry,
    ) -> Option<bool> {
        let found = self.entries.find(field);
        let mut len = self.len() + 1;
        let mut bytes = self.byte_len() + field.len() + value.len();
        let mut expire_time_ms = expiry.at_ms();
        if let Some(range) = &found {
            let old = self.record(self.entries.decode(range.clone()));
            len -= 1;
            bytes -= field.len() + Encoded::new(old.value).len();
            if expiry == Expiry::Keep {
                expire_time_ms = old.expire_time_ms;
            }
        }
        if !unindexed::fits(len, bytes) {
            return None;
        }
        if let Some(range) = &found {
            self.free_long_value(range.clone());
        }
        let (_, text) = value.parts();
        let is_long = text.len() >= LONG_VALUE_BYTES_MIN;
        let value = if is_long { integer(self.store_long_value(text) as i64) } else { *value };
        let entry = [*field, value, integer(is_long.into()), encode_deadline(expire_time_ms)];
        match &found {
            Some(range) => self.entries.overwrite(range.clone(), &entry),
            None => self.entries.push(&entry),
        }
        self.update_is_timed(expire_time_ms);
        Some(found.is_none())
    }

    /// Sets or clears the expiration time of a field, if it exists.
    pub fn set_expire_time(&mut self, field: &Encoded<'_>, expire_time_ms: Option<u64>) {
        if let Some(range) = self.entries.find(field) {
            self.entries.replace_last(range, &encode_deadline(expire_time_ms));
            self.update_is_timed(expire_time_ms);
        }
    }

    /// Removes a field, if it exists, and replaces it with the last one.
    pub fn remove(&mut self, field: &Encoded<'_>) {
        if let Some(range) = self.entries.find(field) {
            self.swap_remove(range);
        }
    }

    /// Not inlined, because writes to keys of any type reach the caller.
    #[inline(never)]
    pub fn earliest_ms(&self) -> Option<u64> {
        self.deadlines().min().map(|(at_ms, _)| at_ms)
    }

    pub fn count_expired(&self, now_ms: u64) -> usize {
        self.deadlines().filter(|(at_ms, _)| *at_ms <= now_ms).count()
    }

    /// Returns the field with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        let [field, ..] = self.entries.decode(self.find_expired(now_ms)?);
        Some(field.to_vec())
    }

    /// Removes up to `limit` expired fields, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> usize {
        let mut removed = 0;
        while removed < limit
            && let Some(range) = self.find_expired(now_ms)
        {
            self.swap_remove(range);
            removed += 1;
        }
        removed
    }

    /// The size of the entries and the long values.
    pub fn byte_len(&self) -> usize {
        self.entries.byte_len() + self.long_values.iter().map(|value| value.len()).sum::<usize>()
    }

    pub fn heap_bytes(&self) -> usize {
        let used = self.long_values.iter().filter(|value| !value.is_empty());
        let long_bytes: usize = used.map(|value| size_class(value.len())).sum();
        self.entries.heap_bytes() + size_of_val(&*self.long_values) + long_bytes
    }

    /// Four long values count as one. More would pass for a large value, of which a write to a clone
    /// copies only a part.
    pub fn allocation_count(&self) -> usize {
        1 + self.long_values.len() / 4
    }

    /// Iterates over the expiration times and positions of the fields that have one.
    fn deadlines(&self) -> impl Iterator<Item = (u64, usize)> {
        let entries = self.entries.iter().take(if self.is_timed { self.len() } else { 0 });
        let timed = |(position, [.., deadline]): (usize, [Element<'_>; 4])| {
            Some((deadline_of(deadline)?, position))
        };
        entries.enumerate().filter_map(timed)
    }

    fn find_expired(&self, now_ms: u64) -> Option<Range<usize>> {
        let (_, position) = self.deadlines().min().filter(|(at_ms, _)| *at_ms <= now_ms)?;
        Some(self.entries.range_of(position))
    }

    /// Must follow each change. `written_ms` is the expiration time that it has set.
    fn update_is_timed(&mut self, written_ms: Option<u64>) {
        self.is_timed = written_ms.is_some() || self.deadlines().next().is_some();
    }

    fn swap_remove(&mut self, range: Range<usize>) {
        self.free_long_value(range.clone());
        self.entries.swap_remove(range);
        self.update_is_timed(None);
    }

    /// Returns the number of the value.
    fn store_long_value(&mut self, text: &[u8]) -> usize {
        let unused = self.long_values.iter().position(|value| value.is_empty());
        let number = unused.unwrap_or(self.long_values.len());
        if unused.is_none() {
            let old = core::mem::take(&mut self.long_values);
            self.long_values = old.into_iter().chain([Box::default()]).collect();
        }
        self.long_values[number] = text.into();
        number
    }

    fn free_long_value(&mut self, range: Range<usize>) {
        if let Some(number) = long_number(self.entries.decode(range)) {
            self.long_values[number] = Box::default();
        }
    }
}

/// Returns the number of an entry's value, if it is long.
fn long_number(entry: [Element<'_>; 4]) -> Option<usize> {
    match entry {
        [_, Element::Integer(number), Element::Integer(1), _] => Some(number as usize),
        _ => None,
    }
}

fn integer(value: i64) -> Encoded<'static> {
    Encoded::new(Element::Integer(value))
}

fn encode_deadline(expire_time_ms: Option<u64>) -> Encoded<'static> {
    expire_time_ms.map_or(Encoded::new(Element::Bytes(&[])), |at_ms| integer(at_ms as i64))
}

fn deadline_of(element: Element<'_>) -> Option<u64> {
    if let Element::Integer(at_ms) = element { Some(at_ms as u64) } else { None }
}
