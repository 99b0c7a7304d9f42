//! Maps a key's hash to its entry number, and grows one part at a time.
//!
//! A small index is one hash table of 16-bit numbers.
//!
//! A large one is linear hashing over a handful of small hash tables, the *parts*. With `2^k + j` parts,
//! the first `j` parts have been split and their hashes take `k + 1` bits to tell where they
//! belong, the others take `k`. When the parts hold more than [`PART_LOAD`] entries each on
//! average, part number `j` is split into itself and a new last part. So no part ever holds much
//! more than twice the average, and an insertion rehashes one part at most.
//!
//! The parts fill at the same rate, so all of them would outgrow their tables just after their
//! number reaches a power of two. They are enlarged beforehand, at regular intervals.
//!
//! Source: Witold Litwin, "Linear hashing: a new tool for file and table addressing", VLDB 1980.

use alloc::vec::Vec;
use core::fmt::Debug;

use hashbrown::HashTable;
use hashbrown::hash_table::OccupiedEntry;
use quoris_types::size_class;
use triomphe::Arc;

use crate::types::prefetch;
use crate::types::size::INDEX_BYTES_PER_ELEMENT;
use crate::work::WorkBudget;

/// How many entries a part holds on average before one is split. A little less than 7/8 of a
/// power of two, so that a part that was just split fits the smaller table.
const PART_LOAD: usize = 3400;

/// The number of insertions between two parts being enlarged in advance.
const ENLARGE_INTERVAL: usize = PART_LOAD / 8;

/// Entry numbers by key hash. The numbers are those below the number of entries.
#[derive(Clone, Debug)]
pub(super) enum Index {
    /// Up to [`PART_LOAD`] entries.
    Small(Arc<HashTable<u16>>),
    Large(Parts),
}

impl Index {
    /// An empty index into which `numbers` entries can be inserted without rehashing.
    pub fn with_capacity(numbers: usize) -> Index {
        if numbers <= PART_LOAD {
            Index::Small(Arc::new(HashTable::with_capacity(numbers)))
        } else {
            Index::Large(Parts::with_capacity(numbers))
        }
    }

    /// An index of the numbers below `len`, with room for `capacity`. `hash_of` returns their hashes.
    pub fn build(len: usize, capacity: usize, hash_of: &impl Fn(u32) -> u64) -> Index {
        let len = u32::try_from(len).expect("a table has fewer than 2^32 entries");
        let mut index = Index::with_capacity(capacity);
        (0..len).for_each(|number| index.insert(hash_of(number), number, hash_of));
        index
    }

    /// The number that is stored under `hash` and satisfies `is_match`.
    #[inline]
    pub fn find(&self, hash: u64, mut is_match: impl FnMut(&u32) -> bool) -> Option<u32> {
        match self {
            Index::Small(table) => {
                table.find(hash, |&number| is_match(&number.into())).map(|&number| number.into())
            }
            Index::Large(large) => large.parts[large.part_of(hash)].find(hash, is_match).copied(),
        }
    }

    /// Stores the next number. `rehash` returns the hash of a stored number.
    pub fn insert(&mut self, hash: u64, number: u32, rehash: &impl Fn(u32) -> u64) {
        match self {
            Index::Small(table) if table.len() < PART_LOAD => {
                insert(Arc::make_mut(table), hash, narrow(number), rehash);
            }
            Index::Small(_) => {
                *self = Index::build(PART_LOAD, PART_LOAD + 1, rehash);
                self.insert(hash, number, rehash);
            }
            Index::Large(large) => large.insert(hash, number, rehash),
        }
    }

    /// Removes a number that is stored under `hash`.
    pub fn remove(&mut self, hash: u64, number: u32) {
        match self {
            Index::Small(table) => _ = entry(table, hash, narrow(number)).remove(),
            Index::Large(large) => {
                entry(large.part_for(hash), hash, number).remove();
                large.len -= 1;
            }
        }
    }

    /// Changes a number that is stored under `hash`.
    pub fn renumber(&mut self, hash: u64, from: u32, to: u32) {
        match self {
            Index::Small(table) => *entry(table, hash, narrow(from)).into_mut() = narrow(to),
            Index::Large(large) => *entry(large.part_for(hash), hash, from).into_mut() = to,
        }
    }

