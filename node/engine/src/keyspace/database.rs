//! One numbered database: a table per slot.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::Expiry;
use super::access::Clock;
use super::detached::Detached;
use super::earliest::Earliest;
use super::key::{Key, KeyHasher};
use super::layout::Entry;
use super::prefetch;
use super::table::SlotTable;
use super::value::Content;
use super::watch::Watch;
use crate::slot::{SLOT_COUNT, Slot};
use crate::slots::Away;

/// Slots are counted in groups, so that a key can be found by its number in few steps.
const GROUP_LEN: usize = 128;

/// One numbered database.
#[derive(Debug, Default)]
pub struct Database {
    /// Empty until the first key arrives, then one table per slot.
    pub(super) slots: Vec<SlotTable>,
    /// Keys of each group of [`GROUP_LEN`] slots.
    groups: Vec<usize>,
    /// Nothing in a slot is due before this: see [`super::due`]. Empty until something expires.
    pub(super) due: Earliest,
    keys: usize,
    keys_expiring: usize,
    keys_blessed: usize,
    /// Bytes that the entries occupy, collections excepted.
    entry_bytes: usize,
    /// Entries with the other mark are still to be saved; see [`super::saving`].
    pub(super) mark: bool,
    /// Whoever has to know before an entry changes.
    pub(super) watch: Option<Box<Watch>>,
    /// The slots that are not served, if there are any.
    pub(super) away: Option<Arc<Away>>,
    pub(super) detached: Detached,
}

/// What stood under a key when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// Nothing.
    Missing,
    /// An entry that had expired.
    Expired,
    /// A value that clients could see.
    Live,
}

impl Database {
    /// How many keys there are, expired ones included. What is arriving from another shard is not here
    /// yet, for this and for all that follows, unless it says so.
    pub fn len(&self) -> usize {
        let Some(away) = &self.away else { return self.keys };
        self.keys - away.staged.iter().map(|slot| self.all_of_len(slot)).sum::<usize>()
    }

