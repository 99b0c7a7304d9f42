//! The hash type: a map from fields to values, in insertion order.
//!
//! A small hash with short fields and values is a listpack: one buffer of pairs that is searched
//! linearly. Any other is a `hashtable`: a [`Table`], or [`Unindexed`] while it has few fields. All
//! keep the same order: a new field is appended, an overwritten field keeps its position, and a
//! removed field is replaced by the last. The order therefore depends only on the history, and
//! inserting in iteration order reproduces it. A hash never converts back.
//!
//! A hash with field TTLs is called *timed*. Its listpack and table are separate ([`timed`]), so
//! others pay nothing for the feature. A field's *deadline* is its expiration time in milliseconds
//! since the Unix epoch. The hash has no clock; callers pass the time to [`Hash::at`].

mod expiry_index;
mod fields;
#[cfg(test)]
mod tests;
mod timed;
mod unindexed;

use alloc::boxed::Box;
use alloc::vec::Vec;

use triomphe::Arc;

use self::timed::TimedHash;
use self::unindexed::Unindexed;
use super::encoding::Encoding;
use super::packed::{Element, Encoded, Entries};
use super::size::{DEADLINE_BYTES, encoded_as_listpack, encoded_as_strings};
use super::table::{LookupPrefetch, Table};
use crate::settings::Settings;
use crate::types::{Expiry, KeyHasher, prefetch_whole};
use crate::work::WorkBudget;

pub(super) use expiry_index::ExpiryIndex;
pub use fields::{Fields, Record, Records};

/// The thresholds of the listpack encoding, and the hash seed for the table encoding.
#[derive(Clone, Copy, Debug)]
pub struct HashLimits {
    entries_max: usize,
    value_bytes_max: usize,
    packed_bytes_max: usize,
    seed: [u8; 16],
}

impl HashLimits {
    pub fn new(settings: &Settings, hasher: &KeyHasher) -> Self {
        HashLimits {
            entries_max: settings.hash_listpack_entries as usize,
            value_bytes_max: settings.hash_listpack_value as usize,
            packed_bytes_max: settings.packed_bytes_max,
            seed: hasher.seed(),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Hash {
    repr: Repr,
}

#[derive(Clone, Debug)]
enum Repr {
    Listpack(Entries<2>),
    /// A search index shares this and a table.
    Unindexed(Arc<Unindexed>),
    Table(Arc<Table<2>>),
    Timed(Box<TimedHash>),
}

impl Default for Repr {
    fn default() -> Self {
        Repr::Listpack(Entries::default())
    }
}

impl Hash {
    /// Reallocates the fields of a large hash from position `from` on. Returns the position at which
    /// `work` has run out, or `None` at the end.
    pub fn defragment(&mut self, from: usize, work: &mut WorkBudget) -> Option<usize> {
        match &mut self.repr {
            Repr::Listpack(_) | Repr::Unindexed(_) => None,
            Repr::Table(table) => Arc::get_mut(table)?.defragment(from, work),
            Repr::Timed(timed) => match &mut **timed {
                TimedHash::Listpack(_) => None,
                TimedHash::Table(timed) => timed.table.defragment(from, work),
            },
        }
    }

    /// Moves what [`Hash::defragment`] and a clone leave in place: unindexed fields, and a table that
    /// a clone shares.
    pub(crate) fn unshare(&mut self) {
        match &mut self.repr {
            Repr::Unindexed(fields) => *fields = Arc::new(Unindexed::clone(fields)),
            Repr::Table(table) if !table.is_unique() => Arc::make_mut(table).unshare(),
            _ => {}
        }
    }

    /// Estimates the memory that a clone does not share.
    pub(crate) fn cloned_bytes(&self) -> usize {
        let lists = || size_of::<Table<2>>() * 4 + self.len() / 64;
        self.packed_bytes() + if matches!(self.repr, Repr::Timed(_)) { lists() } else { 0 }
    }

    /// Returns the number of fields, including expired ones.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Listpack(entries) => entries.len(),
            Repr::Unindexed(fields) => fields.len(),
            Repr::Table(table) => table.len(),
            Repr::Timed(timed) => timed.len(),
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
        Records::new(self)
    }

    /// Returns whether a field has a TTL, or the encoding is `listpackex`.
    #[inline]
    pub fn is_timed(&self) -> bool {
        match &self.repr {
            Repr::Unindexed(fields) => fields.is_timed(),
            Repr::Timed(_) => true,
            Repr::Listpack(_) | Repr::Table(_) => false,
        }
    }

    /// Returns a field's value and expiration time, if the representation stores those.
    fn get_with_deadline(&self, field: &Encoded<'_>) -> Option<(Element<'_>, Option<u64>)> {
        match &self.repr {
            Repr::Unindexed(fields) => {
                fields.get(field).map(|record| (record.value, record.expire_time_ms))
            }
            Repr::Timed(timed) => timed.get(field),
            Repr::Listpack(_) | Repr::Table(_) => None,
        }
    }

    /// Returns the earliest expiration time of any field.
    #[inline]
    pub fn earliest_ms(&self) -> Option<u64> {
        match &self.repr {
            Repr::Unindexed(fields) => fields.earliest_ms(),
            Repr::Timed(timed) => timed.earliest_ms(),
            _ => None,
        }
    }

    /// Returns the size of the listpack in bytes, or 0 for a `hashtable`.
    #[inline]
    pub fn packed_bytes(&self) -> usize {
        match &self.repr {
            Repr::Listpack(entries) => entries.byte_len(),
            Repr::Unindexed(_) | Repr::Table(_) => 0,
            Repr::Timed(timed) => match &**timed {
                TimedHash::Listpack(entries) => entries.byte_len(),
                TimedHash::Table(_) => 0,
            },
        }
    }

    /// Converts to `hashtable` up front if a request sets more fields than a listpack may hold.
    pub fn convert_for_field_count(&mut self, fields: usize, limits: &HashLimits) {
        if fields > limits.entries_max {
            self.convert_to_hashtable(limits);
        }
    }

    /// Preallocates an empty listpack for the fields and values of a request, if they all fit in
    /// one.
    pub fn reserve_for_request<'a>(
        &mut self,
        mut texts: impl Iterator<Item = &'a [u8]>,
        limits: &HashLimits,
    ) {
        let Repr::Listpack(entries) = &mut self.repr else { return };
        if entries.len() > 0 {
            return;
        }
        let total = texts.try_fold(0, |total, text| {
            let fits = text.len() <= limits.value_bytes_max;
            fits.then(|| total + Encoded::from_bytes(text).len())
        });
        entries.reserve(total.unwrap_or(0));
    }

    /// Sets a field and clears its TTL. Returns true if the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        self.insert_with_expiry(field, value, Expiry::Clear, limits)
    }

