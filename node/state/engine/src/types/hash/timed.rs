//! The listpack and the table of a *timed* hash, one with field TTLs. A field's *deadline* is its
//! expiration time in milliseconds since the Unix epoch.
//!
//! A small one is a listpack of triples: field, value and deadline (0 for none). As in Redis 7.4,
//! fields with a TTL come first, sorted by deadline. Removal therefore shifts instead of swapping,
//! and the order still depends only on the history. A large one is an ordinary table plus an
//! [`ExpiryIndex`].

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::expiry_index::ExpiryIndex;
use crate::types::Expiry;
use crate::types::packed::{Element, Encoded, Entries};
use crate::types::table::Table;

/// A hash with field TTLs.
#[derive(Clone, Debug)]
pub(super) enum TimedHash {
    Listpack(Entries<3>),
    Table(Box<TimedTable>),
}

/// A table and the expiration times of its entries.
#[derive(Clone, Debug)]
pub(super) struct TimedTable {
    /// Fields and values.
    pub table: Table<2>,
    pub expiry_index: ExpiryIndex,
}

impl TimedHash {
    /// Converts a listpack hash. No field has a TTL.
    pub fn from_listpack(entries: &Entries<2>) -> TimedHash {
        let mut timed = Entries::default();
        for [field, value] in entries.iter() {
            timed.push(&[field, value, Element::Integer(0)].map(Encoded::new));
        }
        TimedHash::Listpack(timed)
    }

    /// Converts a table. No field has a TTL.
    pub fn from_table(table: Table<2>) -> TimedHash {
        TimedHash::Table(Box::new(TimedTable { table, expiry_index: ExpiryIndex::default() }))
    }

    pub fn len(&self) -> usize {
        match self {
            TimedHash::Listpack(entries) => entries.len(),
            TimedHash::Table(timed) => timed.table.len(),
        }
    }

    /// Returns a field's value and expiration time.
    pub fn get(&self, field: &Encoded<'_>) -> Option<(Element<'_>, Option<u64>)> {
        match self {
            TimedHash::Listpack(entries) => {
                let [_, value, deadline] = entries.decode(entries.find(field)?);
                Some((value, deadline_of(deadline)))
            }
            TimedHash::Table(timed) => {
                let position = timed.table.find(field)?;
                let [_, value] = timed.table.get(position);
                Some((value, timed.expiry_index.get(position)))
            }
        }
    }

    /// Sets a field; true if it is new.
    pub fn put(&mut self, field: &Encoded<'_>, value: &Encoded<'_>, expiry: Expiry) -> bool {
        match self {
            TimedHash::Listpack(entries) => {
                let Some(range) = entries.find(field) else {
                    insert_sorted(entries, field, value, expiry.at_ms());
                    return true;
                };
                let [_, _, old] = entries.decode(range.clone());
                let (old, offset) = (deadline_of(old), range.start);
                let new = if expiry == Expiry::Keep { old } else { expiry.at_ms() };
                entries.remove(range);
                if new == old {
                    insert_at_offset(entries, offset, field, value, new);
                } else {
                    insert_sorted(entries, field, value, new);
                }
                false
            }
            TimedHash::Table(timed) => {
                let TimedTable { table, expiry_index } = &mut **timed;
                let found = table.find(field);
                let position = found.unwrap_or(table.len());
                match found {
                    Some(position) => table.replace(position, value),
                    None => table.push(&[*field, *value]),
                }
                if expiry != Expiry::Keep {
                    expiry_index.set(position, expiry.at_ms());
                }
                found.is_none()
            }
        }
    }

