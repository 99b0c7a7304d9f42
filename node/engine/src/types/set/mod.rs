//! The set type: unique members in insertion order.
//!
//! A small set of integers is a vector, and any other small set is one buffer of packed members;
//! both are searched linearly. A larger set is a [`Table`](super::table::Table). All three keep the
//! same order: a new member is appended, and a removed one is replaced by the last. The order
//! therefore depends only on the history, and inserting in iteration order reproduces it.
//!
//! A set with member TTLs is always a table plus an expiry index, so other sets pay nothing for the
//! feature. The set has no clock; callers pass the time to [`Set::at`].

mod integers;
mod large;
mod members;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::integers::Integers;
use self::large::SetTable;
use super::encoding::Encoding;
use super::packed::{Element, Encoded, Entries};
use super::table::LookupPrefetch;
use crate::keyspace::{KeyHasher, prefetch_whole};
use crate::settings::Settings;

pub use members::Members;

/// Maximum number of integers that are searched linearly. If the configuration allows larger
/// intsets, they are stored in a table but still reported as `intset`.
const LINEAR_SEARCH_MAX: usize = 1024;

/// The encoding thresholds, and the hash seed for the table encoding.
#[derive(Clone, Copy, Debug)]
pub struct SetLimits {
    integers_max: usize,
    entries_max: usize,
    value_bytes_max: usize,
    seed: [u8; 16],
}

impl SetLimits {
    pub fn new(settings: &Settings, hasher: &KeyHasher) -> Self {
        SetLimits {
            integers_max: settings.set_intset_entries as usize,
            entries_max: settings.set_compact_entries as usize,
            value_bytes_max: settings.set_compact_value as usize,
            seed: hasher.seed(),
        }
    }
}

/// A set value.
#[derive(Clone, Debug)]
pub struct Set {
    repr: Repr,
}

#[derive(Clone, Debug)]
enum Repr {
    Integers(Integers),
    Compact(Entries<1>),
    Table(Box<SetTable>),
}

impl Default for Set {
    fn default() -> Self {
        Set { repr: Repr::Integers(Integers::default()) }
    }
}

impl Set {
    /// Returns a copy for a snapshot. It shares storage with the original, so it is fast at any
    /// size, but it supports only iteration, not lookup or modification.
    #[must_use]
    pub fn snapshot_copy(&self) -> Set {
        let repr = match &self.repr {
            Repr::Table(large) => Repr::Table(Box::new(large.snapshot_copy())),
            small => small.clone(),
        };
        Set { repr }
    }

