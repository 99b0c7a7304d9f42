//! A numbered database: one hash table per slot.
//!
//! The keys of a slot that is being imported from another shard are *staged*: they are stored here
//! but hidden from clients. *Blessed* keys (`BLESS`) are exempt from eviction.
//!
//! Every write maintains the key, TTL and memory counters, and runs the *write hooks* if a snapshot
//! or slot migration is in progress. It also lowers the slot's *expiry bound* to the entry's
//! earliest expiry, which is the first expiration time of the key or any of its hash fields. Active
//! expiration skips a slot until that bound. Times are in milliseconds since the Unix epoch.
//!
//! Counts and iteration exclude staged keys unless stated otherwise. Methods that take a key or a
//! hash do not check for staging, because commands on such slots are rejected earlier.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::ops::ControlFlow;

use quoris_types::{SLOT_COUNT, Slot};

use super::Expiry;
use super::by_slot::{SlotBounds, SlotTables, consume_index};
use super::change_feed::FeedCell;
use super::detached::Detached;
use super::key::{Key, KeyHasher};
use super::layout::Entry;
use super::prefetch;
use super::sizes::{SizeTotals, Sizes};
use super::table::{EntryLocation, SlotTable};
use super::usage::{AccessClock, WriteSequence};
use super::value::Content;
use super::write_hooks::WriteHooks;
use crate::keyspace::migration::UnservedSlots;

/// A database becomes [dense](super::by_slot) with this many occupied slots, and sparse again with
/// this many keys.
const DENSE_SLOTS_MIN: usize = 1024;
const SPARSE_KEYS: usize = 64;

/// Average bytes that a key takes in its hash table.
pub(crate) const TABLE_BYTES_PER_KEY: usize = 16;

const LOCATED: &str = "the entry has been located";

/// One numbered database.
#[derive(Debug, Default)]
pub struct Database {
    pub(super) slots: SlotTables,
    pub(super) expiry_bounds: SlotBounds,
    /// It is dense from its first key on, because it serves most requests.
    pub(super) is_default: bool,
    /// The index of the slot in which a TTL was last set. A hint for [`super::sample`].
    pub(super) last_expiring_slot: usize,
    key_count: usize,
    expiring_count: usize,
    blessed_count: usize,
    pub(crate) write_sequence: WriteSequence,
    /// Covers all entries except `last_borrowed`.
    pub(super) totals: SizeTotals,
    /// The slot index and location of the entry that was last returned for modification. Its size
    /// may have changed, so it is counted again before the next change to another entry.
    last_borrowed: Option<(usize, EntryLocation)>,
    /// Flipped when a snapshot starts. An entry whose own snapshot mark differs has not been saved
    /// yet; see [`super::saving`].
    pub(super) snapshot_mark: bool,
    /// Present while a snapshot or slot migration must observe writes.
    pub(super) hooks: Option<Box<WriteHooks>>,
    pub(super) feed: FeedCell,
    /// The slot of all its keys, if it has a colocation rule.
    pub(super) colocated_slot: Option<Slot>,
    /// The tables that migration has closed to commands: staged (being imported), sealed (being
    /// handed to another shard) or dropped (migrated away or canceled). `None` if there are none.
    pub(super) unserved: Option<Arc<UnservedSlots>>,
    /// Tables of emptied slots whose entries have not been freed yet.
    pub(super) detached_tables: Detached,
}

/// The state of a key before it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorState {
    Missing,
    Expired,
    Live,
}

impl Database {
    /// Returns the number of keys, including expired ones.
    pub fn len(&self) -> usize {
        let Some(unserved) = &self.unserved else { return self.key_count };
        self.key_count - unserved.staged.iter().map(|table| self.table_len(table)).sum::<usize>()
    }