    /// Releases memory after removals, one part at a time.
    pub fn shrink(&mut self, rehash: &impl Fn(u32) -> u64) {
        match self {
            Index::Small(table) if table.len() < table.capacity() / 8 => {
                *self = Index::build(table.len(), 2 * table.len(), rehash);
            }
            Index::Large(large) if large.len < large.parts.len() * (PART_LOAD / 4) => {
                if large.parts.len() > 2 {
                    large.merge_last(rehash);
                } else {
                    *self = Index::build(large.len, large.len, rehash);
                }
            }
            _ => {}
        }
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        const PART_BYTES: usize = size_of::<HashTable<u32>>() + 2 * size_of::<usize>();
        match self {
            Index::Small(table) => PART_BYTES + size_class(table.allocation_size()),
            Index::Large(large) => {
                large.parts.capacity() * PART_BYTES + large.len * INDEX_BYTES_PER_ELEMENT
            }
        }
    }

    /// Reallocates a small index, unless a clone shares it. The parts of a large one fill whole pages.
    pub fn defragment(&mut self, work: &mut WorkBudget) {
        if let Index::Small(table) = self
            && table.is_unique()
        {
            work.charge_move(table.allocation_size());
            *table = Arc::new(HashTable::clone(table));
        }
    }

    /// Prefetches the first step of a lookup of `hash`: a small table, or the pointer to a part.
    #[inline]
    pub fn prefetch_part(&self, hash: u64) {
        match self {
            Index::Small(table) => prefetch(Arc::as_ptr(table)),
            Index::Large(large) => prefetch(large.parts.as_ptr().wrapping_add(large.part_of(hash))),
        }
    }

    pub fn allocation_count(&self) -> usize {
        match self {
            Index::Small(_) => 1,
            Index::Large(large) => large.parts.len(),
        }
    }
}

/// A large index.
#[derive(Clone, Debug)]
pub(super) struct Parts {
    /// At least two. Clones share them copy-on-write.
    parts: Vec<Arc<HashTable<u32>>>,
    len: usize,
}

impl Parts {
    fn with_capacity(numbers: usize) -> Parts {
        let count = numbers.div_ceil(PART_LOAD).next_power_of_two();
        // Leave slack, because entries are not spread perfectly evenly.
        let capacity = numbers / count + PART_LOAD / 16;
        let parts = (0..count).map(|_| Arc::new(HashTable::with_capacity(capacity))).collect();
        Parts { parts, len: 0 }
    }

    fn insert(&mut self, hash: u64, number: u32, rehash: &impl Fn(u32) -> u64) {
        if self.len >= self.parts.len() * PART_LOAD {
            self.split(rehash);
        }
        if self.len.is_multiple_of(ENLARGE_INTERVAL)
            && let Some(table) = self.part_to_enlarge().and_then(|part| self.parts.get_mut(part))
            && table.capacity() < PART_LOAD * 3 / 2
        {
            resize(Arc::make_mut(table), 2 * PART_LOAD, rehash);
        }
        insert(Arc::make_mut(self.part_for(hash)), hash, number, rehash);
        self.len += 1;
    }

    /// Returns the entries of the last part to the part that it was split from.
    fn merge_last(&mut self, rehash: &impl Fn(u32) -> u64) {
        let last = self.parts.pop().expect("there are several parts");
        let source = split_source(self.parts.len());
        let source = Arc::make_mut(&mut self.parts[source]);
        for &number in &*last {
            source.insert_unique(rehash(number), number, |&number| rehash(number));
        }
    }

    #[inline]
    fn part_for(&mut self, hash: u64) -> &mut Arc<HashTable<u32>> {
        let part = self.part_of(hash);
        &mut self.parts[part]
    }

    /// Returns the part for a hash. Uses the middle bits, because hashbrown uses the lowest and the
    /// highest.
    #[inline]
    fn part_of(&self, hash: u64) -> usize {
        let parts = self.parts.len();
        let mask = parts.next_power_of_two() - 1;
        let part = (hash >> 32) as usize & mask;
        if part < parts { part } else { part & (mask >> 1) }
    }

    /// Returns the part that is due to be enlarged, if the number of parts is about to reach a power
    /// of two. Fewer than eight are exempt, and so is an index that was created with spare parts.
    fn part_to_enlarge(&self) -> Option<usize> {
        let parts = self.parts.len();
        if parts < 8 || parts != self.len / PART_LOAD + 1 {
            return None;
        }
        let next_power = parts.next_power_of_two();
        next_power.checked_sub((next_power * PART_LOAD - self.len).div_ceil(ENLARGE_INTERVAL))
    }

    /// Adds a part, and moves the entries that now hash to it out of the part that is split.
    fn split(&mut self, rehash: &impl Fn(u32) -> u64) {
        let new_part = self.parts.len();
        self.parts.push(Arc::default());
        let source = split_source(new_part);
        let old = sorted_numbers(&self.parts[source]);
        let capacity = if self.part_to_enlarge().is_some() { 2 * PART_LOAD } else { old.len() / 2 };
        for part in [source, new_part] {
            self.parts[part] = Arc::new(HashTable::with_capacity(capacity));
        }
        for number in old {
            let hash = rehash(number);
            Arc::make_mut(self.part_for(hash))
                .insert_unique(hash, number, |&number| rehash(number));
        }
    }
}