    /// Sets a field and applies `expiry`. Returns true if the field is new.
    pub fn insert_with_expiry(
        &mut self,
        field_text: &[u8],
        value_text: &[u8],
        expiry: Expiry,
        limits: &HashLimits,
    ) -> bool {
        if field_text.len().max(value_text.len()) > limits.value_bytes_max
            || self.packed_bytes() + field_text.len() + value_text.len() > limits.packed_bytes_max
        {
            self.convert_to_hashtable(limits);
        }
        if matches!(expiry, Expiry::At(_)) {
            self.convert_to_timed();
        }
        let (field, value) = (Encoded::from_bytes(field_text), Encoded::from_bytes(value_text));
        match &mut self.repr {
            Repr::Listpack(entries) => {
                if let Some(range) = entries.find(&field) {
                    entries.replace_last(range, &value);
                    return false;
                }
                entries.push(&[field, value]);
            }
            Repr::Unindexed(fields) => {
                if let Some(is_new) = Arc::make_mut(fields).put(&field, &value, expiry) {
                    return is_new;
                }
                self.build_index();
                return self.insert_with_expiry(field_text, value_text, expiry, limits);
            }
            Repr::Table(table) => {
                let table = Arc::make_mut(table);
                return match table.locate(&field) {
                    Ok(index) => {
                        table.replace(index, &value);
                        false
                    }
                    Err(hash) => {
                        table.push_hashed(hash, &[field, value]);
                        true
                    }
                };
            }
            Repr::Timed(timed) => {
                let is_new = timed.put(&field, &value, expiry);
                if !is_new {
                    self.drop_unused_expiry_index();
                    return false;
                }
            }
        }
        if self.len() > limits.entries_max {
            self.convert_to_hashtable(limits);
        }
        true
    }

