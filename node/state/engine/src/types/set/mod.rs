//! The set type: unique members in insertion order.
//!
//! A small set of integers is a vector (`intset`), and any other small set is one buffer of encoded
//! members (`listpack`); both are searched linearly. A `hashtable` is a
//! [`Table`](super::table::Table), or the same buffer while it is [`unindexed`]. All keep the same
//! order: a new member is appended, and a removed one is replaced by the last. The order therefore
//! depends only on the history, and inserting in iteration order reproduces it.
//!
//! A set with member TTLs is called *timed*. It is always a table plus an expiry index, so other
//! sets pay nothing for the feature. A member's *deadline* is its expiration time in milliseconds
//! since the Unix epoch. The set has no clock; callers pass the time to [`Set::at`].

mod integers;
mod members;
mod set_table;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::integers::Integers;
use self::set_table::SetTable;
use super::encoding::Encoding;
use super::packed::{Element, Encoded, Entries};
use super::size::{DEADLINE_BYTES, encoded_as_strings};
use super::table::LookupPrefetch;
use super::unindexed;
use crate::settings::Settings;
use crate::types::{KeyHasher, prefetch_whole};
use crate::work::WorkBudget;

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
    packed_bytes_max: usize,
    seed: [u8; 16],
}

impl SetLimits {
    pub fn new(settings: &Settings, hasher: &KeyHasher) -> Self {
        SetLimits {
            integers_max: settings.set_intset_entries as usize,
            entries_max: settings.set_listpack_entries as usize,
            value_bytes_max: settings.set_listpack_value as usize,
            packed_bytes_max: settings.packed_bytes_max,
            seed: hasher.seed(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Set {
    repr: Repr,
}

#[derive(Clone, Debug)]
enum Repr {
    Integers(Integers),
    Listpack(Entries<1>),
    /// Reported as `hashtable`.
    Unindexed(Entries<1>),
    Table(Box<SetTable>),
}

impl Default for Set {
    fn default() -> Self {
        Set { repr: Repr::Integers(Integers::default()) }
    }
}

impl Set {
    /// Reallocates the members of a large set from position `from` on. Returns the position at which
    /// `work` has run out, or `None` at the end.
    pub fn defragment(&mut self, from: usize, work: &mut WorkBudget) -> Option<usize> {
        let Repr::Table(set_table) = &mut self.repr else { return None };
        set_table.table.defragment(from, work)
    }

    /// Returns the number of members, including expired ones.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Integers(integers) => integers.len(),
            Repr::Listpack(entries) | Repr::Unindexed(entries) => entries.len(),
            Repr::Table(set_table) => set_table.table.len(),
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
                Element::Integer(value) => integers.find(value).is_some(),
                Element::Bytes(_) => false,
            },
            Repr::Listpack(entries) | Repr::Unindexed(entries) => {
                entries.find(&Encoded::new(member)).is_some()
            }
            Repr::Table(set_table) => set_table.table.find(&Encoded::new(member)).is_some(),
        }
    }

    /// Returns the member at `index`, which must be below `len()`. This scans a listpack, so use
    /// [`Set::members_at`] for many indexes.
    pub fn member(&self, index: usize) -> Element<'_> {
        let [member] = match &self.repr {
            Repr::Integers(integers) => [Element::Integer(integers.get(index))],
            Repr::Listpack(entries) | Repr::Unindexed(entries) => {
                entries.decode(entries.range_of(index))
            }
            Repr::Table(set_table) => set_table.table.get(index),
        };
        member
    }