    /// How many keys there are, those included that nobody sees yet.
    pub(crate) fn all_len(&self) -> usize {
        self.keys
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// About how many keys have an expiry.
    pub fn expiring_len(&self) -> usize {
        if self.away.is_none() { self.keys_expiring } else { self.keys_expiring.min(self.len()) }
    }

    /// How many keys never make room for others.
    pub fn blessed_len(&self) -> usize {
        self.keys_blessed
    }

    /// Says whether a key makes room for others; false if it was so before, or is not there.
    pub(crate) fn bless(&mut self, key: &Key<'_>, blessed: bool) -> bool {
        if !blessed && self.keys_blessed == 0 {
            return false;
        }
        let Some(entry) = self.get_mut(key).filter(|entry| entry.is_blessed() != blessed) else {
            return false;
        };
        entry.set_blessed(blessed);
        self.keys_blessed = self.keys_blessed + usize::from(blessed) - usize::from(!blessed);
        true
    }

    /// How many keys a slot holds, expired ones included.
    pub fn slot_len(&self, slot: Slot) -> usize {
        if self.hides(slot) { 0 } else { self.all_of_len(slot) }
    }

    /// How many keys a slot holds, even if nobody sees them yet.
    pub(crate) fn all_of_len(&self, slot: Slot) -> usize {
        self.slots.get(slot.index()).map_or(0, SlotTable::len)
    }

    /// Whether a slot is arriving, so that nobody sees what is in it.
    #[inline]
    pub(super) fn hides(&self, slot: Slot) -> bool {
        self.away.as_ref().is_some_and(|away| away.staged.contains(slot))
    }

    /// Bytes that entries occupy, without the insides of collections and without tables.
    pub fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Bytes that the tables occupy. Walks all slots.
    pub fn table_bytes(&self) -> usize {
        let tables: usize = self.slots.iter().map(SlotTable::allocated).sum();
        tables + self.due.allocated() + self.slots.capacity() * size_of::<SlotTable>()
    }

    /// Fetches the header of a slot's table into the cache.
    #[inline]
    pub fn prefetch_table(&self, slot: Slot) {
        if let Some(table) = self.slots.get(slot.index()) {
            prefetch(table);
        }
    }

    /// Looks into the bucket of a hash, fetches the first entry there into the cache, and returns
    /// it. Only the bucket is waited for, and the processor waits for several of them at once.
    #[inline]
    pub fn prefetch_entry(&self, slot: Slot, hash: u64) -> Option<&Entry> {
        let entry = self.slots.get(slot.index())?.part(hash).find(hash, |_| true)?;
        prefetch(entry.byte(0));
        Some(entry)
    }

    /// The entry of `key`.
    #[inline]
    pub fn get(&self, key: &Key<'_>) -> Option<&Entry> {
        self.slots.get(key.slot.index())?.find(key.hash, key.bytes)
    }

    /// The entry of `key`, for changes that leave its expiry and its size alone.
    #[inline]
    pub fn get_mut(&mut self, key: &Key<'_>) -> Option<&mut Entry> {
        let entry = self.slots.get_mut(key.slot.index())?.find_mut(key.hash, key.bytes)?;
        if let Some(watch) = &mut self.watch {
            watch.changes(key, entry, self.mark);
        }
        Some(entry)
    }

    /// The entry of `key`, for changes that leave its expiry and its size alone; `make` makes one
    /// where there is none.
    #[inline]
    pub(super) fn get_or_insert(
        &mut self,
        key: &Key<'_>,
        hasher: &KeyHasher,
        make: impl FnOnce() -> Entry,
    ) -> &mut Entry {
        let slot = key.slot.index();
        match self.slots.get(slot).and_then(|table| table.place(key.hash, key.bytes)) {
            Some(place) => {
                let entry = self.slots[slot].at_mut(place);
                if let Some(watch) = &mut self.watch {
                    watch.changes(key, entry, self.mark);
                }
                entry
            }
            None => self.insert(key, make(), hasher),
        }
    }

    /// Stores a value under a key, whatever was there; an entry that has expired by the clock counts
    /// as missing, its expiry included. What was replaced as a whole is returned.
    #[inline]
    pub(super) fn upsert(
        &mut self,
        key: &Key<'_>,
        content: Content<'_>,
        expiry: Expiry,
        now_ms: u64,
        clock: Clock,
        hasher: &KeyHasher,
    ) -> (Before, Option<Entry>) {
        let found = match self.slots.get_mut(key.slot.index()) {
            Some(table) => table.find_mut(key.hash, key.bytes),
            None => None,
        };
        let Some(entry) = found else {
            let entry = Entry::new(key.bytes, content, expiry.at_ms());
            entry.mark_new(clock);
            self.insert(key, entry, hasher);
            return (Before::Missing, None);
        };
        let (old_bytes, old_expiry) = (entry.allocated(), entry.expire_at_ms());
        let expired = old_expiry.is_some_and(|at| at <= now_ms);
        let replaced = match &mut self.watch {
            None => entry.overwrite(content),
            Some(watch) => watch.overwrite(key, entry, content, self.mark),
        };
        entry.mark_used(clock);
        let new_expiry = match expiry {
            Expiry::Keep if !expired => old_expiry,
            other => other.at_ms(),
        };
        if new_expiry != old_expiry {
            entry.set_expiry(new_expiry);
        }
        if expired && entry.is_blessed() {
            entry.set_blessed(false);
            self.keys_blessed -= 1;
        }
        let due_ms = entry.due_ms();
        self.entry_bytes = self.entry_bytes + entry.allocated() - old_bytes;
        self.count_expiry(old_expiry, new_expiry);
        self.note_due(key, due_ms);
        (if expired { Before::Expired } else { Before::Live }, replaced)
    }

    /// Adds an entry for a key that is not there.
    pub fn insert(&mut self, key: &Key<'_>, mut entry: Entry, hasher: &KeyHasher) -> &mut Entry {
        if self.slots.is_empty() {
            self.slots.resize_with(SLOT_COUNT, SlotTable::default);
            self.groups.resize(SLOT_COUNT / GROUP_LEN, 0);
        }
        if let Some(watch) = &mut self.watch {
            watch.arrives(key);
        }
        entry.set_mark(self.mark);
        self.count_expiry(None, entry.expire_at_ms());
        self.keys_blessed += usize::from(entry.is_blessed());
        self.note_due(key, entry.wind());
        self.keys += 1;
        self.groups[key.slot.index() / GROUP_LEN] += 1;
        self.entry_bytes += entry.allocated();
        self.slots[key.slot.index()].insert(key.hash, entry, hasher)
    }

    /// Takes an entry out.
    pub fn remove(&mut self, key: &Key<'_>, hasher: &KeyHasher) -> Option<Entry> {
        let entry = self.unlink(key, hasher)?;
        if let Some(watch) = &mut self.watch {
            watch.changes(key, &entry, self.mark);
        }
        Some(entry)
    }

    /// Removes an entry for good. Returns whether there was one, and what is left of it, to be
    /// dropped.
    pub(super) fn delete(&mut self, key: &Key<'_>, hasher: &KeyHasher) -> (bool, Option<Entry>) {
        let Some(entry) = self.unlink(key, hasher) else { return (false, None) };
        let left = match &mut self.watch {
            None => Some(entry),
            Some(watch) => watch.departs(key, entry, self.mark),
        };
        (true, left)
    }

    fn unlink(&mut self, key: &Key<'_>, hasher: &KeyHasher) -> Option<Entry> {
        let table = self.slots.get_mut(key.slot.index())?;
        let entry = table.remove(key.hash, key.bytes, hasher)?;
        self.uncount(key.slot, 1);
        self.forget(&entry);
        Some(entry)
    }

    /// Counts keys no more that were taken out of a slot.
    #[inline]
    pub(super) fn uncount(&mut self, slot: Slot, keys: usize) {
        self.keys -= keys;
        self.groups[slot.index() / GROUP_LEN] -= keys;
    }

    /// Counts an entry no more that was taken out: its expiry, its bytes, and whether it was blessed.
    #[inline]
    pub(super) fn forget(&mut self, entry: &Entry) {
        self.count_expiry(entry.expire_at_ms(), None);
        self.keys_blessed -= usize::from(entry.is_blessed());
        self.entry_bytes -= entry.allocated();
    }

    /// Sets or clears the expiry of a key; false if there is no such key.
    pub fn set_expiry(&mut self, key: &Key<'_>, at_ms: Option<u64>) -> bool {
        let Some(entry) = self.get_mut(key) else { return false };
        let (old_bytes, old) = (entry.allocated(), entry.expire_at_ms());
        entry.set_expiry(at_ms);
        let (new_bytes, due_ms) = (entry.allocated(), entry.due_ms());
        self.entry_bytes = self.entry_bytes + new_bytes - old_bytes;
        self.count_expiry(old, at_ms);
        self.note_due(key, due_ms);
        true
    }

    /// The bytes of a string that is there, with zeros appended until there are at least `len`.
    pub fn grow_string(&mut self, key: &Key<'_>, len: usize) -> Option<&mut [u8]> {
        let table = self.slots.get_mut(key.slot.index())?;
        let entry = table.find_mut(key.hash, key.bytes)?;
        if let Some(watch) = &mut self.watch {
            watch.changes(key, entry, self.mark);
        }
        let old_bytes = entry.allocated();
        let len = entry.grow_string(len).len();
        self.entry_bytes = self.entry_bytes + entry.allocated() - old_bytes;
        Some(entry.grow_string(len))
    }

    /// Whether no key has ever been here, so that there is nothing to drop.
    pub(super) fn was_never_used(&self) -> bool {
        self.slots.is_empty()
    }

    /// Counts a key whose expiry was another.
    #[inline]
    fn count_expiry(&mut self, old: Option<u64>, new: Option<u64>) {
        self.keys_expiring =
            self.keys_expiring + usize::from(new.is_some()) - usize::from(old.is_some());
    }

    /// The entries of a slot, in no order that anyone may rely on.
    pub fn slot(&self, slot: Slot) -> impl Iterator<Item = &Entry> {
        let is_seen = !self.hides(slot);
        is_seen.then(|| self.all_of(slot)).into_iter().flatten()
    }

    /// The same, even if nobody sees them yet.
    pub(crate) fn all_of(&self, slot: Slot) -> impl Iterator<Item = &Entry> {
        self.slots.get(slot.index()).into_iter().flat_map(SlotTable::iter)
    }

    /// Calls `each` with the entries of a slot in the order of their hashes, until it breaks.
    pub fn walk_slot<'a>(
        &'a self,
        slot: Slot,
        hasher: &KeyHasher,
        each: &mut dyn FnMut(&'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self.slots.get(slot.index()) {
            Some(table) if !self.hides(slot) => table.walk(0, hasher, &mut |_, entry| each(entry)),
            _ => ControlFlow::Continue(()),
        }
    }