    /// Appends a field without changing the encoding, for loading. A listpack with TTLs expects
    /// fields in expiration order. Returns false for a duplicate, which a listpack does not detect.
    pub fn append_unchecked(
        &mut self,
        field: Element<'_>,
        value: Element<'_>,
        expire_time_ms: Option<u64>,
    ) -> bool {
        if expire_time_ms.is_some() && !self.is_timed() {
            self.convert_to_timed();
        }
        let entry = [field, value].map(Encoded::new);
        match &mut self.repr {
            Repr::Listpack(entries) => entries.push(&entry),
            Repr::Unindexed(fields) if fields.get(&entry[0]).is_some() => return false,
            Repr::Unindexed(fields) => {
                let expiry = expire_time_ms.map_or(Expiry::Clear, Expiry::At);
                if let Some(is_new) = Arc::make_mut(fields).put(&entry[0], &entry[1], expiry) {
                    return is_new;
                }
                self.build_index();
                return self.append_unchecked(field, value, expire_time_ms);
            }
            Repr::Table(table) => return Arc::make_mut(table).append(&entry),
            Repr::Timed(timed) => return timed.append_unchecked(&entry, expire_time_ms),
        }
        true
    }

    /// Preallocates an empty hash for `fields` fields (table) or `bytes` bytes (listpack).
    pub fn reserve_for_load(&mut self, fields: usize, bytes: usize) {
        if !super::unindexed::fits(fields, 0) {
            self.build_index();
        }
        match &mut self.repr {
            Repr::Listpack(entries) => entries.reserve(bytes),
            Repr::Table(table) => Arc::make_mut(table).reserve(fields),
            Repr::Unindexed(_) | Repr::Timed(_) => {}
        }
    }

    /// Sets or clears the expiration time of an existing field.
    pub fn set_expire_time(&mut self, field: &[u8], expire_time_ms: Option<u64>) {
        if expire_time_ms.is_some() {
            self.convert_to_timed();
        }
        let field = Encoded::from_bytes(field);
        match &mut self.repr {
            Repr::Unindexed(fields) => {
                Arc::make_mut(fields).set_expire_time(&field, expire_time_ms)
            }
            Repr::Timed(timed) => {
                timed.set_expire_time(&field, expire_time_ms);
                self.drop_unused_expiry_index();
            }
            Repr::Listpack(_) | Repr::Table(_) => {}
        }
    }