    pub(crate) fn len_with_staged(&self) -> usize {
        self.key_count
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of keys with a TTL. It is approximate during a slot migration.
    pub fn expiring_len(&self) -> usize {
        if self.unserved.is_none() {
            self.expiring_count
        } else {
            self.expiring_count.min(self.len())
        }
    }

    /// Returns the number of keys that are exempt from eviction, including staged ones.
    pub fn blessed_len(&self) -> usize {
        self.blessed_count
    }

    /// Sets whether a key is exempt from eviction. Returns false if it is missing or unchanged.
    pub(crate) fn bless(&mut self, key: &Key<'_>, blessed: bool) -> bool {
        if !blessed && self.blessed_count == 0 {
            return false;
        }
        let Some(entry) = self.get_mut(key).filter(|entry| entry.is_blessed() != blessed) else {
            return false;
        };
        entry.set_blessed(blessed);
        self.blessed_count = self.blessed_count + usize::from(blessed) - usize::from(!blessed);
        true
    }

    /// Returns the number of keys in a slot, including expired ones.
    pub fn slot_len(&self, slot: Slot) -> usize {
        let tables = self.tables_of_slot(slot).filter(|table| !self.is_staged(*table));
        tables.map(|table| self.table_len(table)).sum()
    }

    pub(crate) fn slot_len_with_staged(&self, slot: Slot) -> usize {
        self.tables_of_slot(slot).map(|table| self.table_len(table)).sum()
    }

    /// Returns the number of keys in a table, including staged ones.
    pub(crate) fn table_len(&self, table: Slot) -> usize {
        self.slots.get(table.index()).map_or(0, SlotTable::len)
    }

    /// Returns whether a table is being imported, which hides its keys from clients.
    #[inline]
    pub(super) fn is_staged(&self, slot: Slot) -> bool {
        self.unserved.as_ref().is_some_and(|unserved| unserved.staged.contains(slot))
    }

    /// Returns the memory used by keys and values, including staged ones, in constant time.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        let borrowed_bytes = self.last_borrowed_entry().map_or(0, Entry::memory_bytes);
        self.totals.memory_bytes() + borrowed_bytes + self.key_count * TABLE_BYTES_PER_KEY
    }

    /// The sum of [`Entry::sizes`], including staged keys, in constant time.
    pub(super) fn sizes(&self) -> Sizes {
        let borrowed = self.last_borrowed_entry();
        let other_count = self.key_count - usize::from(borrowed.is_some());
        let mut sizes = self.totals.sizes();
        sizes.add(Sizes::uniform(other_count * TABLE_BYTES_PER_KEY));
        sizes.add(borrowed.map(Entry::sizes).unwrap_or_default());
        sizes
    }

    #[inline]
    fn last_borrowed_entry(&self) -> Option<&Entry> {
        let (slot, location) = self.last_borrowed?;
        Some(self.slots.get(slot).expect(LOCATED).at(location))
    }

    /// Adds `last_borrowed` to `totals`. Must precede any change that moves entries.
    #[inline]
    pub(super) fn count_last_borrowed(&mut self) {
        if let Some((slot, location)) = self.last_borrowed {
            self.totals.add(self.slots.get(slot).expect(LOCATED).at(location));
            self.last_borrowed = None;
        }
    }

    /// Compares the totals of a small database with the sizes of its entries.
    pub(super) fn is_memory_count_consistent(&self) -> bool {
        if self.key_count > 10_000 {
            return true;
        }
        let (mut counted, mut actual) = (self.totals.clone(), SizeTotals::default());
        self.last_borrowed_entry().into_iter().for_each(|entry| counted.add(entry));
        let entries = self.entries_with_staged().chain(self.detached_tables.entries());
        entries.for_each(|entry| actual.add(entry));
        counted == actual
    }

    /// Fetches the header of a slot's table into the cache.
    #[inline]
    pub fn prefetch_table(&self, slot: Slot) {
        if let Some(table) = self.slots.get(slot.index()) {
            prefetch(table);
        }
    }

    /// Prefetches and returns the first entry that may match `hash`, without comparing keys. Only
    /// the bucket is read, and the CPU can overlap several such reads. A *part* is one of the
    /// subtables into which a large slot is split.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every key")]
    pub fn prefetch_entry(&self, slot: Slot, hash: u64) -> Option<&Entry> {
        let entry = self.slots.get(slot.index())?.part_for_hash(hash).find(hash, |_| true)?;
        entry.prefetch_for_lookup();
        Some(entry)
    }

