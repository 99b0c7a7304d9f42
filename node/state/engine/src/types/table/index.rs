//! Maps a key's hash to its entry number, and grows one part at a time.
//!
//! This is linear hashing over a handful of small hash tables, the *parts*. With `2^k + j` parts,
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

use hashbrown::HashTable;
use triomphe::Arc;

use crate::types::prefetch;
use crate::types::size::INDEX_BYTES_PER_ELEMENT;
use crate::work::WorkBudget;

/// How many entries a part holds on average before one is split. A little less than 7/8 of a
/// power of two, so that a part that was just split fits the smaller table.
const PART_LOAD: usize = 3400;

/// The number of insertions between two parts being enlarged in advance.
const ENLARGE_INTERVAL: usize = PART_LOAD / 8;

/// Entry numbers by key hash.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    /// Clones share the parts copy-on-write.
    parts: Vec<Arc<HashTable<u32>>>,
    len: usize,
}

impl Index {
    /// The number that is stored under `hash` and satisfies `is_match`.
    #[inline]
    pub fn find(&self, hash: u64, is_match: impl FnMut(&u32) -> bool) -> Option<u32> {
        self.parts.get(self.part_of(hash))?.find(hash, is_match).copied()
    }

    /// Stores a number. `rehash` returns the hash of a stored number.
    pub fn insert(&mut self, hash: u64, number: u32, rehash: impl Fn(u32) -> u64) {
        if self.len >= self.parts.len() * PART_LOAD {
            self.split(&rehash);
        }
        if self.len.is_multiple_of(ENLARGE_INTERVAL)
            && let Some(table) = self.part_to_enlarge().and_then(|part| self.parts.get_mut(part))
            && table.capacity() < PART_LOAD * 3 / 2
        {
            resize(Arc::make_mut(table), 2 * PART_LOAD, &rehash);
        }
        let part = self.part_of(hash);
        let table = self.part_mut(part);
        if table.len() == table.capacity() {
            resize(table, (2 * table.len()).max(3), &rehash);
        }
        table.insert_unique(hash, number, |&number| rehash(number));
        self.len += 1;
    }

    /// Preallocates an empty index so that inserting `numbers` entries rehashes nothing.
    pub fn reserve(&mut self, numbers: usize) {
        if self.parts.is_empty() {
            let parts = numbers.div_ceil(PART_LOAD).next_power_of_two();
            // Leave slack, because entries are not spread perfectly evenly.
            let capacity = numbers / parts + if parts > 1 { PART_LOAD / 16 } else { 0 };
            self.parts = (0..parts).map(|_| Arc::new(HashTable::with_capacity(capacity))).collect();
        }
    }

    /// Removes a number that is stored under `hash`.
    pub fn remove(&mut self, hash: u64, number: u32) {
        let part = self.part_of(hash);
        let found = self.part_mut(part).find_entry(hash, |&found| found == number);
        found.expect("every entry is indexed").remove();
        self.len -= 1;
    }

    /// Changes a number that is stored under `hash`.
    pub fn renumber(&mut self, hash: u64, from: u32, to: u32) {
        let part = self.part_of(hash);
        let found = self.part_mut(part).find_mut(hash, |&found| found == from);
        *found.expect("every entry is indexed") = to;
    }

    /// Releases memory after removals, one part at a time.
    pub fn shrink(&mut self, rehash: impl Fn(u32) -> u64) {
        if self.len >= self.parts.len() * (PART_LOAD / 4) {
            return;
        }
        if self.parts.len() > 1 {
            let last = self.parts.pop().expect("there are several parts");
            let source = self.part_mut(split_source(self.parts.len()));
            for &number in &*last {
                source.insert_unique(rehash(number), number, |&number| rehash(number));
            }
        } else if self.len < self.parts[0].capacity() / 8 {
            Arc::make_mut(&mut self.parts[0]).shrink_to(self.len * 2, |&number| rehash(number));
        }
    }