    /// Removes a field and returns whether it existed. Except in a listpack with TTLs, the last
    /// field takes its position.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let field = Encoded::from_bytes(field);
        match &mut self.repr {
            Repr::Listpack(entries) => {
                let Some(range) = entries.find(&field) else { return false };
                entries.swap_remove(range);
            }
            Repr::Unindexed(fields) => {
                if fields.get(&field).is_none() {
                    return false;
                }
                Arc::make_mut(fields).remove(&field);
            }
            Repr::Table(table) => {
                let Some(index) = table.find(&field) else { return false };
                Arc::make_mut(table).swap_remove(index);
            }
            Repr::Timed(timed) => {
                if !timed.remove(&field) {
                    return false;
                }
                self.drop_unused_expiry_index();
            }
        }
        true
    }

    /// Removes a field if it has expired, and returns whether it did.
    pub fn remove_if_expired(&mut self, field: &[u8], now_ms: u64) -> bool {
        if !self.is_timed() {
            return false;
        }
        let found = self.get_with_deadline(&Encoded::from_bytes(field));
        found.and_then(|(_, deadline)| deadline).is_some_and(|at_ms| at_ms <= now_ms)
            && self.remove(field)
    }

    /// Counts the expired fields, up to `limit`.
    pub fn expired_len(&self, now_ms: u64, limit: usize) -> usize {
        match &self.repr {
            Repr::Unindexed(fields) => fields.count_expired(now_ms).min(limit),
            Repr::Timed(timed) => timed.count_expired(now_ms, limit),
            _ => 0,
        }
    }

    /// Returns the field with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        match &self.repr {
            Repr::Unindexed(fields) => fields.first_expired(now_ms),
            Repr::Timed(timed) => timed.first_expired(now_ms),
            _ => None,
        }
    }

    /// Removes up to `limit` expired fields, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> usize {
        let removed = match &mut self.repr {
            Repr::Unindexed(fields) if fields.is_timed() => {
                Arc::make_mut(fields).remove_expired(now_ms, limit)
            }
            Repr::Timed(timed) => timed.remove_expired(now_ms, limit),
            _ => 0,
        };
        self.drop_unused_expiry_index();
        removed
    }

    pub fn encoding(&self) -> Encoding {
        match &self.repr {
            Repr::Listpack(_) => Encoding::Listpack,
            Repr::Unindexed(_) | Repr::Table(_) => Encoding::Hashtable,
            Repr::Timed(timed) => match &**timed {
                TimedHash::Listpack(_) => Encoding::ListpackEx,
                TimedHash::Table(_) => Encoding::Hashtable,
            },
        }
    }

    /// Returns whether the hash has one of the listpack encodings.
    pub fn is_listpack(&self) -> bool {
        self.encoding() != Encoding::Hashtable
    }

    /// Converts to the `hashtable` encoding. Also used to restore a hash that outgrew the limits and
    /// shrank again.
    pub fn convert_to_hashtable(&mut self, limits: &HashLimits) {
        if self.is_listpack() {
            self.refill(if super::unindexed::fits(self.len(), self.packed_bytes()) {
                Repr::Unindexed(Arc::new(Unindexed::new(limits.seed)))
            } else {
                Repr::Table(Arc::new(Table::new(limits.seed)))
            });
        }
    }

    /// Converts an unindexed hash to a table.
    fn build_index(&mut self) {
        if let Repr::Unindexed(fields) = &self.repr {
            self.refill(Repr::Table(Arc::new(Table::new(fields.seed()))));
        }
    }

    /// Moves the fields to an empty representation.
    fn refill(&mut self, repr: Repr) {
        let old = core::mem::replace(self, Hash { repr });
        for Record { field, value, expire_time_ms } in old.records() {
            self.append_unchecked(field, value, expire_time_ms);
        }
    }

    /// Converts to a representation that supports field TTLs.
    pub fn convert_to_timed(&mut self) {
        self.repr = match core::mem::take(&mut self.repr) {
            Repr::Listpack(entries) => Repr::Timed(Box::new(TimedHash::from_listpack(&entries))),
            Repr::Table(table) => {
                Repr::Timed(Box::new(TimedHash::from_table(Arc::unwrap_or_clone(table))))
            }
            repr @ (Repr::Unindexed(_) | Repr::Timed(_)) => repr,
        };
    }

    /// Reverts to a plain table once a large hash has no TTLs left. A listpack keeps its encoding,
    /// as in Redis.
    fn drop_unused_expiry_index(&mut self) {
        if let Repr::Timed(timed) = &mut self.repr
            && let TimedHash::Table(timed) = &mut **timed
            && timed.expiry_index.is_empty()
        {
            let table = core::mem::replace(&mut timed.table, Table::new([0; 16]));
            self.repr = Repr::Table(Arc::new(table));
        }
    }

    pub fn memory_bytes(&self) -> usize {
        match &self.repr {
            Repr::Listpack(entries) => entries.heap_bytes(),
            Repr::Unindexed(fields) => size_of::<(usize, Unindexed)>() + fields.heap_bytes(),
            Repr::Table(table) => size_of::<Table<2>>() + table.heap_bytes(),
            Repr::Timed(timed) => timed.heap_bytes(),
        }
    }

    /// An upper bound of the size of the RDB encoding.
    pub fn encoded_bytes(&self) -> usize {
        match &self.repr {
            Repr::Listpack(entries) => encoded_as_listpack(entries.byte_len(), 2 * entries.len()),
            Repr::Unindexed(fields) => {
                let deadline_count = if fields.is_timed() { self.len() } else { 0 };
                encoded_as_strings(fields.byte_len(), 2 * self.len())
                    + DEADLINE_BYTES * deadline_count
            }
            Repr::Table(table) => table.encoded_bytes(),
            Repr::Timed(timed) => match &**timed {
                TimedHash::Listpack(entries) => {
                    encoded_as_listpack(entries.byte_len(), 3 * entries.len())
                }
                TimedHash::Table(timed) => {
                    timed.table.encoded_bytes() + DEADLINE_BYTES * self.len()
                }
            },
        }
    }

    /// Prefetches the data that `self` points to. `self` should already be cached.
    #[inline]
    pub fn prefetch(&self) {
        match &self.repr {
            Repr::Listpack(entries) => entries.prefetch(),
            Repr::Unindexed(fields) => prefetch_whole::<Unindexed>(fields),
            Repr::Table(table) => prefetch_whole::<Table<2>>(table),
            Repr::Timed(timed) => prefetch_whole(timed.as_ref()),
        }
    }

    /// Starts prefetching a lookup of `field`. Call it after [`Hash::prefetch`] has taken effect.
    #[inline]
    pub(crate) fn begin_lookup(&self, field: &[u8]) -> Option<LookupPrefetch<'_>> {
        match &self.repr {
            Repr::Table(table) => Some(table.begin_lookup(&Encoded::from_bytes(field))),
            _ => None,
        }
    }

    pub fn allocation_count(&self) -> usize {
        match &self.repr {
            Repr::Listpack(_) => 1,
            Repr::Unindexed(fields) => fields.allocation_count(),
            Repr::Table(table) => table.allocation_count(),
            Repr::Timed(timed) => timed.allocation_count(),
        }
    }
}
