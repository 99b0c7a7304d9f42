//! The hash type: a map from fields to values, in insertion order.
//!
//! A small hash with short fields and values is one buffer of packed pairs that is searched
//! linearly. A larger one is a [`Table`]. Both keep the same order: a new field is appended, an
//! overwritten field keeps its position, and a removed field is replaced by the last. The order
//! therefore depends only on the history, and inserting in iteration order reproduces it. A hash
//! never converts back from a table to the compact form.
//!
//! Hashes with field TTLs have separate representations ([`timed`]), so other hashes pay nothing
//! for the feature. A field's *deadline* is its expiration time in milliseconds since the Unix
//! epoch. The hash has no clock; callers pass the time to [`Hash::at`].

mod deadlines;
mod fields;
#[cfg(test)]
mod tests;
mod timed;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::timed::Timed;
use super::encoding::Encoding;
use super::packed::{Element, Encoded, Entries};
use super::table::{Search, Table};
use crate::keyspace::{Expiry, KeyHasher, prefetch_whole};
use crate::settings::Settings;

pub(super) use deadlines::Deadlines;
pub use fields::{Fields, Record, Records};

/// The thresholds of the compact encoding, and the hash seed for the table encoding.
#[derive(Clone, Copy, Debug)]
pub struct HashLimits {
    entries_max: usize,
    value_bytes_max: usize,
    seed: [u8; 16],
}

impl HashLimits {
    pub fn new(settings: &Settings, hasher: &KeyHasher) -> Self {
        HashLimits {
            entries_max: settings.hash_compact_entries as usize,
            value_bytes_max: settings.hash_compact_value as usize,
            seed: hasher.seed(),
        }
    }
}

/// A hash value.
#[derive(Clone, Debug, Default)]
pub struct Hash {
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    Compact(Entries<2>),
    Table(Box<Table<2>>),
    Timed(Box<Timed>),
}

impl Default for Form {
    fn default() -> Self {
        Form::Compact(Entries::default())
    }
}

impl Hash {
    /// Returns a copy for a snapshot. It shares storage with the original, so it is fast at any
    /// size, but it supports only iteration, not lookup or modification.
    #[must_use]
    pub fn image(&self) -> Hash {
        let form = match &self.form {
            Form::Compact(entries) => Form::Compact(entries.clone()),
            Form::Table(table) => Form::Table(Box::new(table.image())),
            Form::Timed(timed) => Form::Timed(Box::new(timed.image())),
        };
        Hash { form }
    }