    /// Prefetches the entries of keys that are about to be looked up.
    #[inline]
    pub(crate) fn prefetch_keys(&self, keys: &[Key<'_>]) {
        keys.iter().for_each(|key| self.prefetch_table(key.slot));
        keys.iter().for_each(|key| _ = self.prefetch_entry(key.slot, key.hash));
    }

    #[inline]
    pub fn get(&self, key: &Key<'_>) -> Option<&Entry> {
        self.slots.get(key.slot.index())?.find(key.hash, key.bytes)
    }

    /// Returns an entry for modification. The caller must not change its expiration time.
    #[inline]
    pub fn get_mut(&mut self, key: &Key<'_>) -> Option<&mut Entry> {
        let location = self.locate(key)?;
        Some(self.borrow_entry(key, location))
    }

    #[inline]
    fn locate(&self, key: &Key<'_>) -> Option<EntryLocation> {
        self.slots.get(key.slot.index())?.locate(key.hash, key.bytes)
    }

    #[inline]
    fn borrow_entry(&mut self, key: &Key<'_>, location: EntryLocation) -> &mut Entry {
        let slot = key.slot.index();
        if self.last_borrowed != Some((slot, location)) {
            self.count_last_borrowed();
            self.last_borrowed = Some((slot, location));
            self.totals.subtract(self.slots.get(slot).expect(LOCATED).at(location));
        }
        let entry = self.slots.get_mut(slot).expect(LOCATED).at_mut(location);
        self.feed.record(entry);
        if let Some(hooks) = &mut self.hooks {
            hooks.before_modify(key, entry, self.snapshot_mark);
        }
        entry
    }

    /// Like [`Database::get_mut`], but inserts `make()` if the key is missing.
    #[inline]
    pub(super) fn get_or_insert(
        &mut self,
        key: &Key<'_>,
        hasher: &KeyHasher,
        make: impl FnOnce() -> Entry,
    ) -> &mut Entry {
        let location = self.locate(key).unwrap_or_else(|| {
            self.insert(key, make(), hasher);
            self.locate(key).expect("the key was just inserted")
        });
        self.borrow_entry(key, location)
    }

    /// Inserts or overwrites a key. An entry that has expired at `now_ms` is treated as missing, so
    /// its TTL is not kept. Also returns the old entry if it was reallocated and must be freed.
    #[inline]
    pub(super) fn upsert(
        &mut self,
        key: &Key<'_>,
        content: Content<'_>,
        expiry: Expiry,
        now_ms: u64,
        clock: AccessClock,
        hasher: &KeyHasher,
    ) -> (PriorState, Option<Entry>) {
        self.count_last_borrowed();
        let found = match self.slots.get_mut(key.slot.index()) {
            Some(table) => table.find_mut(key.hash, key.bytes),
            None => None,
        };
        let Some(entry) = found else {
            let entry = Entry::new(key.bytes, content, expiry.at_ms());
            entry.init_access(clock);
            self.insert(key, entry, hasher);
            return (PriorState::Missing, None);
        };
        let old_expiry = entry.expire_at_ms();
        let is_persistent = old_expiry.is_none() && expiry.at_ms().is_none();
        if is_persistent && self.hooks.is_none() && entry.overwrite_in_place(&content) {
            entry.record_access(clock, || self.write_sequence.advance());
            return (PriorState::Live, None);
        }
        self.totals.subtract(entry);
        self.feed.record(entry);
        let expired = old_expiry.is_some_and(|expire_at_ms| expire_at_ms <= now_ms);
        let replaced = match &mut self.hooks {
            None => entry.overwrite(content),
            Some(hooks) => hooks.overwrite(key, entry, content, self.snapshot_mark),
        };
        self.feed.record(entry);
        entry.record_access(clock, || self.write_sequence.advance());
        let new_expiry = match expiry {
            Expiry::Keep if !expired => old_expiry,
            other => other.at_ms(),
        };
        if new_expiry != old_expiry {
            entry.set_expiry(new_expiry);
        }
        // An expired key counts as missing, so the new value does not inherit its exemption.
        if expired && entry.is_blessed() {
            entry.set_blessed(false);
            self.blessed_count -= 1;
        }
        let earliest_expiry_ms = entry.earliest_expiry_ms();
        self.totals.add(entry);
        self.update_expiring_count(old_expiry, new_expiry);
        self.lower_expiry_bound(key, earliest_expiry_ms);
        (if expired { PriorState::Expired } else { PriorState::Live }, replaced)
    }

    /// Inserts an entry. The key must not exist.
    pub fn insert(&mut self, key: &Key<'_>, mut entry: Entry, hasher: &KeyHasher) {
        self.count_last_borrowed();
        if !self.slots.is_dense() && (self.is_default || self.slots.sparse_len() >= DENSE_SLOTS_MIN)
        {
            self.slots.make_dense();
            self.expiry_bounds.make_dense();
        }
        if let Some(hooks) = &mut self.hooks {
            hooks.on_insert(key);
        }
        self.feed.record(&entry);
        entry.set_snapshot_mark(self.snapshot_mark);
        self.update_expiring_count(None, entry.expire_at_ms());
        self.blessed_count += usize::from(entry.is_blessed());
        let earliest_expiry_ms = entry.refresh_expiry_hint();
        self.lower_expiry_bound(key, earliest_expiry_ms);
        self.key_count += 1;
        self.totals.add(&entry);
        self.slots.for_insert(key.slot.index()).insert(key.hash, entry, hasher);
    }

    /// Removes an entry and returns it, so a snapshot that still needs the entry must copy it.
    pub fn remove(&mut self, key: &Key<'_>, hasher: &KeyHasher) -> Option<Entry> {
        let entry = self.remove_without_hooks(key, hasher)?;
        if let Some(hooks) = &mut self.hooks {
            hooks.before_modify(key, &entry, self.snapshot_mark);
        }
        Some(entry)
    }

    /// Like [`Database::remove`] for a caller that does not need the value, so a snapshot can keep
    /// the entry without copying it. Returns whether it existed, and the entry if not kept.
    pub(super) fn delete(&mut self, key: &Key<'_>, hasher: &KeyHasher) -> (bool, Option<Entry>) {
        let Some(entry) = self.remove_without_hooks(key, hasher) else { return (false, None) };
        let to_discard = match &mut self.hooks {
            None => Some(entry),
            Some(hooks) => hooks.on_delete(key, entry, self.snapshot_mark),
        };
        (true, to_discard)
    }

    /// Removes an entry and updates the counters. The caller must run the write hooks.
    fn remove_without_hooks(&mut self, key: &Key<'_>, hasher: &KeyHasher) -> Option<Entry> {
        self.count_last_borrowed();
        let table = self.slots.get_mut(key.slot.index())?;
        let entry = table.remove(key.hash, key.bytes, hasher)?;
        self.subtract_keys(key.slot, 1);
        self.subtract_entry(&entry);
        Some(entry)
    }

    /// Subtracts `keys` removed from `slot` from the key counts.
    #[inline]
    pub(super) fn subtract_keys(&mut self, slot: Slot, keys: usize) {
        self.key_count -= keys;
        if self.slots.on_removed(slot.index(), keys) {
            self.expiry_bounds.set(slot.index(), u64::MAX);
        } else if self.key_count <= SPARSE_KEYS && self.slots.is_dense() && !self.is_default {
            self.slots.make_sparse();
            self.expiry_bounds.make_sparse(&self.slots);
        }
    }

    /// Subtracts a removed entry from the TTL, blessed and memory counters, and records its removal.
    #[inline]
    pub(super) fn subtract_entry(&mut self, entry: &Entry) {
        self.feed.record(entry);
        self.update_expiring_count(entry.expire_at_ms(), None);
        self.blessed_count -= usize::from(entry.is_blessed());
        self.totals.subtract(entry);
    }

    /// Sets or clears the expiry of a key; false if there is no such key.
    pub fn set_expiry(&mut self, key: &Key<'_>, at_ms: Option<u64>) -> bool {
        let Some(entry) = self.get_mut(key) else { return false };
        let old_expiry = entry.expire_at_ms();
        entry.set_expiry(at_ms);
        let earliest_expiry_ms = entry.earliest_expiry_ms();
        self.update_expiring_count(old_expiry, at_ms);
        self.lower_expiry_bound(key, earliest_expiry_ms);
        true
    }

    /// Returns an existing string for modification, zero-padded to at least `len` bytes.
    pub fn grow_string(&mut self, key: &Key<'_>, len: usize) -> Option<&mut [u8]> {
        Some(self.get_mut(key)?.grow_string(len))
    }

    /// Returns whether it has no tables to free.
    pub(super) fn has_no_tables(&self) -> bool {
        self.key_count == 0
            && !self.slots.is_dense()
            && self.detached_tables.entries().next().is_none()
    }

    /// Updates the count of keys with a TTL after an expiration time changed.
    #[inline]
    fn update_expiring_count(&mut self, previous: Option<u64>, new: Option<u64>) {
        self.expiring_count =
            self.expiring_count + usize::from(new.is_some()) - usize::from(previous.is_some());
    }

    /// Iterates over the entries of a slot in unspecified order.
    pub fn slot_entries(&self, slot: Slot) -> impl Iterator<Item = &Entry> {
        let tables = self.tables_of_slot(slot).filter(|table| !self.is_staged(*table));
        tables.flat_map(|table| self.table_entries(table))
    }

    /// Like [`Database::slot_entries`], but includes staged entries.
    pub fn slot_entries_with_staged(&self, slot: Slot) -> impl Iterator<Item = &Entry> {
        self.tables_of_slot(slot).flat_map(|table| self.table_entries(table))
    }

    /// Iterates over the entries of a table, including staged ones.
    pub(super) fn table_entries(&self, table: Slot) -> impl Iterator<Item = &Entry> {
        self.slots.get(table.index()).into_iter().flat_map(SlotTable::iter)
    }

    /// Calls `visit` with the entries of a table in the order of their hashes, until it breaks.
    pub fn walk_slot<'a>(
        &'a self,
        slot: Slot,
        hasher: &KeyHasher,
        visit: &mut dyn FnMut(&'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self.slots.get(slot.index()) {
            Some(table) if !self.is_staged(slot) => {
                table.walk(0, hasher, &mut |_, entry| visit(entry))
            }
            _ => ControlFlow::Continue(()),
        }
    }

