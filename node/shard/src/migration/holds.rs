//! Holds commands for slots that are changing owner.
//!
//! The topology decides where a command is routed, and the shard's own log decides whether the
//! shard serves a slot. While the two disagree, one is about to catch up with the other, and the
//! command waits for that.
//!
//! In a migration, the source *seals* a slot (stops serving it) before the owner changes, and
//! *releases* the held commands with a redirect once the target serves it. Until then the target
//! has the slot *staged*: stored, but hidden from clients.

use quoris_engine::{Slot, SlotSet, SlotState};
use quoris_topology::JobId;

use crate::Shard;

impl Shard {
    /// Whether this shard's log lets it serve `slot`, and no seal is in flight.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.engine.borrow_uncommitted().keyspace().slots().serves(slot)
            && !self.migration.sealing.borrow().contains(slot)
    }

    /// Whether a command for `slot` must wait. `is_local` is set if the topology routes it here.
    pub fn must_hold(&self, slot: Slot, is_leader: bool, is_local: bool) -> bool {
        if self.migration.sealing.borrow().contains(slot) {
            return true;
        }
        let engine = self.engine.borrow_uncommitted();
        let slots = engine.keyspace().slots();
        match slots.state(slot) {
            // A redirect before the release would be bounced back by the target.
            SlotState::Sealed if is_leader => !self.migration.released.borrow().contains(slot),
            SlotState::Served => {
                !is_local
                    && is_leader
                    && slots
                        .attempt(slot)
                        .is_some_and(|attempt| self.is_topology_behind(attempt.job))
            }
            SlotState::Sealed | SlotState::Staged | SlotState::Dropped => is_local,
        }
    }

    /// Whether a job that has imported slots, according to the log, is still undecided in this
    /// node's copy of the topology.
    fn is_topology_behind(&self, job: [u8; 20]) -> bool {
        let topology = self.cluster.view.topology();
        let own_shard = self.cluster.view.shard_id();
        let job = topology.migration(JobId::new(job));
        job.is_some_and(|job| job.to == own_shard && !job.is_decided())
    }

    /// Holds all commands for `slots` while their seal entry is in flight.
    pub(super) fn begin_sealing(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migration.sealing.borrow_mut().insert(slot);
        });
        self.host().on_ownership_change();
    }

    /// Undoes [`Shard::begin_sealing`].
    pub(super) fn end_sealing(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migration.sealing.borrow_mut().remove(slot);
        });
        self.host().on_ownership_change();
    }

    /// Redirects the held commands for `slots`, which the target now serves.
    pub(super) fn release_slots(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migration.released.borrow_mut().insert(slot);
        });
        self.host().on_ownership_change();
        self.clients().on_slots_migrated(slots);
    }

    /// Undoes [`Shard::release_slots`], so that only the log decides about these slots.
    pub(super) fn clear_released(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migration.released.borrow_mut().remove(slot);
        });
    }

    /// Called when an entry or a snapshot has changed which slots the shard serves.
    pub(crate) fn on_slots_changed(&self) {
        self.migration.has_garbage.set(true);
        self.host().on_ownership_change();
        self.migration.notify();
    }
}