    /// Returns the number of fields, including expired ones.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::Compact(entries) => entries.len(),
            Form::Table(table) => table.len(),
            Form::Timed(timed) => timed.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a view of the fields that have not expired at `now_ms`.
    #[inline]
    pub fn at(&self, now_ms: u64) -> Fields<'_> {
        Fields::new(self, now_ms)
    }

    /// Iterates over all fields in order, including expired ones.
    pub fn records(&self) -> Records<'_> {
        Records::of(self)
    }

    /// Returns whether the hash uses a representation that supports field TTLs.
    #[inline]
    pub fn is_timed(&self) -> bool {
        matches!(self.form, Form::Timed(_))
    }

    /// Returns the earliest expiration time of any field.
    #[inline]
    pub fn earliest_ms(&self) -> Option<u64> {
        match &self.form {
            Form::Timed(timed) => timed.earliest_ms(),
            _ => None,
        }
    }

    /// Converts to a table up front if a request sets more fields than the compact limit.
    pub fn expect(&mut self, fields: usize, limits: &HashLimits) {
        if fields > limits.entries_max {
            self.make_table(limits);
        }
    }

    /// Preallocates an empty compact hash for the fields and values of a request, if they all fit
    /// the compact encoding.
    pub fn reserve<'a>(&mut self, mut texts: impl Iterator<Item = &'a [u8]>, limits: &HashLimits) {
        let Form::Compact(entries) = &mut self.form else { return };
        if entries.len() > 0 {
            return;
        }
        let total = texts.try_fold(0, |total, text| {
            let fits = text.len() <= limits.value_bytes_max;
            fits.then(|| total + Encoded::of(text).len())
        });
        entries.reserve(total.unwrap_or(0));
    }

    /// Sets a field and clears its TTL. Returns true if the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        self.put(field, value, Expiry::Clear, limits)
    }

    /// Sets a field and applies `expiry`. Returns true if the field is new.
    pub fn put(&mut self, field: &[u8], value: &[u8], expiry: Expiry, limits: &HashLimits) -> bool {
        if field.len().max(value.len()) > limits.value_bytes_max {
            self.make_table(limits);
        }
        if matches!(expiry, Expiry::At(_)) {
            self.make_timed();
        }
        let (field, value) = (Encoded::of(field), Encoded::of(value));
        match &mut self.form {
            Form::Compact(entries) => {
                if let Some(range) = entries.find(&field) {
                    entries.replace(range, &value);
                    return false;
                }
                entries.push(&[field, value]);
            }
            Form::Table(table) => {
                return match table.locate(&field) {
                    Ok(at) => {
                        table.replace(at, &value);
                        false
                    }
                    Err(hash) => {
                        table.push_hashed(hash, &[field, value]);
                        true
                    }
                };
            }
            Form::Timed(timed) => {
                let is_new = timed.put(&field, &value, expiry);
                if !is_new {
                    self.drop_deadlines();
                    return false;
                }
            }
        }
        if self.len() > limits.entries_max {
            self.make_table(limits);
        }
        true
    }

    /// Appends a field without changing the encoding, for loading. A compact hash with TTLs expects
    /// fields in expiration order. Returns false for a duplicate, which only a table detects.
    pub fn append(
        &mut self,
        field: Element<'_>,
        value: Element<'_>,
        deadline_ms: Option<u64>,
    ) -> bool {
        if deadline_ms.is_some() && !self.is_timed() {
            self.make_timed();
        }
        let entry = [field, value].map(Encoded::new);
        match &mut self.form {
            Form::Compact(entries) => entries.push(&entry),
            Form::Table(table) => return table.append(&entry),
            Form::Timed(timed) => return timed.append(&entry, deadline_ms),
        }
        true
    }

    /// Preallocates an empty hash for `fields` fields (table) or `bytes` bytes (compact).
    pub fn make_room(&mut self, fields: usize, bytes: usize) {
        match &mut self.form {
            Form::Compact(entries) => entries.reserve(bytes),
            Form::Table(table) => table.reserve(fields),
            Form::Timed(_) => {}
        }
    }

    /// Sets or clears the expiration time of an existing field.
    pub fn set_deadline(&mut self, field: &[u8], deadline_ms: Option<u64>) {
        if deadline_ms.is_some() {
            self.make_timed();
        }
        if let Form::Timed(timed) = &mut self.form {
            timed.set_deadline(&Encoded::of(field), deadline_ms);
            self.drop_deadlines();
        }
    }

    /// Removes a field and returns whether it existed. Except in a compact hash with TTLs, the last
    /// field takes its position.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let field = Encoded::of(field);
        match &mut self.form {
            Form::Compact(entries) => {
                let Some(range) = entries.find(&field) else { return false };
                entries.swap_remove(range);
            }
            Form::Table(table) => {
                let Some(at) = table.find(&field) else { return false };
                table.swap_remove(at);
            }
            Form::Timed(timed) => {
                if !timed.remove(&field) {
                    return false;
                }
                self.drop_deadlines();
            }
        }
        true
    }

    /// Removes a field if it has expired, and returns whether it did.
    pub fn remove_if_expired(&mut self, field: &[u8], now_ms: u64) -> bool {
        let Form::Timed(timed) = &self.form else { return false };
        let found = timed.get(&Encoded::of(field)).and_then(|(_, deadline)| deadline);
        found.is_some_and(|at_ms| at_ms <= now_ms) && self.remove(field)
    }

    /// Counts the expired fields, up to `limit`.
    pub fn expired_len(&self, now_ms: u64, most: usize) -> usize {
        match &self.form {
            Form::Timed(timed) => timed.expired(now_ms, most),
            _ => 0,
        }
    }

    /// Returns the field with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        let Form::Timed(timed) = &self.form else { return None };
        timed.first_expired(now_ms)
    }

    /// Removes up to `limit` expired fields, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, most: usize) -> usize {
        let Form::Timed(timed) = &mut self.form else { return 0 };
        let removed = timed.remove_expired(now_ms, most);
        self.drop_deadlines();
        removed
    }

    pub fn encoding(&self) -> Encoding {
        match &self.form {
            Form::Compact(_) => Encoding::Listpack,
            Form::Table(_) => Encoding::Hashtable,
            Form::Timed(timed) => match &**timed {
                Timed::Compact(_) => Encoding::TimedListpack,
                Timed::Table(_) => Encoding::Hashtable,
            },
        }
    }

    /// Returns whether the hash is stored in a single buffer.
    pub fn is_compact(&self) -> bool {
        self.encoding() != Encoding::Hashtable
    }

    /// Converts to the table encoding. Also used to restore a hash that outgrew the limits and
    /// shrank again.
    pub fn make_table(&mut self, limits: &HashLimits) {
        match &mut self.form {
            Form::Compact(entries) => {
                let mut table = Table::new(limits.seed);
                for pair in entries.iter() {
                    table.push(&pair.map(Encoded::new));
                }
                self.form = Form::Table(Box::new(table));
            }
            Form::Table(_) => {}
            Form::Timed(timed) => {
                timed.make_table(limits.seed);
                self.drop_deadlines();
            }
        }
    }

    /// Converts to a representation that supports field TTLs.
    pub fn make_timed(&mut self) {
        self.form = match core::mem::take(&mut self.form) {
            Form::Compact(entries) => Form::Timed(Box::new(Timed::of_compact(&entries))),
            Form::Table(table) => Form::Timed(Box::new(Timed::of_table(*table))),
            timed @ Form::Timed(_) => timed,
        };
    }

    /// Reverts to a plain table once a large hash has no TTLs left. A compact hash keeps its
    /// encoding, as in Redis.
    fn drop_deadlines(&mut self) {
        if !matches!(&self.form, Form::Timed(timed) if timed.is_plain_table()) {
            return;
        }
        self.form = match core::mem::take(&mut self.form) {
            Form::Timed(timed) => Form::Table(Box::new(timed.into_table())),
            other => other,
        };
    }

    /// Estimates the memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let heap = match &self.form {
            Form::Compact(entries) => entries.heap_bytes(),
            Form::Table(table) => size_of::<Table<2>>() + table.heap_bytes(),
            Form::Timed(timed) => timed.heap_bytes(),
        };
        size_of::<Hash>() + heap
    }

    /// Prefetches the data that `self` points to. `self` should already be cached.
    #[inline]
    pub fn prefetch(&self) {
        match &self.form {
            Form::Compact(entries) => entries.prefetch(),
            Form::Table(table) => prefetch_whole(table.as_ref()),
            Form::Timed(timed) => prefetch_whole(timed.as_ref()),
        }
    }

    /// Starts prefetching a lookup of `field`. Call it after [`Hash::prefetch`] has taken effect.
    #[inline]
    pub(crate) fn begin_search(&self, field: &[u8]) -> Option<Search<'_>> {
        match &self.form {
            Form::Table(table) => Some(table.begin_search(&Encoded::of(field))),
            _ => None,
        }
    }

    /// Estimates the number of allocations.
    pub fn pieces(&self) -> usize {
        match &self.form {
            Form::Compact(_) => 1,
            Form::Table(table) => table.pieces(),
            Form::Timed(timed) => timed.pieces(),
        }
    }
}
