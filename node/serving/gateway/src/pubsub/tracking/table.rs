//! The tracking table: which clients have read each key. As in Redis, it ignores databases.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The IDs of the clients that have read each key.
#[derive(Default)]
pub(super) struct Table {
    readers: BTreeMap<Box<[u8]>, Vec<u64>>,
    items: usize,
    /// The total length of the keys.
    key_bytes: usize,
    /// The last evicted key. Eviction continues after it, round-robin.
    eviction_cursor: Vec<u8>,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    /// Returns the number of key and client pairs.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Estimates the memory used. The nodes of the map are at least half full.
    pub(super) fn memory_bytes(&self) -> usize {
        self.key_bytes
            + self.len() * 2 * size_of::<(Box<[u8]>, Vec<u64>)>()
            + self.items * size_of::<u64>()
    }

    pub(super) fn add_reader(&mut self, key: &[u8], client: u64) {
        if let Some(readers) = self.readers.get_mut(key) {
            if let Err(index) = readers.binary_search(&client) {
                readers.insert(index, client);
                self.items += 1;
            }
            return;
        }
        self.readers.insert(key.into(), vec![client]);
        self.key_bytes += key.len();
        self.items += 1;
    }

    /// Removes a key and returns its readers.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Vec<u64>> {
        let readers = self.readers.remove(key)?;
        self.items -= readers.len();
        self.key_bytes -= key.len();
        Some(readers)
    }

    /// Removes the next key in round-robin order and returns it with its readers.
    pub(super) fn evict_one(&mut self) -> Option<(Vec<u8>, Vec<u64>)> {
        let after_cursor = (Bound::Excluded(&self.eviction_cursor[..]), Bound::Unbounded);
        let mut rest = self.readers.range::<[u8], _>(after_cursor);
        let key = rest.next().or_else(|| self.readers.first_key_value())?.0.to_vec();
        self.eviction_cursor.clone_from(&key);
        let readers = self.take(&key)?;
        Some((key, readers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_counts_once_until_the_key_is_taken() {
        let mut table = Table::default();
        for (key, client) in [("a", 2), ("a", 1), ("a", 2), ("b", 1)] {
            table.add_reader(key.as_bytes(), client);
        }
        assert_eq!((table.len(), table.items()), (2, 3));
        assert_eq!(table.take(b"a"), Some(vec![1, 2]));
        assert_eq!(table.take(b"a"), None);
        assert_eq!((table.len(), table.items()), (1, 1));
    }

    #[test]
    fn eviction_is_round_robin() {
        let mut table = Table::default();
        ["b", "d", "f"].iter().for_each(|key| table.add_reader(key.as_bytes(), 1));
        let mut evict = || table.evict_one().map(|(key, _)| key);
        assert_eq!([evict(), evict()], [Some(b"b".to_vec()), Some(b"d".to_vec())]);
        ["a", "b", "g"].iter().for_each(|key| table.add_reader(key.as_bytes(), 1));
        let mut order = Vec::new();
        while let Some((key, _)) = table.evict_one() {
            order.extend(key);
        }
        assert_eq!(order, b"fgab");
        assert_eq!(table.items(), 0);
    }
}
