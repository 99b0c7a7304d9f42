//! The hash table of one slot.
//!
//! ```text
//! One   ── a hashbrown table of 8-byte entries; hashes are not stored
//! Many  ── directory, 2^bits cells  ──┬─ part 0: keys whose position begins with 00…
//!                                     ├─ part 1: … 01…
//!                                     └─ part 2: … 1… (shared by two directory cells)
//! ```
//!
//! Most slots hold a few dozen keys. A slot that grows large because of a hash tag is split by hash
//! bits into small parts, one at a time (extendible hashing), so that resizing never causes a
//! noticeable pause.
//!
//! A key's *position* is 48 bits of its hash. Every key order that clients can observe (`SCAN`,
//! `KEYS`, `RANDOMKEY`) is by position, so it is the same on all replicas regardless of table
//! capacity. A position remains a valid cursor while tables grow, split and shrink.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use hashbrown::HashTable;

use super::key::KeyHasher;
use super::layout::Entry;
use super::min_tree::MinTree;

/// How many bits of a hash make a position.
pub(super) const POSITION_BITS: u32 = 48;

/// A part is split at this size, which is small enough for `SCAN` to sort it in every call.
const PART_LEN_MAX: usize = 896;

/// A table shrinks when its length falls below its capacity divided by this.
const SHRINK_DIVISOR: usize = 8;

/// Returns a hash's position in the order of its slot. It uses the middle bits, because hashbrown
/// uses the lowest for the bucket and the highest seven for its control bytes.
#[inline]
pub(super) fn position(hash: u64) -> u64 {
    (hash >> 9) & ((1 << POSITION_BITS) - 1)
}

#[derive(Debug)]
pub(super) enum SlotTable {
    One(HashTable<Entry>),
    Many(Box<Parts>),
}

/// A table that was split.
#[derive(Debug)]
pub(super) struct Parts {
    /// Number of leading position bits that index the directory.
    directory_bits: u32,
    /// Maps the leading bits of a position to the index of its part in `list`.
    directory: Vec<u32>,
    list: Vec<Part>,
    /// Number of entries in all parts.
    len: usize,
    /// Per-part lower bound on the next expiration; see [`super::active_expire`].
    pub(super) expiry_bounds: MinTree,
}

#[derive(Debug)]
struct Part {
    /// How many leading bits all positions in it share.
    prefix_bits: u32,
    table: HashTable<Entry>,
}

/// The location of an entry, valid until the next insertion or removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryLocation {
    part: usize,
    bucket: usize,
}

impl Default for SlotTable {
    fn default() -> Self {
        SlotTable::One(HashTable::new())
    }
}

impl SlotTable {
    pub(super) fn len(&self) -> usize {
        match self {
            SlotTable::One(table) => table.len(),
            SlotTable::Many(parts) => parts.len,
        }
    }