    /// The members at many indexes, in any order; each index is below `len()`.
    pub fn members_at<'a>(
        &'a self,
        indexes: impl Iterator<Item = usize> + 'a,
    ) -> impl Iterator<Item = Element<'a>> {
        let collected: Vec<_> = match &self.repr {
            Repr::Listpack(_) | Repr::Unindexed(_) => self.iter().collect(),
            Repr::Integers(_) | Repr::Table(_) => Vec::new(),
        };
        indexes
            .map(move |index| collected.get(index).copied().unwrap_or_else(|| self.member(index)))
    }

    /// Adds a member; true if it is new.
    pub fn insert(&mut self, member: Element<'_>, limits: &SetLimits) -> bool {
        if let Repr::Table(set_table) = &mut self.repr
            && set_table.encoding == Encoding::Hashtable
        {
            return set_table.table.append(&[Encoded::new(member)]);
        }
        if self.contains_element(member) {
            return false;
        }
        self.convert_for_member(member, limits);
        let encoded = Encoded::new(member);
        self.index_unless_fits(1, encoded.len(), limits);
        match &mut self.repr {
            Repr::Integers(integers) => {
                let Element::Integer(value) = member else {
                    unreachable!("the set was converted for a non-integer member")
                };
                integers.push(value);
            }
            Repr::Listpack(entries) | Repr::Unindexed(entries) => entries.push(&[encoded]),
            Repr::Table(set_table) => set_table.table.push(&[encoded]),
        }
        true
    }

    /// Appends a member, for loading. Returns false for a duplicate, which a listpack does not
    /// detect.
    pub fn append_unchecked(&mut self, member: Element<'_>, limits: &SetLimits) -> bool {
        if let Repr::Listpack(entries) = &mut self.repr
            && entries.byte_len() + Encoded::new(member).len() <= limits.packed_bytes_max
        {
            entries.push(&[Encoded::new(member)]);
            return true;
        }
        self.insert(member, limits)
    }

    /// Preallocates an empty set for `members` members (table) or `bytes` bytes (listpack).
    pub fn reserve(&mut self, members: usize, bytes: usize, limits: &SetLimits) {
        self.index_unless_fits(members, 0, limits);
        match &mut self.repr {
            Repr::Integers(_) | Repr::Unindexed(_) => {}
            Repr::Listpack(entries) => entries.reserve(bytes),
            Repr::Table(set_table) => set_table.table.reserve(members),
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
            Repr::Listpack(entries) | Repr::Unindexed(entries) => {
                let Some(range) = entries.find(&Encoded::new(member)) else { return false };
                entries.swap_remove(range);
            }
            Repr::Table(set_table) => {
                let Some(index) = set_table.table.find(&Encoded::new(member)) else { return false };
                set_table.swap_remove(index);
            }
        }
        true
    }

    /// Removes the member at `index`, which must be below `len()`, and replaces it with the last
    /// one.
    pub fn swap_remove(&mut self, index: usize) {
        match &mut self.repr {
            Repr::Integers(integers) => integers.swap_remove(index),
            Repr::Listpack(entries) | Repr::Unindexed(entries) => {
                entries.swap_remove(entries.range_of(index))
            }
            Repr::Table(set_table) => set_table.swap_remove(index),
        }
    }

    /// Returns whether any member has a TTL.
    #[inline]
    pub fn is_timed(&self) -> bool {
        matches!(&self.repr, Repr::Table(set_table) if set_table.is_timed())
    }

    /// Returns the earliest expiration time of any member.
    #[inline]
    pub fn earliest_ms(&self) -> Option<u64> {
        match &self.repr {
            Repr::Table(set_table) => set_table.earliest_ms(),
            _ => None,
        }
    }

    /// Sets or clears the expiration time of an existing member.
    pub fn set_expire_time(&mut self, member: &[u8], expire_time_ms: Option<u64>, seed: [u8; 16]) {
        if expire_time_ms.is_some() {
            self.convert_to_table(Encoding::Hashtable, seed);
        }
        if let Repr::Table(set_table) = &mut self.repr
            && let Some(index) = set_table.table.find(&Encoded::from_bytes(member))
        {
            set_table.set_expire_time(index, expire_time_ms);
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
        let Repr::Table(set_table) = &self.repr else { return None };
        set_table.first_expired(now_ms)
    }

    /// Removes up to `limit` expired members, earliest first, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize) -> usize {
        match &mut self.repr {
            Repr::Table(set_table) => set_table.remove_expired(now_ms, limit),
            _ => 0,
        }
    }

    /// Returns the member at `index`, expired or not, and its expiration time.
    pub fn record(&self, index: usize) -> (Element<'_>, Option<u64>) {
        match &self.repr {
            Repr::Table(set_table) => (self.member(index), set_table.expire_time_ms(index)),
            _ => (self.member(index), None),
        }
    }

    /// Iterates over all members with their expiration times.
    pub fn records(&self) -> impl Iterator<Item = (Element<'_>, Option<u64>)> {
        (0..self.len()).map(|index| self.record(index))
    }

    /// All members in order, expired or not.
    pub fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        let (integers, listpack, table) = match &self.repr {
            Repr::Integers(integers) => (Some(integers.iter()), None, None),
            Repr::Listpack(entries) | Repr::Unindexed(entries) => {
                (None, Some(entries.iter()), None)
            }
            Repr::Table(set_table) => (None, None, Some(set_table.table.iter())),
        };
        let integers = integers.into_iter().flatten().map(Element::Integer);
        let listpack = listpack.into_iter().flatten();
        let table = table.into_iter().flatten();
        integers.chain(listpack.chain(table).map(|[member]| member))
    }

    pub fn encoding(&self) -> Encoding {
        match &self.repr {
            Repr::Integers(_) => Encoding::Intset,
            Repr::Listpack(_) => Encoding::Listpack,
            Repr::Unindexed(_) => Encoding::Hashtable,
            Repr::Table(set_table) => set_table.encoding,
        }
    }

    /// Converts to `encoding` unless the set already has it or a larger one. Used to restore a set
    /// that outgrew the limits and shrank again.
    pub fn convert_to(&mut self, encoding: Encoding, limits: &SetLimits) {
        match (encoding, self.encoding()) {
            (Encoding::Listpack, Encoding::Intset) => self.convert_to_listpack(),
            (Encoding::Hashtable, _) => self.convert_to_hashtable(limits),
            _ => {}
        }
    }

    /// Converts back to a listpack if the remaining members fit.
    pub fn convert_to_listpack_if_small(&mut self, limits: &SetLimits) {
        let fits = |member: Element<'_>| member.len() <= limits.value_bytes_max;
        if self.encoding() == Encoding::Hashtable
            && !self.is_timed()
            && self.len() <= limits.entries_max
            && self.iter().all(fits)
            && self.iter().map(|member| Encoded::new(member).len()).sum::<usize>()
                <= limits.packed_bytes_max
        {
            self.convert_to_listpack();
        }
    }

    /// Converts to `hashtable` up front if a request adds more members than the current encoding
    /// allows. `first` is the request's first member, and `added` its member count.
    pub fn convert_for_request(&mut self, first: &[u8], added: usize, limits: &SetLimits) {
        let starts_as_listpack =
            self.is_empty() && matches!(Element::from_bytes(first), Element::Bytes(_));
        let limit = match self.encoding() {
            Encoding::Intset if starts_as_listpack => limits.entries_max,
            Encoding::Intset => limits.integers_max,
            Encoding::Listpack => limits.entries_max,
            _ => return,
        };
        if added > limit {
            self.convert_to_hashtable(limits);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        match &self.repr {
            Repr::Integers(integers) => integers.heap_bytes(),
            Repr::Listpack(entries) | Repr::Unindexed(entries) => entries.heap_bytes(),
            Repr::Table(set_table) => set_table.heap_bytes(),
        }
    }

    /// An upper bound of the size of the RDB encoding.
    pub fn encoded_bytes(&self) -> usize {
        match &self.repr {
            Repr::Integers(integers) => encoded_as_strings(integers.packed_bytes(), self.len()),
            Repr::Listpack(entries) | Repr::Unindexed(entries) => {
                encoded_as_strings(entries.byte_len(), self.len())
            }
            Repr::Table(set_table) => {
                let deadline_count = if set_table.is_timed() { self.len() } else { 0 };
                set_table.table.encoded_bytes() + DEADLINE_BYTES * deadline_count
            }
        }
    }

    /// Prefetches the data that `self` points to. `self` should already be cached.
    #[inline]
    pub fn prefetch(&self) {
        match &self.repr {
            Repr::Integers(_) => {}
            Repr::Listpack(entries) | Repr::Unindexed(entries) => entries.prefetch(),
            Repr::Table(set_table) => prefetch_whole(set_table.as_ref()),
        }
    }

    /// Starts prefetching a lookup of `member`. Call it after [`Set::prefetch`] has taken effect.
    #[inline]
    pub(crate) fn begin_lookup(&self, member: &[u8]) -> Option<LookupPrefetch<'_>> {
        match &self.repr {
            Repr::Table(set_table) => {
                Some(set_table.table.begin_lookup(&Encoded::from_bytes(member)))
            }
            _ => None,
        }
    }

    pub fn allocation_count(&self) -> usize {
        match &self.repr {
            Repr::Integers(_) | Repr::Listpack(_) | Repr::Unindexed(_) => 1,
            Repr::Table(set_table) => set_table.allocation_count(),
        }
    }

    /// Converts the encoding if a new member does not fit the current one.
    fn convert_for_member(&mut self, member: Element<'_>, limits: &SetLimits) {
        let len = self.len() + 1;
        let is_integer = matches!(member, Element::Integer(_));
        let fits_listpack = self.fits_listpack(member, limits);
        match self.encoding() {
            Encoding::Intset if is_integer => {
                if len > limits.integers_max {
                    self.convert_to_hashtable(limits);
                } else if len > LINEAR_SEARCH_MAX {
                    self.convert_to_table(Encoding::Intset, limits.seed);
                }
            }
            Encoding::Intset
                if fits_listpack && self.longest_member_len() <= limits.value_bytes_max =>
            {
                self.convert_to_listpack();
            }
            Encoding::Listpack if fits_listpack => {}
            _ => self.convert_to_hashtable(limits),
        }
    }

    /// Whether adding a new `member` would change the encoding, which can multiply the size.
    pub fn would_convert(&self, member: Element<'_>, limits: &SetLimits) -> bool {
        let len = self.len() + 1;
        match self.encoding() {
            Encoding::Intset => {
                !matches!(member, Element::Integer(_))
                    || len > limits.integers_max
                    || len == LINEAR_SEARCH_MAX + 1
            }
            Encoding::Listpack => !self.fits_listpack(member, limits),
            _ => false,
        }
    }

    /// Whether a listpack may hold this set and a new `member`.
    fn fits_listpack(&self, member: Element<'_>, limits: &SetLimits) -> bool {
        self.len() < limits.entries_max
            && member.len() <= limits.value_bytes_max
            && self.packed_bytes() + member.len() <= limits.packed_bytes_max
    }

    /// Returns the size of the listpack in bytes, or 0 for another encoding.
    pub fn packed_bytes(&self) -> usize {
        if let Repr::Listpack(entries) = &self.repr { entries.byte_len() } else { 0 }
    }

    /// The length of the longest member of an integer set in decimal digits.
    fn longest_member_len(&self) -> usize {
        self.iter().map(Element::len).max().unwrap_or(0)
    }

    fn to_entries(&self) -> Entries<1> {
        let mut entries = Entries::default();
        for member in self.iter() {
            entries.push(&[Encoded::new(member)]);
        }
        entries
    }

    fn convert_to_listpack(&mut self) {
        self.repr = Repr::Listpack(self.to_entries());
    }

    fn convert_to_hashtable(&mut self, limits: &SetLimits) {
        match self.repr {
            Repr::Unindexed(_) => {}
            Repr::Integers(_) | Repr::Listpack(_)
                if unindexed::fits(self.len(), self.packed_bytes()) =>
            {
                self.repr = Repr::Unindexed(self.to_entries());
            }
            _ => self.convert_to_table(Encoding::Hashtable, limits.seed),
        }
    }

    /// Converts an unindexed set to a table if it has no room for `members` more of `bytes` in total.
    fn index_unless_fits(&mut self, members: usize, bytes: usize, limits: &SetLimits) {
        if let Repr::Unindexed(entries) = &self.repr
            && !unindexed::fits(entries.len() + members, entries.byte_len() + bytes)
        {
            self.convert_to_table(Encoding::Hashtable, limits.seed);
        }
    }

    fn convert_to_table(&mut self, reported_encoding: Encoding, seed: [u8; 16]) {
        if let Repr::Table(set_table) = &mut self.repr {
            set_table.encoding = reported_encoding;
            return;
        }
        let mut set_table = SetTable::new(seed, reported_encoding);
        for member in self.iter() {
            set_table.table.push(&[Encoded::new(member)]);
        }
        self.repr = Repr::Table(Box::new(set_table));
    }
}

/// Builds a set from distinct members. The result is the same as that of inserting them.
#[derive(Debug, Default)]
pub struct SetBuilder(Set);

impl SetBuilder {
    pub fn push(&mut self, member: Element<'_>, limits: &SetLimits) {
        match &mut self.0.repr {
            Repr::Table(set_table) if set_table.encoding == Encoding::Hashtable => {
                set_table.table.push_unindexed(&[Encoded::new(member)]);
            }
            _ => _ = self.0.insert(member, limits),
        }
    }

    pub fn finish(mut self) -> Set {
        if let Repr::Table(set_table) = &mut self.0.repr {
            set_table.table.reindex();
        }
        self.0
    }
}
