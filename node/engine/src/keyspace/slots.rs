//! Keyspace operations for slots that are not served; see [`crate::slots`].
//!
//! During a migration, a slot is *sealed* on the source shard (its keys are still stored but no
//! longer served) and *staged* on the target shard (its keys are being imported and are hidden from
//! clients). *Unserved* slots are those that are sealed, staged or dropped (their keys were deleted
//! after a migration). To *detach* a slot is to empty it at once and free its entries later.

use alloc::sync::Arc;

use quoris_types::Slot;

use super::Keyspace;
use super::database::Database;
use crate::error::Result;
use crate::slots::{MigrationAttempt, SlotChange, SlotSet, SlotStates, UnservedSlots};

impl Database {
    pub(super) fn with_unserved(unserved: Option<&Arc<UnservedSlots>>) -> Database {
        let mut database = Database::default();
        database.unserved = unserved.cloned();
        database
    }

    /// Returns whether a slot is not served, so that background tasks must skip it.
    pub(super) fn is_unserved(&self, slot: usize) -> bool {
        let Some(unserved) = &self.unserved else { return false };
        Slot::new(slot as u16).is_some_and(|slot| unserved.all.contains(slot))
    }
}

impl Keyspace {
    /// Which slots are served.
    #[inline]
    pub fn slots(&self) -> &SlotStates {
        &self.slots
    }

    /// Restores which slots are served.
    pub(crate) fn set_slots(&mut self, slots: SlotStates) {
        self.slots = slots;
        for database in &mut self.databases {
            database.unserved = self.slots.unserved().cloned();
        }
    }

    /// Atomically changes the state of `slots`. Returns false if they were already in that state.
    ///
    /// # Errors
    /// Fails without changes if the transition is invalid for one of the slots.
    pub(crate) fn change_slots(
        &mut self,
        change: SlotChange,
        attempt: MigrationAttempt,
        slots: &SlotSet,
    ) -> Result<bool> {
        let mut states = core::mem::take(&mut self.slots);
        let holds_keys =
            |slot| self.databases.iter().any(|database| database.slot_len_with_staged(slot) > 0);
        let changed = states.change(change, attempt, slots, holds_keys);
        self.set_slots(states);
        let changed = changed?;
        if matches!(change, SlotChange::Stage | SlotChange::Drop) {
            self.detach_slots(&changed);
        }
        Ok(!changed.is_empty())
    }

    /// Resets all slots to served and drops the keys of incomplete imports.
    pub(crate) fn reset_migrations(&mut self) {
        if let Some(unserved) = self.slots.unserved().cloned() {
            self.detach_slots(&unserved.staged);
        }
        self.set_slots(SlotStates::default());
    }

    pub(crate) fn is_any_sealed(&self) -> bool {
        self.slots.unserved().is_some_and(|unserved| !unserved.sealed.is_empty())
    }

    pub(super) fn is_any_staged(&self) -> bool {
        self.slots.unserved().is_some_and(|unserved| !unserved.staged.is_empty())
    }

    /// Returns whether any slot is sealed or staged.
    pub(crate) fn is_any_migrating(&self) -> bool {
        self.is_any_sealed() || self.is_any_staged()
    }

    /// Detaches all slots of a database except staged ones.
    pub(super) fn detach_visible(&mut self, db: u16) {
        let database = &mut self.databases[db as usize];
        for slot in Slot::all() {
            if !database.is_staged(slot) {
                database.detach(slot);
            }
        }
    }
}