    #[inline]
    pub(super) fn part_for_hash(&self, hash: u64) -> &HashTable<Entry> {
        match self {
            SlotTable::One(table) => table,
            SlotTable::Many(parts) => &parts.list[parts.part_index(position(hash))].table,
        }
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<&Entry> {
        self.part_for_hash(hash).find(hash, |entry| entry.has_key(key))
    }

    /// Finds the location of a key, valid until the table changes.
    #[inline]
    pub(super) fn locate(&self, hash: u64, key: &[u8]) -> Option<EntryLocation> {
        let (part, table) = match self {
            SlotTable::One(table) => (0, table),
            SlotTable::Many(parts) => {
                let part = parts.part_index(position(hash));
                (part, &parts.list[part].table)
            }
        };
        let bucket = table.find_bucket_index(hash, |entry| entry.has_key(key))?;
        Some(EntryLocation { part, bucket })
    }

    /// Returns the entry at a location from [`SlotTable::locate`].
    #[inline]
    pub(super) fn at(&self, location: EntryLocation) -> &Entry {
        let table = match self {
            SlotTable::One(table) => table,
            SlotTable::Many(parts) => &parts.list[location.part].table,
        };
        table
            .get_bucket(location.bucket)
            .expect("the table has not changed since the entry was located")
    }

    #[inline]
    pub(super) fn at_mut(&mut self, location: EntryLocation) -> &mut Entry {
        let table = match self {
            SlotTable::One(table) => table,
            SlotTable::Many(parts) => &mut parts.list[location.part].table,
        };
        table
            .get_bucket_mut(location.bucket)
            .expect("the table has not changed since the entry was located")
    }

    #[inline]
    pub(super) fn find_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut Entry> {
        let table = match self {
            SlotTable::One(table) => table,
            SlotTable::Many(parts) => {
                let part = parts.part_index(position(hash));
                &mut parts.list[part].table
            }
        };
        table.find_mut(hash, |entry| entry.has_key(key))
    }

    /// Inserts an entry. The key must not exist.
    pub(super) fn insert(&mut self, hash: u64, entry: Entry, hasher: &KeyHasher) -> &mut Entry {
        if let SlotTable::One(table) = self
            && table.len() >= PART_LEN_MAX
        {
            let parts = Parts::from_table(core::mem::take(table));
            *self = SlotTable::Many(Box::new(parts));
        }
        let rehash = |entry: &Entry| hasher.hash(entry.key());
        match self {
            SlotTable::One(table) => table.insert_unique(hash, entry, rehash).into_mut(),
            SlotTable::Many(parts) => {
                parts.len += 1;
                let part = parts.part_for_insert(position(hash), hasher);
                parts.list[part].table.insert_unique(hash, entry, rehash).into_mut()
            }
        }
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8], hasher: &KeyHasher) -> Option<Entry> {
        let table = match self {
            SlotTable::One(table) => table,
            SlotTable::Many(parts) => {
                let part = parts.part_index(position(hash));
                &mut parts.list[part].table
            }
        };
        let found = table.find_entry(hash, |entry| entry.has_key(key)).ok()?;
        let (entry, _) = found.remove();
        shrink(table, hasher);
        if let SlotTable::Many(parts) = self {
            parts.len -= 1;
            if parts.len < PART_LEN_MAX / 2 {
                *self = SlotTable::One(parts.merge(hasher));
            }
        }
        Some(entry)
    }

    pub(super) fn part_by_index(&mut self, index: usize) -> Option<&mut HashTable<Entry>> {
        match self {
            SlotTable::One(table) => (index == 0).then_some(table),
            SlotTable::Many(parts) => parts.list.get_mut(index).map(|part| &mut part.table),
        }
    }

    pub(super) fn into_tables(self) -> Vec<HashTable<Entry>> {
        match self {
            SlotTable::One(table) => vec![table],
            SlotTable::Many(parts) => parts.list.into_iter().map(|part| part.table).collect(),
        }
    }

    /// Iterates in layout order, which must never be exposed to clients.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        let (single, split) = match self {
            SlotTable::One(table) => (Some(table), None),
            SlotTable::Many(parts) => (None, Some(&parts.list)),
        };
        let parts = split.into_iter().flatten().map(|part| &part.table);
        single.into_iter().chain(parts).flat_map(HashTable::iter)
    }

    /// Returns the part that holds position `from`, and the first position after that part.
    pub(super) fn part_at_position(&self, from: u64) -> (&HashTable<Entry>, Option<u64>) {
        match self {
            SlotTable::One(table) => (table, None),
            SlotTable::Many(parts) => {
                let part = &parts.list[parts.part_index(from)];
                let width = POSITION_BITS - part.prefix_bits;
                let next = ((from >> width) + 1) << width;
                (&part.table, Some(next).filter(|next| *next < 1 << POSITION_BITS))
            }
        }
    }

    /// Calls `visit` with the entries whose position is at least `from`, by position (and by key
    /// where positions are equal), until it breaks.
    pub(super) fn walk<'a>(
        &'a self,
        from: u64,
        hasher: &KeyHasher,
        visit: &mut dyn FnMut(u64, &'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut sorted = Vec::new();
        match self {
            SlotTable::One(table) => walk_part(table, from, hasher, &mut sorted, visit),
            SlotTable::Many(parts) => {
                let mut index = parts.directory_index(from);
                while index < parts.directory.len() {
                    let part = &parts.list[parts.directory[index] as usize];
                    walk_part(&part.table, from, hasher, &mut sorted, visit)?;
                    let shared_mask = (1 << (parts.directory_bits - part.prefix_bits)) - 1;
                    index = (index | shared_mask) + 1;
                }
                ControlFlow::Continue(())
            }
        }
    }
}

