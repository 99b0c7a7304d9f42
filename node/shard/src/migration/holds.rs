//! Holds commands for slots that are changing owner.
//!
//! The topology decides where a command is routed, and the shard's own log decides whether the
//! shard serves a slot. While the two disagree, one is about to catch up with the other, and the
//! command waits for that.

use quoris_cluster::Route;
use quoris_engine::{Slot, SlotSet, SlotState};
use quoris_topology::JobId;

use crate::Shard;

impl Shard {
    /// Whether this shard's log lets it serve `slot`, and no seal is in flight.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.engine.borrow().keyspace().slots().serves(slot)
            && !self.migrating.closing.borrow().contains(slot)
    }

    /// Whether a command for `slot`, which the topology routes to `route`, must wait.
    pub fn holds_back(&self, slot: Slot, leads: bool, route: &Route) -> bool {
        if self.migrating.closing.borrow().contains(slot) {
            return true;
        }
        let engine = self.engine.borrow();
        let slots = engine.keyspace().slots();
        let is_here = matches!(route, Route::Local);
        match slots.state(slot) {
            // A redirect before the release would be bounced back by the target.
            SlotState::Sealed if leads => !self.migrating.released.borrow().contains(slot),
            SlotState::Served => {
                !is_here && leads && slots.attempt(slot).is_some_and(|last| self.is_news(last.job))
            }
            SlotState::Sealed | SlotState::Staged | SlotState::Dropped => is_here,
        }
    }

    /// Whether a job that has imported slots, according to the log, is still undecided in this
    /// node's copy of the topology.
    fn is_news(&self, job: [u8; 20]) -> bool {
        let topology = self.cluster.topology();
        let home = self.cluster.formation().shard().id;
        let job = topology.migration(JobId::new(job));
        job.is_some_and(|job| job.to == home && !job.is_decided())
    }

    /// Holds all commands for `slots` while their seal entry is in flight.
    pub(super) fn close_slots(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migrating.closing.borrow_mut().insert(slot);
        });
        self.frontend().slots_turned();
    }

    /// Undoes [`Shard::begin_sealing`].
    pub(super) fn open_slots(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migrating.closing.borrow_mut().remove(slot);
        });
        self.frontend().slots_turned();
    }

    /// Redirects the held commands for `slots`, which the target now serves.
    pub(super) fn release_slots(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migrating.released.borrow_mut().insert(slot);
        });
        self.frontend().slots_turned();
        self.frontend().slots_left(slots);
    }

    /// Undoes [`Shard::release_slots`], so that only the log decides about these slots.
    pub(super) fn forget_released(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| {
            self.migrating.released.borrow_mut().remove(slot);
        });
    }

    /// Called when an entry or a snapshot has changed which slots the shard serves.
    pub(crate) fn slots_changed(&self) {
        self.migrating.has_garbage.set(true);
        self.frontend().slots_turned();
        self.migrating.ring();
    }
}
