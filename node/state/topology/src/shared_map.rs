//! An ordered map whose versions share their entries, so that the topology is cheap to copy, to change
//! and to compare.
//!
//! It is a B-tree of two levels. A change copies the pointers to the chunks and those of one chunk,
//! which are a few hundred at the topology's limits.

use alloc::sync::Arc;
use alloc::vec::Vec;

/// A longer chunk is split.
const CHUNK_ENTRIES_MAX: usize = 128;

/// Sorted, and never empty.
type Chunk<K, V> = Vec<Arc<(K, V)>>;

#[derive(Debug, Clone)]
pub(crate) struct SharedMap<K, V = ()> {
    chunks: Arc<Vec<Arc<Chunk<K, V>>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { chunks: Arc::default(), len: 0 }
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Ord, V> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(Arc::as_ref)
    }

    /// Iterates from the first key that is not `is_before`.
    pub fn seek<F: Fn(&K) -> bool>(
        &self,
        is_before: F,
    ) -> impl Iterator<Item = &(K, V)> + use<'_, K, V, F> {
        let (chunk, position) = self.locate(is_before);
        let entries = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter());
        entries.skip(position).map(Arc::as_ref)
    }

    /// Returns the chunk and the position in it at which the keys that are `is_before` end.
    fn locate(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let all_but_last = &self.chunks[..self.chunks.len().saturating_sub(1)];
        let chunk = all_but_last.partition_point(|chunk| is_before(&chunk[chunk.len() - 1].0));
        let entries = self.chunks.get(chunk).map_or(&[][..], |chunk| chunk);
        (chunk, entries.partition_point(|entry| is_before(&entry.0)))
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, key: K, value: V) {
        let (index, position) = self.locate(|other| *other < key);
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::default());
        }
        let chunk = Arc::make_mut(&mut chunks[index]);
        if let Some(entry) = chunk.get_mut(position).filter(|entry| entry.0 == key) {
            *entry = Arc::new((key, value));
            return;
        }
        chunk.insert(position, Arc::new((key, value)));
        self.len += 1;
        if chunk.len() > CHUNK_ENTRIES_MAX {
            let upper = chunk.split_off(CHUNK_ENTRIES_MAX / 2);
            chunk.shrink_to_fit();
            chunks.insert(index + 1, Arc::new(upper));
        }
    }

    pub fn remove(&mut self, key: &K) -> Option<Arc<(K, V)>> {
        let (index, position) = self.locate(|other| other < key);
        self.chunks.get(index)?.get(position).filter(|entry| entry.0 == *key)?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let entry = Arc::make_mut(&mut chunks[index]).remove(position);
        if chunks[index].is_empty() {
            chunks.remove(index);
        }
        self.len -= 1;
        Some(entry)
    }

    /// Iterates over the entries that it does not share with `other`, without visiting the chunks that
    /// it does. An entry that was inserted into each is not shared, even if the two are equal.
    pub fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let entries = |ours: &'a Self, theirs: &'a Self| {
            unshared(ours.chunks.iter(), theirs.chunks.iter(), |chunk| &chunk[0].0)
                .flat_map(|chunk| chunk.iter())
        };
        unshared(entries(self, other), entries(other, self), |entry| &entry.0).map(Arc::as_ref)
    }
}

/// Iterates over the pointers of `ours` that `theirs` lacks. Both are sorted by `key`.
fn unshared<'a, T: 'a, K: Ord + 'a>(
    ours: impl Iterator<Item = &'a Arc<T>>,
    theirs: impl Iterator<Item = &'a Arc<T>>,
    key: fn(&'a T) -> &'a K,
) -> impl Iterator<Item = &'a Arc<T>> {
    let mut theirs = theirs.peekable();
    ours.filter(move |&item| {
        let is_before = |&other: &&'a Arc<T>| !Arc::ptr_eq(other, item) && key(other) < key(item);
        while theirs.next_if(is_before).is_some() {}
        theirs.next_if(|other| Arc::ptr_eq(other, item)).is_none()
    })
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn change_copies_only_the_chunk_that_it_splits() {
        let mut map = SharedMap::default();
        for key in (0..10_000_u32).map(u32::reverse_bits) {
            let previous = map.clone();
            map.insert(key, ());
            let copies = map.chunks.iter().filter(|chunk| Arc::strong_count(chunk) == 1);
            assert!(copies.map(|chunk| chunk.len()).sum::<usize>() <= CHUNK_ENTRIES_MAX + 1);
            assert!(map.unshared(&previous).eq([&(key, ())]));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Each step inserts or removes a range of keys.
        #[test]
        fn versions_equal_those_of_a_plain_map(
            steps in vec((0..600_u32, 0..300_u32, any::<bool>()), 0..20),
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            for (version, (start, len, inserts)) in steps.into_iter().enumerate() {
                let (old_map, old_model) = (map.clone(), model.clone());
                for key in start..start + len {
                    if inserts {
                        map.insert(key, version);
                        model.insert(key, version);
                    } else {
                        prop_assert_eq!(map.remove(&key).map(|it| it.1), model.remove(&key));
                    }
                }
                prop_assert_eq!(map.len(), model.len());
                let tail = map.seek(|key| *key < len).map(|(key, value)| (key, value));
                prop_assert!(tail.eq(model.range(len..)));
                let (new, old) = ((&map, &model), (&old_map, &old_model));
                for (ours, theirs) in [(new, old), (old, new)] {
                    let found = ours.0.unshared(theirs.0).map(|(key, value)| (key, value));
                    let differ = ours.1.iter().filter(|(key, value)| theirs.1.get(key) != Some(value));
                    prop_assert!(found.eq(differ));
                }
            }
        }
    }
}