    /// Estimates the heap memory used, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let tables = match &self.parts[..] {
            [only] => only.allocation_size(),
            _ => self.len * INDEX_BYTES_PER_ELEMENT,
        };
        self.parts.capacity() * (size_of::<HashTable<u32>>() + 2 * size_of::<usize>()) + tables
    }

    /// Reallocates a small index, unless a clone shares it. The parts of a large one fill whole pages.
    pub fn defragment(&mut self, work: &mut WorkBudget) {
        if let [only] = &mut self.parts[..]
            && only.is_unique()
        {
            work.charge_move(only.allocation_size());
            *only = Arc::new(HashTable::clone(only));
        }
    }

    #[inline]
    fn part_mut(&mut self, part: usize) -> &mut HashTable<u32> {
        Arc::make_mut(&mut self.parts[part])
    }

    /// Prefetches the pointer to the part that holds `hash`.
    #[inline]
    pub fn prefetch_part(&self, hash: u64) {
        prefetch(self.parts.as_ptr().wrapping_add(self.part_of(hash)));
    }

    pub fn allocation_count(&self) -> usize {
        self.parts.len()
    }

    /// Returns the part for a hash. Uses the middle bits, because hashbrown uses the lowest and the
    /// highest.
    #[inline]
    fn part_of(&self, hash: u64) -> usize {
        let parts = self.parts.len();
        if parts <= 1 {
            return 0;
        }
        let mask = parts.next_power_of_two() - 1;
        let part = (hash >> 32) as usize & mask;
        if part < parts { part } else { part & (mask >> 1) }
    }

    /// Returns the part that is due to be enlarged, if the number of parts is about to reach a power
    /// of two. A small index is exempt, and so is one that has spare parts from [`Index::reserve`].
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
        if new_part == 0 {
            return;
        }
        let source = split_source(new_part);
        let old = sorted_numbers(&self.parts[source]);
        let capacity = if self.part_to_enlarge().is_some() { 2 * PART_LOAD } else { old.len() / 2 };
        for part in [source, new_part] {
            self.parts[part] = Arc::new(HashTable::with_capacity(capacity));
        }
        for number in old {
            let hash = rehash(number);
            let part = self.part_of(hash);
            self.part_mut(part).insert_unique(hash, number, |&number| rehash(number));
        }
    }
}

/// Moves a part's entries into a new table with room for `capacity` entries.
fn resize(part: &mut HashTable<u32>, capacity: usize, rehash: &impl Fn(u32) -> u64) {
    for number in sorted_numbers(&core::mem::replace(part, HashTable::with_capacity(capacity))) {
        part.insert_unique(rehash(number), number, |&number| rehash(number));
    }
}

/// Returns a part's entry numbers in ascending order, so that rehashing reads the records
/// sequentially.
fn sorted_numbers(part: &HashTable<u32>) -> Vec<u32> {
    let mut numbers: Vec<u32> = part.iter().copied().collect();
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
    fn reserve_prevents_rehashing() {
        for count in [1, 100, 3000, 10_000, 200_000] {
            let mut index = Index::default();
            index.reserve(count as usize);
            for number in 0..count {
                index.insert(hash_of(number), number, |_| {
                    panic!("number {number} of {count} moves others")
                });
            }
            assert!((0..count).all(
                |number| index.find(hash_of(number), |&found| found == number) == Some(number)
            ));
            index.insert(hash_of(count), count, hash_of);
        }
    }

    #[test]
    fn parts_do_not_all_grow_at_the_same_time() {
        const BATCH: u32 = 2000;
        let (mut index, moved) = (Index::default(), Cell::new(0));
        for number in 0..1_000_000 {
            index.insert(hash_of(number), number, |number| {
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
        let (mut index, mut total_moved) = (Index::default(), 0);
        for number in 0..COUNT {
            moved.set(0);
            index.insert(hash_of(number), number, rehash);
            assert!(moved.get() <= 4 * PART_LOAD, "{} moved for number {number}", moved.get());
            total_moved += moved.get();
        }
        assert!(total_moved > COUNT as usize, "the test observes moves");
        assert!((0..COUNT).all(|number| index.find(hash_of(number), |&found| found == number) == Some(number)));
        for number in (0..COUNT).rev() {
            moved.set(0);
            index.remove(hash_of(number), number);
            index.shrink(rehash);
            assert!(moved.get() <= 4 * PART_LOAD, "{} moved after number {number}", moved.get());
        }
        assert!(index.heap_bytes() < 64 * PART_LOAD, "memory is released");
    }
}
