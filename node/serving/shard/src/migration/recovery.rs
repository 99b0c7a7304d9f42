//! Reports and changes slot states for a disaster recovery. Migration jobs are suspended meanwhile,
//! because the logs of the shards and the topology may contradict each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoris_engine::{Engine, Slot, SlotChange, SlotSet, SlotState};
use quoris_topology::JobId;
use quoris_topology::recovery::protocol::{self, ChangedSlots, SlotAction, SlotReport};

use super::Migrations;
use super::entries::transition_entry;

/// Why slots could not be reported or changed. The request can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotRecoveryError {
    #[error("this node is not the confirmed leader of its shard")]
    NotLeader,
    #[error("a migration or a script is still running")]
    Busy,
    #[error("the change of slots was not applied")]
    NotApplied,
}

impl Migrations {
    /// Returns the slot states as of the end of the log.
    ///
    /// # Errors
    /// Fails unless this node is the leader and its migration jobs have stopped.
    pub(crate) async fn report_slots(&self) -> Result<SlotReport, SlotRecoveryError> {
        let term = self.access.group.get().term();
        self.read_settled_engine(|engine| {
            let changed = engine.keyspace().slots().groups().map(|(state, attempt, slots)| {
                let state = match state {
                    SlotState::Served => protocol::SlotState::Served,
                    SlotState::Sealed | SlotState::Retained => protocol::SlotState::Sealed,
                    SlotState::Staged => protocol::SlotState::Staged,
                    SlotState::Dropped => protocol::SlotState::Dropped,
                };
                let (job, slots) = (JobId::new(attempt.job), slots.ranges().collect());
                ChangedSlots { state, job, attempt: attempt.number, slots }
            });
            // Keys that a colocation rule has yet to move are no outdated copy of their slot.
            let is_moving = engine.keyspace().colocation().moving().is_some();
            let slots = Slot::all().filter(|slot| !is_moving || self.access.cluster.owns(*slot));
            let occupied: SlotSet = slots.filter(|slot| has_keys(engine, *slot)).collect();
            SlotReport { term, changed: changed.collect(), occupied: occupied.ranges().collect() }
        })
        .await
    }

    /// Whether dropping `slots` would delete keys that this shard has served, as opposed to the
    /// remains of a migration or of an interrupted restore.
    ///
    /// # Errors
    /// As [`Migrations::report_slots`].
    pub(crate) async fn serves_keys_in(&self, slots: &SlotSet) -> Result<bool, SlotRecoveryError> {
        self.read_settled_engine(|engine| {
            let is_served =
                |slot| engine.keyspace().slots().serves(slot) && !self.is_restoring(slot);
            slots.iter().any(|slot| is_served(slot) && has_keys(engine, slot))
        })
        .await
    }

    /// Brings `slots` into the state that `action` names, from any state and in one log entry.
    ///
    /// # Errors
    /// As [`Migrations::report_slots`], or [`SlotRecoveryError::NotApplied`].
    pub(crate) async fn change_slots(
        &self,
        action: SlotAction,
        slots: &SlotSet,
    ) -> Result<(), SlotRecoveryError> {
        let job = JobId::for_recovery(self.access.cluster.membership.generation());
        let payload = self.read_settled_engine(|engine| transitions(engine, job, action, slots));
        let is_applied = self.access.proposals.commit(payload.await?).await;
        is_applied.then_some(()).ok_or(SlotRecoveryError::NotApplied)
    }

    /// Whether a recovery that has not been completed has emptied the slot in order to restore it.
    pub(crate) fn is_restoring(&self, slot: Slot) -> bool {
        let completed = self.access.cluster.view.topology().fence().generation;
        let engine = self.access.engine.metadata();
        let slots = engine.slots();
        let job = slots.attempt(slot).map(|attempt| JobId::new(attempt.job));
        slots.serves(slot) && job.and_then(|job| job.recovery_generation()) > Some(completed)
    }

    async fn read_settled_engine<R>(
        &self,
        read: impl FnOnce(&Engine) -> R,
    ) -> Result<R, SlotRecoveryError> {
        if self.has_running_jobs.get() {
            return Err(SlotRecoveryError::Busy);
        }
        self.access.group.get().renew_lease().await.map_err(|_| SlotRecoveryError::NotLeader)?;
        self.access.engine.committed().await;
        let engine = self.access.engine.try_borrow().map_err(|_| SlotRecoveryError::Busy)?;
        Ok(read(&engine))
    }
}

fn has_keys(engine: &Engine, slot: Slot) -> bool {
    let keyspace = engine.keyspace();
    (0..keyspace.database_count()).any(|db| keyspace.database(db).slot_len(slot) > 0)
}

/// Encodes the slot transitions for `action`. A sealed or staged slot can only be served or dropped
/// by the attempt that put it in that state. All other transitions use new attempts of `job`.
pub(super) fn transitions(
    engine: &Engine,
    job: JobId,
    action: SlotAction,
    slots: &SlotSet,
) -> Bytes {
    let states = engine.keyspace().slots();
    let own = states.groups().filter(|(_, attempt, _)| attempt.job == *job.as_bytes());
    let next = own.map(|(_, attempt, _)| attempt.number as u32).max().unwrap_or(0) + 1;
    let (mut served, mut in_transit) = (SlotSet::default(), BTreeMap::<_, SlotSet>::new());
    for slot in slots.iter() {
        match (states.state(slot), states.attempt(slot)) {
            (SlotState::Served, _) => _ = served.insert(slot),
            (SlotState::Sealed | SlotState::Retained | SlotState::Staged, Some(attempt)) => {
                let attempt = (JobId::new(attempt.job), attempt.number as u32);
                in_transit.entry(attempt).or_default().insert(slot);
            }
            _ => {}
        }
    }
    let mut payload = Vec::new();
    let mut push = |transition, attempt, slots: &SlotSet| {
        if !slots.is_empty() {
            payload.extend_from_slice(&transition_entry(transition, attempt, slots));
        }
    };
    let keeps_keys = action == SlotAction::Serve;
    for (attempt, slots) in &in_transit {
        push(if keeps_keys { SlotChange::Serve } else { SlotChange::Drop }, *attempt, slots);
    }
    if !keeps_keys {
        push(SlotChange::Seal, (job, next), &served);
        push(SlotChange::Drop, (job, next), &served);
    }
    if action == SlotAction::Reset {
        push(SlotChange::Stage, (job, next + 1), slots);
        push(SlotChange::Serve, (job, next + 1), slots);
    }
    payload.into()
}