    /// Returns the number of members, including expired ones.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Integers(integers) => integers.len(),
            Repr::Compact(entries) => entries.len(),
            Repr::Table(large) => large.table.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a view of the members that have not expired at `now_ms`.
    #[inline]
    pub fn at(&self, now_ms: u64) -> Members<'_> {
        Members::new(self, now_ms)
    }

    /// Returns whether `member` is stored, expired or not.
    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.contains_element(Element::from_bytes(member))
    }

    #[inline]
    pub fn contains_element(&self, member: Element<'_>) -> bool {
        match &self.repr {
            Repr::Integers(integers) => match member {
                Element::Integer(value) => integers.contains(value),
                Element::Bytes(_) => false,
            },
            Repr::Compact(entries) => entries.find(&Encoded::new(member)).is_some(),
            Repr::Table(large) => large.table.find(&Encoded::new(member)).is_some(),
        }
    }

    /// Returns the member at `index`, which must be below `len()`. This scans a compact set, so use
    /// [`Set::members_at`] for many indexes.
    pub fn member(&self, index: usize) -> Element<'_> {
        let [member] = match &self.repr {
            Repr::Integers(integers) => [Element::Integer(integers.get(index))],
            Repr::Compact(entries) => entries.at(entries.range_of(index)),
            Repr::Table(large) => large.table.get(index),
        };
        member
    }

    /// The members at many indexes, in any order; each index is below `len()`.
    pub fn members_at<'a>(
        &'a self,
        indexes: impl Iterator<Item = usize> + 'a,
    ) -> impl Iterator<Item = Element<'a>> {
        let collected: Vec<_> = match &self.repr {
            Repr::Compact(_) => self.iter().collect(),
            Repr::Integers(_) | Repr::Table(_) => Vec::new(),
        };
        indexes
            .map(move |index| collected.get(index).copied().unwrap_or_else(|| self.member(index)))
    }

    /// Adds a member; true if it is new.
    pub fn insert(&mut self, member: Element<'_>, limits: &SetLimits) -> bool {
        if let Repr::Table(large) = &mut self.repr
            && large.encoding == Encoding::Hashtable
        {
            let encoded = Encoded::new(member);
            let Err(hash) = large.table.locate(&encoded) else { return false };
            large.table.push_hashed(hash, &[encoded]);
            return true;
        }
        if self.contains_element(member) {
            return false;
        }
        self.convert_for(member, limits);
        let encoded = Encoded::new(member);
        match &mut self.repr {
            Repr::Integers(integers) => {
                let Element::Integer(value) = member else {
                    unreachable!("the set was converted for a non-integer member")
                };
                integers.push(value);
            }
            Repr::Compact(entries) => entries.push(&[encoded]),
            Repr::Table(large) => large.table.push(&[encoded]),
        }
        true
    }

    /// Appends a member, for loading. Returns false for a duplicate, which a listpack does not
    /// detect.
    pub fn append(&mut self, member: Element<'_>, limits: &SetLimits) -> bool {
        if let Repr::Compact(entries) = &mut self.repr {
            entries.push(&[Encoded::new(member)]);
            return true;
        }
        self.insert(member, limits)
    }

    /// Preallocates an empty set for `members` members (table) or `bytes` bytes (listpack).
    pub fn reserve(&mut self, members: usize, bytes: usize) {
        match &mut self.repr {
            Repr::Integers(_) => {}
            Repr::Compact(entries) => entries.reserve(bytes),
            Repr::Table(large) => large.table.reserve(members),
        }
    }

    /// Removes a member and returns whether it existed. The last member takes its position.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let member = Element::from_bytes(member);
        match &mut self.repr {
            Repr::Integers(integers) => {
                let Element::Integer(value) = member else { return false };
                let Some(index) = integers.find(value) else { return false };
                integers.swap_remove(index);
            }
            Repr::Compact(entries) => {
                let Some(range) = entries.find(&Encoded::new(member)) else { return false };
                entries.swap_remove(range);
            }
            Repr::Table(large) => {
                let Some(index) = large.table.find(&Encoded::new(member)) else { return false };
                large.swap_remove(index);
            }
        }
        true
    }

    /// Removes the member at `index`, which must be below `len()`, and replaces it with the last
    /// one.
    pub fn swap_remove(&mut self, index: usize) {
        match &mut self.repr {
            Repr::Integers(integers) => integers.swap_remove(index),
            Repr::Compact(entries) => entries.swap_remove(entries.range_of(index)),
            Repr::Table(large) => large.swap_remove(index),
        }
    }

    /// Returns whether any member has a TTL.
    #[inline]
    pub fn is_timed(&self) -> bool {
        matches!(&self.repr, Repr::Table(large) if large.is_timed())
    }

    /// Returns the earliest expiration time of any member.
    #[inline]
    pub fn earliest_ms(&self) -> Option<u64> {
        match &self.repr {
            Repr::Table(large) => large.earliest_ms(),
            _ => None,
        }
    }

    /// Sets or clears the expiration time of an existing member.
    pub fn set_deadline(&mut self, member: &[u8], deadline_ms: Option<u64>, seed: [u8; 16]) {
        if deadline_ms.is_some() {
            self.make_table(Encoding::Hashtable, seed);
        }
        if let Repr::Table(large) = &mut self.repr
            && let Some(index) = large.table.find(&Encoded::from_bytes(member))
        {
            large.set_deadline(index, deadline_ms);
        }
    }

    /// Removes a member if it has expired, and returns whether it did.
    pub fn remove_if_expired(&mut self, member: &[u8], now_ms: u64) -> bool {
        let has_expired =
            self.is_timed() && self.contains(member) && !self.at(now_ms).contains(member);
        has_expired && self.remove(member)
    }

    /// Returns the member with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<Vec<u8>> {
        let Repr::Table(large) = &self.repr else { return None };
        large.first_expired(now_ms)
    }

    /// Removes up to `limit` expired members, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> usize {
        match &mut self.repr {
            Repr::Table(large) => large.remove_expired(now_ms, limit),
            _ => 0,
        }
    }

    /// Returns the member at `index`, expired or not, and its expiration time.
    pub fn record(&self, index: usize) -> (Element<'_>, Option<u64>) {
        match &self.repr {
            Repr::Table(large) => (self.member(index), large.deadline_ms(index)),
            _ => (self.member(index), None),
        }
    }

    /// Iterates over all members with their expiration times.
    pub fn records(&self) -> impl Iterator<Item = (Element<'_>, Option<u64>)> {
        (0..self.len()).map(|index| self.record(index))
    }

    /// All members in order, expired or not.
    pub fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        let (integers, compact, table) = match &self.repr {
            Repr::Integers(integers) => (Some(integers.iter()), None, None),
            Repr::Compact(entries) => (None, Some(entries.iter()), None),
            Repr::Table(large) => (None, None, Some(large.table.iter())),
        };
        let integers = integers.into_iter().flatten().map(Element::Integer);
        let compact = compact.into_iter().flatten();
        let table = table.into_iter().flatten();
        integers.chain(compact.chain(table).map(|[member]| member))
    }

    pub fn encoding(&self) -> Encoding {
        match &self.repr {
            Repr::Integers(_) => Encoding::Intset,
            Repr::Compact(_) => Encoding::Listpack,
            Repr::Table(large) => large.encoding,
        }
    }

    /// Converts to `encoding` unless the set already has it or a larger one. Used to restore a set
    /// that outgrew the limits and shrank again.
    pub fn convert_to(&mut self, encoding: Encoding, limits: &SetLimits) {
        match (encoding, self.encoding()) {
            (Encoding::Listpack, Encoding::Intset) => self.make_compact(),
            (Encoding::Hashtable, _) => self.make_table(Encoding::Hashtable, limits.seed),
            _ => {}
        }
    }

    /// Converts back to a listpack if the remaining members fit.
    pub fn compact_if_small(&mut self, limits: &SetLimits) {
        let fits = |member: Element<'_>| member.len() <= limits.value_bytes_max;
        if self.encoding() == Encoding::Hashtable
            && !self.is_timed()
            && self.len() <= limits.entries_max
            && self.iter().all(fits)
        {
            self.make_compact();
        }
    }

    /// Converts to a table up front if a request adds more members than the current encoding
    /// allows.
    pub fn prepare_for(&mut self, first: &[u8], added: usize, limits: &SetLimits) {
        let starts_packed =
            self.is_empty() && matches!(Element::from_bytes(first), Element::Bytes(_));
        let limit = match self.encoding() {
            Encoding::Intset if starts_packed => limits.entries_max,
            Encoding::Intset => limits.integers_max,
            Encoding::Listpack => limits.entries_max,
            _ => return,
        };
        if added > limit {
            self.make_table(Encoding::Hashtable, limits.seed);
        }
    }

    /// Estimates the memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let heap = match &self.repr {
            Repr::Integers(integers) => integers.heap_bytes(),
            Repr::Compact(entries) => entries.heap_bytes(),
            Repr::Table(large) => large.heap_bytes(),
        };
        size_of::<Set>() + heap
    }

    /// Prefetches the data that `self` points to. `self` should already be cached.
    #[inline]
    pub fn prefetch(&self) {
        match &self.repr {
            Repr::Integers(_) => {}
            Repr::Compact(entries) => entries.prefetch(),
            Repr::Table(large) => prefetch_whole(large.as_ref()),
        }
    }

    /// Starts prefetching a lookup of `member`. Call it after [`Set::prefetch`] has taken effect.
    #[inline]
    pub(crate) fn begin_lookup(&self, member: &[u8]) -> Option<LookupPrefetch<'_>> {
        match &self.repr {
            Repr::Table(large) => Some(large.table.begin_lookup(&Encoded::from_bytes(member))),
            _ => None,
        }
    }

    /// Estimates the number of allocations.
    pub fn allocation_count(&self) -> usize {
        match &self.repr {
            Repr::Integers(_) | Repr::Compact(_) => 1,
            Repr::Table(large) => large.allocation_count(),
        }
    }

    /// Converts the encoding if a new member does not fit the current one.
    fn convert_for(&mut self, member: Element<'_>, limits: &SetLimits) {
        let len = self.len() + 1;
        let is_integer = matches!(member, Element::Integer(_));
        let fits_compact = len <= limits.entries_max && member.len() <= limits.value_bytes_max;
        match self.encoding() {
            Encoding::Intset if is_integer => {
                if len > limits.integers_max {
                    self.make_table(Encoding::Hashtable, limits.seed);
                } else if len > LINEAR_SEARCH_MAX {
                    self.make_table(Encoding::Intset, limits.seed);
                }
            }
            Encoding::Intset
                if fits_compact && self.longest_member_len() <= limits.value_bytes_max =>
            {
                self.make_compact();
            }
            Encoding::Listpack if fits_compact => {}
            _ => self.make_table(Encoding::Hashtable, limits.seed),
        }
    }

    /// The length of the longest member of an integer set in decimal digits.
    fn longest_member_len(&self) -> usize {
        self.iter().map(Element::len).max().unwrap_or(0)
    }

    fn make_compact(&mut self) {
        let mut entries = Entries::default();
        for member in self.iter() {
            entries.push(&[Encoded::new(member)]);
        }
        self.repr = Repr::Compact(entries);
    }

    fn make_table(&mut self, reported: Encoding, seed: [u8; 16]) {
        if let Repr::Table(large) = &mut self.repr {
            large.encoding = reported;
            return;
        }
        let mut large = SetTable::new(seed, reported);
        for member in self.iter() {
            large.table.push(&[Encoded::new(member)]);
        }
        self.repr = Repr::Table(Box::new(large));
    }
}