    /// Appends a field. Returns false for a duplicate, which only a table detects.
    pub fn append_unchecked(
        &mut self,
        entry: &[Encoded<'_>; 2],
        expire_time_ms: Option<u64>,
    ) -> bool {
        let [field, value] = *entry;
        match self {
            TimedHash::Listpack(entries) => {
                insert_at_offset(entries, entries.byte_len(), &field, &value, expire_time_ms)
            }
            TimedHash::Table(timed) => {
                let TimedTable { table, expiry_index } = &mut **timed;
                if !table.append(entry) {
                    return false;
                }
                expiry_index.set(table.len() - 1, expire_time_ms);
            }
        }
        true
    }

    /// Sets or clears the expiration time of an existing field.
    pub fn set_expire_time(&mut self, field: &Encoded<'_>, expire_time_ms: Option<u64>) {
        match self {
            TimedHash::Listpack(entries) => {
                let Some(range) = entries.find(field) else { return };
                let [_, value, _] = entries.decode(range.clone());
                let value = value.to_vec();
                entries.remove(range);
                insert_sorted(entries, field, &Encoded::from_bytes(&value), expire_time_ms);
            }
            TimedHash::Table(timed) => {
                let TimedTable { table, expiry_index } = &mut **timed;
                if let Some(position) = table.find(field) {
                    expiry_index.set(position, expire_time_ms);
                }
            }
        }
    }

    /// Removes a field; false if there was none.
    pub fn remove(&mut self, field: &Encoded<'_>) -> bool {
        match self {
            TimedHash::Listpack(entries) => {
                let Some(range) = entries.find(field) else { return false };
                entries.remove(range);
            }
            TimedHash::Table(timed) => {
                let Some(position) = timed.table.find(field) else { return false };
                timed.swap_remove(position);
            }
        }
        true
    }

    /// Returns the field with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        match self {
            TimedHash::Listpack(entries) => {
                let [field, _, deadline] = entries.iter().next()?;
                deadline_of(deadline).filter(|at_ms| *at_ms <= now_ms).map(|_| field.to_vec())
            }
            TimedHash::Table(timed) => {
                let [field, _] = timed.table.get(timed.expiry_index.first_expired(now_ms)?);
                Some(field.to_vec())
            }
        }
    }

    /// Removes up to `limit` expired fields, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> usize {
        match self {
            TimedHash::Listpack(entries) => {
                let expired = count_expired(entries, now_ms).min(limit);
                (0..expired).for_each(|_| entries.remove(entries.range_of(0)));
                expired
            }
            TimedHash::Table(timed) => {
                let mut removed = 0;
                while removed < limit
                    && let Some(position) = timed.expiry_index.first_expired(now_ms)
                {
                    timed.swap_remove(position);
                    removed += 1;
                }
                removed
            }
        }
    }

    /// Counts the expired fields, up to `limit`.
    pub fn count_expired(&self, now_ms: u64, limit: usize) -> usize {
        match self {
            TimedHash::Listpack(entries) => count_expired(entries, now_ms).min(limit),
            TimedHash::Table(timed) => timed.expiry_index.count_expired(now_ms, limit),
        }
    }

    pub fn earliest_ms(&self) -> Option<u64> {
        match self {
            TimedHash::Listpack(entries) => {
                entries.iter().next().and_then(|[_, _, deadline]| deadline_of(deadline))
            }
            TimedHash::Table(timed) => timed.expiry_index.earliest_ms(),
        }
    }

    pub fn allocation_count(&self) -> usize {
        match self {
            TimedHash::Listpack(_) => 1,
            TimedHash::Table(timed) => {
                timed.table.allocation_count() + timed.expiry_index.allocation_count()
            }
        }
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        size_of::<TimedHash>()
            + match self {
                TimedHash::Listpack(entries) => entries.heap_bytes(),
                TimedHash::Table(timed) => {
                    size_of::<TimedTable>()
                        + timed.table.heap_bytes()
                        + timed.expiry_index.heap_bytes()
                }
            }
    }
}

impl TimedTable {
    fn swap_remove(&mut self, position: usize) {
        self.expiry_index.swap_remove(position, self.table.len() - 1);
        self.table.swap_remove(position);
    }
}

/// Decodes the expiration time in the third element of a triple.
pub(super) fn deadline_of(element: Element<'_>) -> Option<u64> {
    match element {
        Element::Integer(at_ms @ 1..) => Some(at_ms as u64),
        _ => None,
    }
}

/// Counts the expired fields, which are at the front.
fn count_expired(entries: &Entries<3>, now_ms: u64) -> usize {
    let has_expired = |[_, _, deadline]: &[Element<'_>; 3]| {
        deadline_of(*deadline).is_some_and(|at_ms| at_ms <= now_ms)
    };
    entries.iter().take_while(has_expired).count()
}

/// Inserts a field at its position in expiration order, after fields with the same time.
fn insert_sorted(
    entries: &mut Entries<3>,
    field: &Encoded<'_>,
    value: &Encoded<'_>,
    deadline: Option<u64>,
) {
    let mut offset = entries.byte_len();
    if let Some(new) = deadline {
        let expires_later = |old: Element<'_>| deadline_of(old).is_none_or(|old| old > new);
        let first = entries.iter().position(|[_, _, old]| expires_later(old));
        offset = first.map_or(offset, |index| entries.range_of(index).start);
    }
    insert_at_offset(entries, offset, field, value, deadline);
}

fn insert_at_offset(
    entries: &mut Entries<3>,
    offset: usize,
    field: &Encoded<'_>,
    value: &Encoded<'_>,
    deadline: Option<u64>,
) {
    let deadline =
        deadline.map_or(0, |at_ms| i64::try_from(at_ms).expect("expiration times fit in i64"));
    entries.insert(offset, &[*field, *value, Encoded::new(Element::Integer(deadline))]);
}
