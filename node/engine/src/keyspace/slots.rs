//! Keyspace operations for slots that are not served; see [`crate::slots`].

use alloc::sync::Arc;

use super::Keyspace;
use super::database::Database;
use crate::error::Result;
use crate::slot::{SLOT_COUNT, Slot};
use crate::slots::{Attempt, Away, SlotChange, SlotSet, SlotStates};

impl Database {
    pub(super) fn without(away: Option<&Arc<Away>>) -> Database {
        let mut database = Database::default();
        database.away = away.cloned();
        database
    }

    /// Returns whether a slot is not served, so that background tasks must skip it.
    pub(super) fn leaves_alone(&self, slot: usize) -> bool {
        let Some(away) = &self.away else { return false };
        Slot::new(slot as u16).is_some_and(|slot| away.all.contains(slot))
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
            database.away = self.slots.away().cloned();
        }
    }

    /// Atomically changes the state of `slots`. Returns false if they were already in that state.
    ///
    /// # Errors
    /// Fails without changes if the transition is invalid for one of the slots.
    pub(crate) fn change_slots(
        &mut self,
        change: SlotChange,
        attempt: Attempt,
        slots: &SlotSet,
    ) -> Result<bool> {
        let mut states = core::mem::take(&mut self.slots);
        let holds_keys = |slot| self.databases.iter().any(|it| it.all_of_len(slot) > 0);
        let changed = states.change(change, attempt, slots, holds_keys);
        self.set_slots(states);
        let changed = changed?;
        if matches!(change, SlotChange::Stage | SlotChange::Drop) {
            self.empty_slots(&changed);
        }
        Ok(!changed.is_empty())
    }

    /// Resets all slots to served and drops the keys of incomplete imports.
    pub(crate) fn forget_moves(&mut self) {
        if let Some(away) = self.slots.away().cloned() {
            self.empty_slots(&away.staged);
        }
        self.set_slots(SlotStates::default());
    }

    pub(crate) fn is_any_sealed(&self) -> bool {
        self.slots.away().is_some_and(|away| !away.sealed.is_empty())
    }

    pub(super) fn is_any_staged(&self) -> bool {
        self.slots.away().is_some_and(|away| !away.staged.is_empty())
    }

    /// Returns whether any slot is sealed or staged.
    pub(crate) fn is_any_moving(&self) -> bool {
        self.is_any_sealed() || self.is_any_staged()
    }

    /// Detaches all slots of a database except staged ones.
    pub(super) fn detach_seen(&mut self, db: u16) {
        let database = &mut self.databases[db as usize];
        for slot in (0..SLOT_COUNT as u16).filter_map(Slot::new) {
            if !database.hides(slot) {
                database.detach(slot);
            }
        }
    }
}