fn walk_part<'a>(
    table: &'a HashTable<Entry>,
    from: u64,
    hasher: &KeyHasher,
    sorted: &mut Vec<(u64, &'a Entry)>,
    visit: &mut dyn FnMut(u64, &'a Entry) -> ControlFlow<()>,
) -> ControlFlow<()> {
    sorted.clear();
    sorted.extend(
        table
            .iter()
            .map(|entry| (position(hasher.hash(entry.key())), entry))
            .filter(|(position, _)| *position >= from),
    );
    sorted.sort_unstable_by(|(a_position, a), (b_position, b)| {
        a_position.cmp(b_position).then_with(|| a.key().cmp(b.key()))
    });
    sorted.iter().try_for_each(|(position, entry)| visit(*position, entry))
}

/// Releases memory when most of a table is empty.
fn shrink(table: &mut HashTable<Entry>, hasher: &KeyHasher) {
    if table.capacity() > 16 && table.len() < table.capacity() / SHRINK_DIVISOR {
        table.shrink_to(table.len() * 2, |entry| hasher.hash(entry.key()));
    }
}

impl Parts {
    fn from_table(table: HashTable<Entry>) -> Parts {
        let len = table.len();
        let list = vec![Part { prefix_bits: 0, table }];
        // A bound of 0 makes the next expiration scan compute the real one.
        Parts {
            directory_bits: 0,
            directory: vec![0],
            list,
            len,
            expiry_bounds: MinTree::new(1, 0),
        }
    }

    pub(super) fn table_mut(&mut self, part: usize) -> &mut HashTable<Entry> {
        &mut self.list[part].table
    }

    /// Lowers the expiry bound of the part that holds `hash`.
    pub(super) fn lower_expiry_bound(&mut self, hash: u64, at_ms: u64) {
        self.expiry_bounds.lower(self.part_index(position(hash)), at_ms);
    }

    fn directory_index(&self, position: u64) -> usize {
        (position >> (POSITION_BITS - self.directory_bits)) as usize
    }

    #[inline]
    fn part_index(&self, position: u64) -> usize {
        self.directory[self.directory_index(position)] as usize
    }

    /// Returns the part for a new entry at `position`, splitting it while it is full.
    fn part_for_insert(&mut self, position: u64, hasher: &KeyHasher) -> usize {
        loop {
            let part = self.part_index(position);
            // With a secret seed, keys never share this many bits. The limit bounds the directory
            // size.
            if self.list[part].table.len() < PART_LEN_MAX || self.list[part].prefix_bits >= 32 {
                return part;
            }
            self.split(part, hasher);
        }
    }

    /// Moves the upper half of a part's positions into a new part.
    fn split(&mut self, index: usize, hasher: &KeyHasher) {
        if self.list[index].prefix_bits == self.directory_bits {
            self.directory = self.directory.iter().flat_map(|&part| [part, part]).collect();
            self.directory_bits += 1;
        }
        let bits = self.list[index].prefix_bits + 1;
        let upper_index = self.list.len() as u32;
        let is_upper = |position: u64| (position >> (POSITION_BITS - bits)) & 1 == 1;
        let old = core::mem::take(&mut self.list[index].table);
        let mut halves = [HashTable::with_capacity(old.len()), HashTable::with_capacity(old.len())];
        for entry in old {
            let hash = hasher.hash(entry.key());
            let half = &mut halves[usize::from(is_upper(position(hash)))];
            half.insert_unique(hash, entry, |entry| hasher.hash(entry.key()));
        }
        let [lower, upper] = halves;
        self.list[index] = Part { prefix_bits: bits, table: lower };
        self.list.push(Part { prefix_bits: bits, table: upper });
        self.expiry_bounds.push(self.expiry_bounds.get(index));
        let shift = self.directory_bits - bits;
        for (cell, part) in self.directory.iter_mut().enumerate() {
            if *part as usize == index && (cell >> shift) & 1 == 1 {
                *part = upper_index;
            }
        }
    }

    fn merge(&mut self, hasher: &KeyHasher) -> HashTable<Entry> {
        let mut merged = HashTable::with_capacity(self.len);
        for entry in self.list.drain(..).flat_map(|part| part.table) {
            merged.insert_unique(hasher.hash(entry.key()), entry, |e| hasher.hash(e.key()));
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::format;
    use alloc::string::String;

    use super::*;
    use crate::keyspace::{Content, StringRef};

    fn hasher() -> KeyHasher {
        KeyHasher::new([5; 16])
    }

    fn insert_key(table: &mut SlotTable, name: &str) {
        let hasher = hasher();
        let entry = Entry::new(name.as_bytes(), Content::String(StringRef::Integer(1)), None);
        table.insert(hasher.hash(name.as_bytes()), entry, &hasher);
    }

    fn remove_key(table: &mut SlotTable, name: &str) -> bool {
        let hasher = hasher();
        table.remove(hasher.hash(name.as_bytes()), name.as_bytes(), &hasher).is_some()
    }

    fn keys_in_order(table: &SlotTable) -> Vec<(u64, String)> {
        let mut found = Vec::new();
        let _ = table.walk(0, &hasher(), &mut |position, entry| {
            found.push((position, String::from_utf8_lossy(entry.key()).into_owned()));
            ControlFlow::Continue(())
        });
        found
    }

    #[test]
    fn split_and_merge_preserve_keys_and_order() {
        let mut table = SlotTable::default();
        let count = 10 * PART_LEN_MAX;
        for n in 0..count {
            insert_key(&mut table, &format!("key:{n}"));
        }
        let SlotTable::Many(parts) = &table else { panic!("a large table is split") };
        assert!(parts.list.iter().all(|part| part.table.len() <= PART_LEN_MAX));
        assert_eq!(table.len(), count);
        let all = keys_in_order(&table);
        assert!(all.is_sorted(), "keys are visited in position order");
        assert_eq!(all.iter().map(|(_, key)| key).collect::<BTreeSet<_>>().len(), count);

        for n in 100..count {
            assert!(remove_key(&mut table, &format!("key:{n}")), "key:{n} exists");
        }
        assert!(matches!(table, SlotTable::One(_)), "few keys are merged");
        let rest: Vec<_> = all
            .into_iter()
            .filter(|(_, key)| key[4..].parse::<usize>().expect("keys end in a number") < 100)
            .collect();
        assert_eq!(keys_in_order(&table), rest, "the order is independent of capacity");
        assert!(
            matches!(&table, SlotTable::One(it) if it.allocation_size() < 8192),
            "memory is released"
        );
    }

    #[test]
    fn every_key_is_found_after_each_insertion() {
        let mut table = SlotTable::default();
        let hasher = hasher();
        for n in 0..3 * PART_LEN_MAX {
            let name = format!("k{n}");
            let hash = hasher.hash(name.as_bytes());
            assert!(table.find(hash, name.as_bytes()).is_none());
            insert_key(&mut table, &name);
            assert!(table.find_mut(hash, name.as_bytes()).is_some());
        }
        for n in 0..3 * PART_LEN_MAX {
            let name = format!("k{n}");
            assert!(table.find(hasher.hash(name.as_bytes()), name.as_bytes()).is_some());
        }
    }
}