/// An entry number as it is stored.
trait Number: Copy + Debug + Ord + Into<u32> {}

impl Number for u16 {}
impl Number for u32 {}

fn narrow(number: u32) -> u16 {
    u16::try_from(number).expect("a small index has small numbers")
}

fn insert<N: Number>(table: &mut HashTable<N>, hash: u64, number: N, rehash: &impl Fn(u32) -> u64) {
    if table.len() == table.capacity() {
        resize(table, (2 * table.len()).max(3), rehash);
    }
    table.insert_unique(hash, number, |&number| rehash(number.into()));
}

fn entry<N: Number>(table: &mut Arc<HashTable<N>>, hash: u64, number: N) -> OccupiedEntry<'_, N> {
    Arc::make_mut(table).find_entry(hash, |&found| found == number).expect("every entry is indexed")
}

/// Moves a table's entries into a new one with room for `capacity` entries.
fn resize<N: Number>(table: &mut HashTable<N>, capacity: usize, rehash: &impl Fn(u32) -> u64) {
    for number in sorted_numbers(&core::mem::replace(table, HashTable::with_capacity(capacity))) {
        table.insert_unique(rehash(number.into()), number, |&number| rehash(number.into()));
    }
}

/// Returns a table's entry numbers in ascending order, so that rehashing reads the records
/// sequentially.
fn sorted_numbers<N: Number>(table: &HashTable<N>) -> Vec<N> {
    let mut numbers: Vec<N> = table.iter().copied().collect();
    numbers.sort_unstable();
    numbers
}

/// Returns the part that `new_part`, which is not zero, was or will be split from.
fn split_source(new_part: usize) -> usize {
    new_part ^ (1 << new_part.ilog2())
}

#[cfg(test)]
mod tests {
    use core::cell::Cell;

    use super::*;

    /// Spreads numbers over all bits.
    fn hash_of(number: u32) -> u64 {
        (u64::from(number) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
            ^ u64::from(number).wrapping_mul(0xd6e8_feb8_6659_fd93)
    }

    #[test]
    fn capacity_prevents_rehashing() {
        for count in [1, 100, 3000, 10_000, 200_000] {
            let mut index = Index::with_capacity(count as usize);
            for number in 0..count {
                index.insert(hash_of(number), number, &|_| {
                    panic!("number {number} of {count} moves others")
                });
            }
            assert!((0..count).all(
                |number| index.find(hash_of(number), |&found| found == number) == Some(number)
            ));
            index.insert(hash_of(count), count, &hash_of);
        }
    }

    #[test]
    fn small_index_takes_few_bytes_per_entry() {
        for len in [100, 1000, PART_LOAD] {
            let bytes = Index::build(len, 0, &hash_of).heap_bytes();
            assert!(bytes <= len * 15 / 2, "{bytes} bytes for {len} entries");
        }
    }

    #[test]
    fn parts_do_not_all_grow_at_the_same_time() {
        const BATCH: u32 = 2000;
        let (mut index, moved) = (Index::with_capacity(0), Cell::new(0));
        for number in 0..1_000_000 {
            index.insert(hash_of(number), number, &|number| {
                moved.set(moved.get() + 1);
                hash_of(number)
            });
            if number % BATCH == 0 {
                let moved = moved.take();
                assert!(moved <= 16 * BATCH, "{moved} moved in the batch before {number}");
            }
        }
    }

    #[test]
    fn each_operation_rehashes_a_bounded_number_of_entries() {
        const COUNT: u32 = 300_000;
        // Count a move whenever an entry is rehashed.
        let moved = Cell::new(0);
        let rehash = |number: u32| {
            moved.set(moved.get() + 1);
            hash_of(number)
        };
        let (mut index, mut total_moved) = (Index::with_capacity(0), 0);
        for number in 0..COUNT {
            moved.set(0);
            index.insert(hash_of(number), number, &rehash);
            assert!(moved.get() <= 4 * PART_LOAD, "{} moved for number {number}", moved.get());
            total_moved += moved.get();
        }
        assert!(total_moved > COUNT as usize, "the test observes moves");
        assert!((0..COUNT).all(|number| index.find(hash_of(number), |&found| found == number) == Some(number)));
        for number in (0..COUNT).rev() {
            moved.set(0);
            index.remove(hash_of(number), number);
            index.shrink(&rehash);
            assert!(moved.get() <= 4 * PART_LOAD, "{} moved after number {number}", moved.get());
        }
        assert!(index.heap_bytes() < 64 * PART_LOAD, "memory is released");
    }
}
