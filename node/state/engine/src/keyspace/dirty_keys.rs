//! Tracks the keys that are modified while their slot is being migrated to another shard.
//!
//! A slot is tracked from the moment its first key is sent. All modifications go through
//! [`Database`], so none is missed. A key is recorded once until it is resent, so a hot key costs
//! no more than a cold one. Keys are stored in per-slot B-trees, so recording one never makes a
//! command pay for resizing a large hash table.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::ControlFlow;

use quoris_types::Slot;

use super::Keyspace;
use super::database::Database;
use super::key::{Key, KeyHasher};
use super::layout::Entry;
use crate::keyspace::migration::SlotSet;

type Keys = BTreeSet<Box<[u8]>>;

/// The keys of a database that were modified since they were sent.
#[derive(Debug, Default)]
pub(super) struct DirtyKeys {
    /// The tracked slots, if any.
    slots: Option<SlotSet>,
    keys_by_slot: BTreeMap<Slot, Keys>,
}

impl DirtyKeys {
    /// Marks a key as dirty if its slot is tracked.
    pub(super) fn record(&mut self, key: &Key<'_>) {
        if !self.slots.as_ref().is_some_and(|slots| slots.contains(key.slot)) {
            return;
        }
        let keys = self.keys_by_slot.entry(key.slot).or_default();
        if !keys.contains(key.bytes) {
            keys.insert(key.bytes.into());
        }
    }

    /// Returns whether no slot is tracked.
    pub(super) fn is_inactive(&self) -> bool {
        self.slots.is_none()
    }
}

impl Database {
    pub(crate) fn track_dirty_table(&mut self, table: Slot) {
        self.hooks_or_default().dirty.slots.get_or_insert_default().insert(table);
    }

    pub(crate) fn track_dirty_slots(&mut self, slots: &SlotSet) {
        let tables = self.tables_of(slots);
        self.hooks_or_default().dirty.slots.get_or_insert_default().insert_all(&tables);
    }

    /// Clears the dirty flag of a key that is about to be sent.
    pub(crate) fn clear_dirty(&mut self, key: &Key<'_>) {
        let Some(hooks) = &mut self.hooks else { return };
        let keys_by_slot = &mut hooks.dirty.keys_by_slot;
        if let Some(keys) = keys_by_slot.get_mut(&key.slot) {
            keys.remove(key.bytes);
            if keys.is_empty() {
                keys_by_slot.remove(&key.slot);
            }
        }
    }

    /// Returns whether a key was modified since [`Database::clear_dirty`].
    pub(crate) fn is_dirty(&self, key: &Key<'_>) -> bool {
        let keys_by_slot =
            self.hooks.as_ref().and_then(|hooks| hooks.dirty.keys_by_slot.get(&key.slot));
        keys_by_slot.is_some_and(|keys| keys.contains(key.bytes))
    }

    /// Calls `visit` with the entries of a slot in the order of their positions (48 bits of the key
    /// hash), starting at position `from`, until it breaks.
    pub(crate) fn walk_from<'a>(
        &'a self,
        slot: Slot,
        from: u64,
        hasher: &KeyHasher,
        visit: &mut dyn FnMut(u64, &'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self.slots.get(slot.index()) {
            Some(table) => table.walk(from, hasher, visit),
            None => ControlFlow::Continue(()),
        }
    }

    fn untrack_dirty_slots(&mut self, slots: &SlotSet) {
        let tables = self.tables_of(slots);
        let Some(hooks) = &mut self.hooks else { return };
        hooks.dirty.keys_by_slot.retain(|table, _| !tables.contains(*table));
        if let Some(tracked) = &mut hooks.dirty.slots {
            tracked.remove_all(&tables);
            if tracked.is_empty() {
                hooks.dirty.slots = None;
            }
        }
        self.drop_unused_hooks();
    }

    /// Iterates over the tables of `slots` that have dirty keys.
    fn dirty_keys(&self, slots: &SlotSet) -> impl Iterator<Item = (Slot, &Keys)> {
        let tables = self.hooks.iter().flat_map(|hooks| &hooks.dirty.keys_by_slot);
        let tables = tables.map(|(table, keys)| (*table, keys));
        tables.filter(|(table, _)| slots.contains(self.slot_of_table(*table)))
    }
}

impl Keyspace {
    /// Returns the number of database flushes and swaps, whose keys are not tracked individually.
    pub(crate) fn flush_epoch(&self) -> u64 {
        self.flush_epoch
    }

    pub(crate) fn database_and_hasher(&mut self, db: u16) -> (&mut Database, &KeyHasher) {
        (&mut self.databases[db as usize], &self.hasher)
    }

    /// Takes the dirty keys of one of `slots` in one database, with the database number.
    pub(crate) fn take_dirty(&mut self, slots: &SlotSet) -> Option<(u16, Keys)> {
        (0..).zip(&mut self.databases).find_map(|(db, database)| {
            let (slot, _) = database.dirty_keys(slots).next()?;
            let hooks = database.hooks.as_mut()?;
            Some((db, hooks.dirty.keys_by_slot.remove(&slot)?))
        })
    }

    /// Counts the dirty keys in `slots`.
    pub(crate) fn dirty_len(&self, slots: &SlotSet) -> u64 {
        let tables = self.databases.iter().flat_map(|database| database.dirty_keys(slots));
        tables.map(|(_, keys)| keys.len() as u64).sum()
    }

    /// Counts the keys in `slots` across all databases.
    pub(crate) fn key_count_in(&self, slots: &SlotSet) -> u64 {
        let len = |slot| {
            self.databases
                .iter()
                .map(|database| database.slot_len_with_staged(slot) as u64)
                .sum::<u64>()
        };
        slots.iter().map(len).sum()
    }

    pub(crate) fn untrack_dirty_slots(&mut self, slots: &SlotSet) {
        self.databases.iter_mut().for_each(|database| database.untrack_dirty_slots(slots));
    }
}