    /// Calls `each` with all entries, slot by slot and in the order of their hashes, until it
    /// breaks.
    pub fn walk<'a>(
        &'a self,
        hasher: &KeyHasher,
        each: &mut dyn FnMut(&'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut seen = self.occupied().filter(|(slot, _)| !self.hides(*slot));
        seen.try_for_each(|(_, table)| table.walk(0, hasher, &mut |_, entry| each(entry)))
    }

    /// All entries, those included that nobody sees yet, in no order that anyone may rely on.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.occupied().flat_map(|(_, table)| table.iter())
    }

    /// The tables that are not empty, with their slots.
    fn occupied(&self) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let groups = self.slots.chunks(GROUP_LEN).zip(&self.groups).enumerate();
        let tables = groups.filter(|(_, (_, keys))| **keys > 0).flat_map(|(group, (tables, _))| {
            let first = group * GROUP_LEN;
            tables.iter().enumerate().map(move |(at, table)| (first + at, table))
        });
        let occupied = tables.filter(|(_, table)| table.len() > 0);
        occupied.filter_map(|(at, table)| Some((Slot::new(at as u16)?, table)))
    }

    /// The index of the slot that holds the key with this number, below [`Database::len`], if keys are
    /// counted slot by slot.
    pub(super) fn slot_of_nth(&self, mut index: usize) -> Option<usize> {
        if self.away.as_ref().is_some_and(|away| !away.staged.is_empty()) {
            let mut seen = self.occupied().filter(|(slot, _)| !self.hides(*slot));
            let found = seen.find(|(_, table)| skip(&mut index, table.len()));
            return found.map(|(slot, _)| slot.index());
        }
        let group = self.groups.iter().position(|&len| skip(&mut index, len))?;
        let first = group * GROUP_LEN;
        let slots = self.slots[first..].iter();
        slots.map(SlotTable::len).position(|len| skip(&mut index, len)).map(|at| first + at)
    }
}

/// False, and `index` becomes relative to what follows, if it is beyond `len`.
fn skip(index: &mut usize, len: usize) -> bool {
    let within = *index < len;
    if !within {
        *index -= len;
    }
    within
}