    /// Calls `visit` with all entries, slot by slot and in the order of their hashes, until it
    /// breaks.
    pub fn walk<'a>(
        &'a self,
        hasher: &KeyHasher,
        visit: &mut dyn FnMut(&'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut visible = self.occupied_tables().filter(|(slot, _)| !self.is_staged(*slot));
        visible.try_for_each(|(_, table)| table.walk(0, hasher, &mut |_, entry| visit(entry)))
    }

    /// Iterates over all entries, including staged ones, in unspecified order.
    pub(crate) fn entries_with_staged(&self) -> impl Iterator<Item = &Entry> {
        self.occupied_tables().flat_map(|(_, table)| table.iter())
    }

    /// The tables that are not empty, with their slots.
    fn occupied_tables(&self) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let occupied = self.slots.occupied(0..SLOT_COUNT);
        occupied.filter_map(|(index, table)| Some((Slot::new(index as u16)?, table)))
    }

    /// Returns the slot that holds the key at `index`, counting slot by slot. `index` must be below
    /// [`Database::len`].
    pub(super) fn slot_of_nth_key(&self, mut index: usize) -> Option<usize> {
        if self.unserved.as_ref().is_some_and(|unserved| !unserved.staged.is_empty()) {
            let mut visible = self.occupied_tables().filter(|(slot, _)| !self.is_staged(*slot));
            let found = visible.find(|(_, table)| consume_index(&mut index, table.len()));
            return found.map(|(slot, _)| slot.index());
        }
        self.slots.slot_of_nth_key(index)
    }
}
