//! The `hashtable` encoding of hashes and sets: entries in insertion order, and an index over their
//! keys.
//!
//! ```text
//! records   chunk of 32 entries │ chunk of 32 entries │ …      in order, packed
//! index     part │ part │ …                                    key hash → number of the entry
//! ```
//!
//! An entry costs its packed elements, about 3 bytes in its chunk, and 4 to 14 bytes in the index,
//! which stores no hashes. Entries are in insertion order, and a removed entry is replaced by the
//! last one. The order depends only on the history, not on capacities or hashes.
//!
//! There is never a full rehash: the index grows one part at a time, and growing the records moves
//! only the list of chunks.

mod hasher;
mod index;
mod lookup_prefetch;

use self::hasher::Hasher;
use self::index::Index;
pub(crate) use self::lookup_prefetch::LookupPrefetch;
use super::packed::{Element, Encoded, decode_entry, element};
use super::records::Records;
use super::size::encoded_as_strings;
use crate::work::WorkBudget;

/// Entries of `WIDTH` elements each; the first element of an entry is its key.
#[derive(Clone, Debug)]
pub(in crate::types) struct Table<const WIDTH: usize> {
    hasher: Hasher,
    index: Index,
    records: Records,
}

impl<const WIDTH: usize> Table<WIDTH> {
    /// An empty table that hashes its keys under `seed`.
    pub fn new(seed: [u8; 16]) -> Self {
        let hasher = Hasher::new(seed);
        Table { hasher, index: Index::with_capacity(0), records: Records::default() }
    }

    /// See [`Records::defragment`].
    pub fn defragment(&mut self, from: usize, work: &mut WorkBudget) -> Option<usize> {
        if from == 0 {
            self.index.defragment(work);
        }
        self.records.defragment(from, work)
    }

    /// Copies the records, so that no clone shares them.
    pub fn unshare(&mut self) {
        self.records.unshare();
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.index.heap_bytes() + self.records.heap_bytes()
    }

    pub fn encoded_bytes(&self) -> usize {
        encoded_as_strings(self.records.byte_len(), WIDTH * self.len())
    }

    /// Estimates the number of allocations, counting very long entries as several.
    pub fn allocation_count(&self) -> usize {
        self.index.allocation_count() + self.records.allocation_count()
    }

    /// The number of the entry with this key.
    #[inline]
    pub fn find(&self, key: &Encoded<'_>) -> Option<usize> {
        self.locate(key).ok()
    }

    /// Returns the number of the entry with this key, or else the hash to pass to
    /// [`Table::push_hashed`].
    #[inline]
    pub fn locate(&self, key: &Encoded<'_>) -> Result<usize, u64> {
        let hash = self.hasher.hash_key(key);
        let has_key = |&number: &u32| key.is_prefix_of(self.records.get(number as usize));
        self.index.find(hash, has_key).map(|number| number as usize).ok_or(hash)
    }

    /// The elements of an entry.
    #[inline]
    pub fn get(&self, number: usize) -> [Element<'_>; WIDTH] {
        decode_entry(self.records.get(number))
    }

    /// Appends an entry. Its key must not exist.
    pub fn push(&mut self, entry: &[Encoded<'_>; WIDTH]) {
        self.push_hashed(self.hasher.hash_key(&entry[0]), entry);
    }

    /// Like [`Table::push`], with the key's hash precomputed.
    pub fn push_hashed(&mut self, hash: u64, entry: &[Encoded<'_>; WIDTH]) {
        let number =
            u32::try_from(self.records.len()).expect("a table has fewer than 2^32 entries");
        self.push_unindexed(entry);
        let (hasher, records) = (self.hasher, &self.records);
        self.index.insert(hash, number, &|number| hasher.hash_record(records.get(number as usize)));
    }

    /// Appends an entry whose key does not exist. Until [`Table::reindex`], it cannot be found or
    /// removed.
    #[inline]
    pub fn push_unindexed(&mut self, entry: &[Encoded<'_>; WIDTH]) {
        let size = entry.iter().map(Encoded::len).sum();
        self.records.push(size, |mut bytes| {
            for element in entry {
                element.write(bytes);
                bytes = &mut bytes[element.len()..];
            }
        });
    }

    /// Builds the index for all entries, which hashes each only once.
    pub fn reindex(&mut self) {
        let (hasher, records) = (self.hasher, &self.records);
        let hash_of = |number: u32| hasher.hash_record(records.get(number as usize));
        self.index = Index::build(records.len(), records.len(), &hash_of);
    }

    /// Preallocates the index of an empty table.
    pub fn reserve(&mut self, entries: usize) {
        if self.len() == 0 {
            self.index = Index::with_capacity(entries);
        }
    }

    /// Appends an entry. Returns false if its key exists.
    pub fn append(&mut self, entry: &[Encoded<'_>; WIDTH]) -> bool {
        let Err(hash) = self.locate(&entry[0]) else { return false };
        self.push_hashed(hash, entry);
        true
    }

    /// Replaces what follows the key of an entry.
    pub fn replace(&mut self, number: usize, value: &Encoded<'_>) {
        let key_size = element::size_of_first(self.records.get(number));
        self.records.replace_tail(number, key_size, value);
    }

    /// Removes an entry and replaces it with the last one.
    pub fn swap_remove(&mut self, number: usize) {
        let last = self.records.len() - 1;
        let hash = self.hasher.hash_record(self.records.get(number));
        self.index.remove(hash, number as u32);
        if number != last {
            let hash = self.hasher.hash_record(self.records.get(last));
            self.index.renumber(hash, last as u32, number as u32);
        }
        self.records.swap_remove(number);
        let (hasher, records) = (self.hasher, &self.records);
        self.index.shrink(&|number| hasher.hash_record(records.get(number as usize)));
    }

    pub fn iter(&self) -> impl Iterator<Item = [Element<'_>; WIDTH]> {
        self.records.iter().map(decode_entry)
    }
}
