//! Deterministic selection of a random key.
//!
//! All replicas must select the same key whatever their table layout, so the selection follows the
//! order of *positions* (48 bits of the key's hash, unrelated to where the key is stored). Sorting
//! all keys of a large slot would take linear time. The hash space is instead split into equal
//! ranges; one range is picked at random, then one key within it. Hashes are uniform enough that
//! the bias is a few percent at most.

use alloc::vec::Vec;

use super::database::Database;
use super::key::KeyHasher;
use super::layout::Entry;
use super::table::{POSITION_BITS, SlotTable, position};

/// A hash range holds between this many and twice this many keys on average.
const KEYS_PER_RANGE: usize = 256;

impl Database {
    /// Picks a slot, weighted by its number of keys, then a hash range in the slot, then a key in
    /// the range that satisfies `filter`. Returns `None` if the range has no such key.
    /// `random_below(n)` must return a random number in `0..n`.
    pub fn random_entry(
        &self,
        hasher: &KeyHasher,
        random_below: &mut dyn FnMut(usize) -> usize,
        filter: &mut dyn FnMut(&Entry) -> bool,
    ) -> Option<&Entry> {
        let table = self.slots.get(self.slot_of_nth_key(random_below(self.len()))?)?;
        let range_count_bits = (table.len() / KEYS_PER_RANGE).checked_ilog2().unwrap_or(0);
        let range_index = random_below(1 << range_count_bits) as u64;
        let range_width_bits = POSITION_BITS - range_count_bits;
        let mut keys = table.entries_in_range(
            range_index << range_width_bits,
            (range_index + 1) << range_width_bits,
            hasher,
            filter,
        );
        if keys.is_empty() {
            return None;
        }
        let index = random_below(keys.len());
        let (_, (_, entry), _) =
            keys.select_nth_unstable_by(index, |(a_position, a), (b_position, b)| {
                a_position.cmp(b_position).then_with(|| a.key().cmp(b.key()))
            });
        Some(entry)
    }
}

impl SlotTable {
    /// Returns the entries that satisfy `filter` and have positions in `from..end`, unordered, with
    /// their positions.
    fn entries_in_range(
        &self,
        from: u64,
        end: u64,
        hasher: &KeyHasher,
        filter: &mut dyn FnMut(&Entry) -> bool,
    ) -> Vec<(u64, &Entry)> {
        let (mut found, mut next) = (Vec::new(), Some(from));
        while let Some(start) = next.filter(|&start| start < end) {
            let (table, next_start) = self.part_at_position(start);
            for entry in table.iter().filter(|entry| filter(entry)) {
                let position = position(hasher.hash(entry.key()));
                if (from..end).contains(&position) {
                    found.push((position, entry));
                }
            }
            next = next_start;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::format;

    use super::*;
    use crate::keyspace::{Content, Key, StringRef};
    use crate::rng::Rng;

    /// Builds a database with all keys in one slot.
    fn single_slot(keys: impl Iterator<Item = usize>, hasher: &KeyHasher) -> Database {
        let mut database = Database::default();
        for n in keys {
            let name = format!("{{tag}}{n}");
            let key = Key::new(name.as_bytes(), hasher);
            let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(1)), None);
            database.insert(&key, entry, hasher);
        }
        database
    }

    #[test]
    fn selection_is_nearly_uniform_and_visits_few_keys() {
        let hasher = KeyHasher::new([7; 16]);
        for len in [1, 10, 1000] {
            let database = single_slot(0..len, &hasher);
            let (mut rng, mut pick_counts) = (Rng::new(1), BTreeMap::new());
            for _ in 0..len * 15 {
                let mut visited = 0;
                let entry = database.random_entry(&hasher, &mut |end| rng.below(end), &mut |_| {
                    visited += 1;
                    true
                });
                assert!(visited <= 2000, "visited {visited} of {len} keys");
                *pick_counts.entry(entry.expect("there are keys").key()).or_insert(0) += 1;
            }
            assert_eq!(pick_counts.len(), len, "every key is selected at least once");
            assert!(
                pick_counts.values().all(|&count| count < 45),
                "no key is selected three times as often as expected"
            );
        }
    }

    #[test]
    fn selection_is_independent_of_table_history() {
        let hasher = KeyHasher::new([7; 16]);
        let fresh = single_slot(0..600, &hasher);
        let mut shrunk = single_slot(0..5000, &hasher);
        for n in 600..5000 {
            let name = format!("{{tag}}{n}");
            shrunk.remove(&Key::new(name.as_bytes(), &hasher), &hasher).expect("the key exists");
        }
        for seed in 0..200 {
            let pick = |database: &Database| {
                let mut rng = Rng::new(seed);
                let entry =
                    database.random_entry(&hasher, &mut |end| rng.below(end), &mut |_| true);
                entry.expect("there are keys").key().to_vec()
            };
            assert_eq!(pick(&fresh), pick(&shrunk));
        }
    }
}
