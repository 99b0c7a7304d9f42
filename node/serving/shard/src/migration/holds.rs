//! Holds commands for slots that are changing owner.
//!
//! The topology decides where a command is routed, and the shard's own log decides whether the
//! shard serves a slot. While the two disagree, one is about to catch up with the other, and the
//! command waits for that.
//!
//! In a migration, the source *seals* a slot (stops serving it) before the owner changes, and
//! *releases* the held commands with a redirect once the target serves it. Until then the target
//! has the slot *staged*: stored, but hidden from clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_engine::{Slot, SlotSet, SlotState};
use quoris_topology::JobId;
use tokio::time::{Instant, sleep};

use crate::clients::{ClientsLink, ShardLock};
use crate::engine_cell::EngineCell;
use crate::host::HostLink;

pub(crate) struct SlotHolds {
    /// Slots whose seal entry is in flight. No write to them may follow it in the log.
    sealing: RefCell<SlotSet>,
    /// Slots that are still sealed here but already served by the target.
    released: RefCell<SlotSet>,
    host: Rc<HostLink>,
    clients: Rc<ClientsLink>,
    cluster: Rc<Cluster>,
}

impl SlotHolds {
    pub(crate) fn new(
        host: &Rc<HostLink>,
        clients: &Rc<ClientsLink>,
        cluster: &Rc<Cluster>,
    ) -> Self {
        SlotHolds {
            sealing: RefCell::default(),
            released: RefCell::default(),
            host: Rc::clone(host),
            clients: Rc::clone(clients),
            cluster: Rc::clone(cluster),
        }
    }

    /// Whether this shard's log lets it serve `slot`, and no seal is in flight.
    #[inline]
    pub(crate) fn serves(&self, engine: &EngineCell, slot: Slot) -> bool {
        engine.metadata().slots().serves(slot)
            && !self.sealing.borrow().contains(slot)
            && !self.is_being_promoted()
    }

    /// A standby can have missed a whole migration, so it serves no slot until the promotion has
    /// compared the logs of all shards.
    fn is_being_promoted(&self) -> bool {
        self.cluster.membership.is_recovery_pending() && self.cluster.view.is_standby()
    }

    /// Whether some slot is sealed, its seal is in flight, or its import has completed without the
    /// topology showing it. A command for all keys could then miss or repeat those of the slot.
    pub(crate) fn is_handing_over(&self, engine: &EngineCell) -> bool {
        let (engine, topology) = (engine.metadata(), self.cluster.view.topology());
        let is_imported = |slot| {
            let slots = engine.slots();
            slots.serves(slot)
                && slots.attempt(slot).is_some_and(|it| self.is_topology_behind(it.job))
        };
        engine.is_any_sealed()
            || !self.sealing.borrow().is_empty()
            || topology.migrations().iter().filter_map(|job| job.slots().next()).any(is_imported)
    }

    /// Whether a command for `slot` must wait. `is_local` is set if the topology routes it here.
    pub(crate) fn must_hold(
        &self,
        engine: &EngineCell,
        slot: Slot,
        is_leader: bool,
        is_local: bool,
    ) -> bool {
        if self.sealing.borrow().contains(slot) || self.is_being_promoted() {
            return true;
        }
        let engine = engine.metadata();
        let slots = engine.slots();
        match slots.state(slot) {
            // A redirect before the release would be bounced back by the target.
            SlotState::Sealed if is_leader => !self.released.borrow().contains(slot),
            SlotState::Served => {
                !is_local
                    && is_leader
                    && slots
                        .attempt(slot)
                        .is_some_and(|attempt| self.is_topology_behind(attempt.job))
            }
            SlotState::Sealed | SlotState::Retained | SlotState::Staged | SlotState::Dropped => {
                is_local
            }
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

    /// Waits for the transactions across shards, so that no part migrates. Then proposes the open
    /// batch, and holds all commands for `slots` while their seal entry is in flight. Returns false,
    /// without an effect, if a transaction is stuck.
    pub(super) async fn begin_sealing(&self, engine: &EngineCell, slots: &SlotSet) -> bool {
        let (peers, mut locks) = (&self.cluster.peers, Vec::new());
        let (task, deadline) = (peers.next_seed(), Instant::now() + peers.timing().election_max);
        let stays =
            |slot| !slots.contains(slot) && self.cluster.owns(slot) && self.serves(engine, slot);
        loop {
            let Some(lock) = ShardLock::acquire(&self.clients, task).await else { return false };
            locks.push(lock);
            // A shard without slots can be removed, which would abort the parts of its decisions.
            if engine.metadata().transactions().decisions().is_empty() || Slot::all().any(stays) {
                break;
            }
            if Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(10)).await;
        }
        // Pending client writes must precede the seal in the log.
        self.clients.get().close_batch();
        self.sealing.borrow_mut().insert_all(slots);
        self.on_ownership_change();
        true
    }

    /// Undoes [`SlotHolds::begin_sealing`].
    pub(super) fn end_sealing(&self, slots: &SlotSet) {
        self.sealing.borrow_mut().remove_all(slots);
        self.on_ownership_change();
    }

    /// Redirects the held commands for `slots`, which the target now serves.
    pub(super) fn release_slots(&self, slots: &SlotSet) {
        self.released.borrow_mut().insert_all(slots);
        self.on_ownership_change();
        self.clients.get().on_slots_migrated(slots);
    }

    /// Undoes [`SlotHolds::release_slots`], so that only the log decides about these slots.
    pub(super) fn clear_released(&self, slots: &SlotSet) {
        self.released.borrow_mut().remove_all(slots);
    }

    pub(super) fn retry_parked(&self) {
        self.host.get().retry_parked();
    }

    /// Tells the host that the result of [`SlotHolds::serves`] or [`SlotHolds::must_hold`] has
    /// changed.
    pub(super) fn on_ownership_change(&self) {
        self.host.get().on_ownership_change();
    }
}
