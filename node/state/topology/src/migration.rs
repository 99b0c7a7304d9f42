//! The slot migration state machine, as recorded in the topology.
//!
//! A migration is a job with an ID, a set of slots, a source shard and a target shard. The topology
//! group transfers no data. It starts the job, decides its outcome and stores its status. Three
//! logs are involved, and each records only what it is the authority for:
//!
//! ```text
//!  topology   Started ───── attempt 1, 2, … ──────▶ Moved ──────▶ (settled)
//!                │                                    ╎
//!                └───────────▶ Cancelled ─────────────╎─────────▶ (settled)
//!                                                     ╎
//!  source     serves the slots,   Seal: from here     Drop: keys deleted,
//!             sends keys with     clients wait, the   waiting clients get
//!             their values        rest is sent        MOVED
//!
//!  target     Stage: incoming keys are stored in      Serve
//!             the target's log, hidden from clients
//! ```
//!
//! **Attempts.** In an attempt, one source leader transfers the slots from start to finish. It
//! tracks what it has sent, and what has changed since, only in memory. A source leader that is not
//! running the recorded attempt therefore starts the next one ([`Step::Begin`]). That is the whole
//! cost of a failover, and it needs no coordination with the previous leader: every action carries
//! its attempt number, and actions of older attempts are ignored.
//!
//! **The decision** is a single entry, [`Step::Move`], which changes the owner and the epoch. The
//! source leader proposes it when two conditions hold: its shard has *sealed* the slots (stopped
//! serving them) for this attempt, and the target leader has confirmed that it has *staged* them
//! (stores their keys hidden from clients) and that all data up to the seal (possibly none) is
//! committed in its shard. Both conditions hold until the job is decided or the next attempt
//! starts, and after that the decision is rejected. It is therefore safe to propose it late, twice,
//! or from a deposed leader.
//!
//! **Settling.** Each side then cleans up through its own log and reports that. Migrated slots can
//! be part of another job once both sides have settled.
//!
//! **Standby sites.** The standbys of different shards lag independently, so a promotion could find
//! the slots dropped on the source and incomplete on the target. If the target has standbys, the source
//! therefore *retains* the keys, hidden from clients, until the target leader has seen its standbys
//! receive the entry that serves them ([`Step::Release`]).
//!
//! A leader's next action follows from this record and from its own shard's log, so
//! [`Migration::source_action`] and [`Migration::target_action`] are all that a new leader needs.
//! `tests/migration.rs` checks them exhaustively on a small model.
//!
//! This record does not authorize a shard to serve a slot. A shard serves only what its *own log*
//! assigns to it, because its copy of the topology may be stale. Between `Moved` and the target's
//! `Serve`, no shard serves the slots. That gap guarantees that two shards never serve them at
//! once.

use alloc::string::String;
use alloc::vec::Vec;
use core::mem;

use derive_more::Display;
use quoris_types::{Slot, SlotRange};
use serde::{Deserialize, Serialize};

use crate::id::{JobId, ShardId};

/// Longer values of [`Migration::reason`] are truncated to this length.
pub const REASON_BYTES_MAX: usize = 200;

/// The parameters of a migration to start.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationSpec {
    /// Chosen by the proposer, which makes retries idempotent.
    pub id: JobId,
    pub slots: Vec<SlotRange>,
    /// The source shard.
    pub from: ShardId,
    /// The target shard.
    pub to: ShardId,
}

/// The replicated state of one migration job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "they are the stored format")]
pub struct Migration {
    pub id: JobId,
    /// The slots to migrate, as sorted and merged ranges.
    pub slots: Vec<SlotRange>,
    /// The source shard, which owned the slots when the job started.
    pub from: ShardId,
    /// The target shard.
    pub to: ShardId,
    pub phase: Phase,
    /// While set, the source sends no data.
    pub is_paused: bool,
    /// The current attempt number, or 0 before the first attempt.
    pub attempt: u32,
    /// A random token by which a source leader recognizes the current attempt as its own.
    pub leader_token: u64,
    /// Why the previous attempt or the job ended early. May be empty.
    pub reason: String,
    /// Start time, as Unix time in milliseconds.
    pub started_ms: u64,
    /// Decision time, as Unix time in milliseconds, or 0 while undecided.
    pub ended_ms: u64,
    /// The number of keys migrated. Set by the decision.
    pub keys: u64,
    /// The number of bytes sent by the successful attempt.
    pub bytes: u64,
    /// The source has cleaned up after the outcome.
    pub source_settled: bool,
    /// The target has cleaned up after the outcome.
    pub target_settled: bool,
    /// The slots have moved, and the standbys of the target may not have them yet.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub awaits_standbys: bool,
}

/// The outcome of a job so far.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The source still owns the slots and is transferring them.
    #[display("started")]
    Started,
    /// Final: the target owns the slots.
    #[display("moved")]
    Moved,
    /// Final: the source keeps the slots.
    #[display("cancelled")]
    Cancelled,
}

/// A state transition of a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Step {
    /// A source leader starts a new attempt.
    Begin {
        /// Must be the recorded attempt number plus one.
        attempt: u32,
        /// A random token; see [`Migration::leader_token`].
        leader_token: u64,
        /// Why the previous attempt ended.
        reason: String,
    },
    /// Transfers ownership to the target.
    Move {
        /// The attempt that completed the transfer.
        attempt: u32,
        /// The number of keys migrated.
        keys: u64,
        /// The number of bytes sent.
        bytes: u64,
    },
    /// Cancels the job. The source keeps the slots.
    Cancel {
        /// Empty if the job was cancelled on request.
        reason: String,
    },
    /// Suspends the transfer.
    Pause,
    /// Resumes a paused transfer.
    Resume,
    /// Lets the source delete the keys that it retains for the standby sites.
    Release,
}

/// One of the two shards of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    Source,
    Target,
}

/// The state of a job's slots according to a shard's own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LocalSlotState {
    /// The shard has not seen the job, or has finished with it.
    None,
    /// The source has sealed the slots for this attempt.
    Sealed(u32),
    /// The source retains the slots that this attempt has moved.
    Retained(u32),
    /// The target is staging the slots for this attempt.
    Staged(u32),
}

/// The source leader's next action for a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceAction {
    /// Wait for the standbys of the target, or for the local topology to catch up with the shard's log.
    Wait,
    /// Start the next attempt.
    Begin,
    /// Continue the attempt that this leader started.
    Continue,
    /// Resume serving slots that were sealed for an attempt that has ended.
    Unseal,
    /// Hide the slots' keys, which the target now owns, until its standbys have them.
    Retain,
    /// Delete the slots' keys, which the target now owns.
    Drop,
    /// Report that cleanup is complete.
    Settle,
    Done,
}

/// The target leader's next action for a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetAction {
    /// Wait: no attempt has started, or the shard's log has a later one and the local topology is
    /// stale.
    Wait,
    /// Reset the staging area for a new attempt.
    Stage,
    /// Keep storing incoming chunks.
    Receive,
    /// Start serving the slots.
    Serve,
    /// Delete the staging area.
    Discard,
    /// Release the source's copy once the standbys have the slots.
    Release,
    /// Report that cleanup is complete.
    Settle,
    Done,
}

/// The reason why a [`Step`] is not valid in a job's current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum InvalidTransition {
    /// The job already has a different outcome.
    #[display("is already {_0}")]
    Decided(Phase),
    /// The step belongs to the wrong attempt. Holds the current attempt number.
    #[display("is in attempt {_0}")]
    WrongAttempt(u32),
}

impl Migration {
    /// Creates a job. `slots` must be the slots of `spec` as sorted and merged ranges.
    pub fn new(spec: &MigrationSpec, slots: Vec<SlotRange>, started_ms: u64) -> Self {
        Self {
            id: spec.id,
            slots,
            from: spec.from,
            to: spec.to,
            phase: Phase::Started,
            is_paused: false,
            attempt: 0,
            leader_token: 0,
            reason: String::new(),
            started_ms,
            ended_ms: 0,
            keys: 0,
            bytes: 0,
            source_settled: false,
            target_settled: false,
            awaits_standbys: false,
        }
    }

    /// Iterates over the job's slots in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().flat_map(|range| range.slots())
    }

    pub fn slot_count(&self) -> u32 {
        self.slots.iter().map(|range| u32::from(range.slot_count())).sum()
    }

    /// Whether the outcome is known.
    pub fn is_decided(&self) -> bool {
        self.phase != Phase::Started
    }

    /// Whether the job is decided and both sides have cleaned up.
    pub fn is_settled(&self) -> bool {
        self.is_decided() && self.source_settled && self.target_settled
    }

    /// Whether the job prevents its slots from being part of another job. A cancelled job releases
    /// them as soon as the source serves them again; keys left at the target are deleted when the
    /// slots are next migrated there.
    pub fn locks_slots(&self) -> bool {
        let is_released = self.phase == Phase::Cancelled && self.source_settled;
        !(is_released || self.is_settled())
    }

    /// Applies a step. Returns `false` if it was already applied.
    ///
    /// # Errors
    /// Returns an error, and leaves the job unchanged, if the step is not valid in the current
    /// state.
    pub fn apply_step(&mut self, step: Step, at_ms: u64) -> Result<bool, InvalidTransition> {
        match (self.phase, step) {
            (Phase::Started, Step::Begin { attempt, leader_token, reason }) => {
                if (attempt, leader_token) == (self.attempt, self.leader_token) {
                    return Ok(false);
                }
                if self.attempt.checked_add(1) != Some(attempt) {
                    return Err(InvalidTransition::WrongAttempt(self.attempt));
                }
                (self.attempt, self.leader_token, self.reason) =
                    (attempt, leader_token, truncate_reason(reason));
            }
            (Phase::Started, Step::Move { attempt, keys, bytes }) => {
                if attempt != self.attempt || attempt == 0 {
                    return Err(InvalidTransition::WrongAttempt(self.attempt));
                }
                (self.keys, self.bytes) = (keys, bytes);
                self.decide(Phase::Moved, at_ms);
            }
            (Phase::Started, Step::Cancel { reason }) => {
                self.reason = truncate_reason(reason);
                self.decide(Phase::Cancelled, at_ms);
            }
            (Phase::Started, pause @ (Step::Pause | Step::Resume)) => {
                let is_paused = pause == Step::Pause;
                return Ok(mem::replace(&mut self.is_paused, is_paused) != is_paused);
            }
            (Phase::Moved, Step::Move { attempt, .. }) if attempt == self.attempt => {
                return Ok(false);
            }
            (Phase::Cancelled, Step::Cancel { .. }) => return Ok(false),
            (_, Step::Release) => return Ok(mem::take(&mut self.awaits_standbys)),
            (decided, _) => return Err(InvalidTransition::Decided(decided)),
        }
        Ok(true)
    }

    /// Ends the job after a disaster recovery has cleaned up both shards.
    pub(crate) fn end_by_recovery(&mut self, has_moved: bool, at_ms: u64) {
        let phase = if has_moved { Phase::Moved } else { Phase::Cancelled };
        if self.phase != phase {
            self.reason = "ended by a disaster recovery".into();
            self.decide(phase, at_ms);
        }
        (self.source_settled, self.target_settled, self.awaits_standbys) = (true, true, false);
    }

    fn decide(&mut self, phase: Phase, at_ms: u64) {
        self.phase = phase;
        self.ended_ms = at_ms;
        self.is_paused = false;
    }

    /// Records that `side` has cleaned up. Returns `false` if that was already recorded or the job
    /// is undecided.
    pub fn settle(&mut self, side: Side) -> bool {
        let is_decided = self.is_decided();
        let settled = match side {
            Side::Source => &mut self.source_settled,
            Side::Target => &mut self.target_settled,
        };
        let changed = is_decided && !*settled;
        *settled |= changed;
        self.awaits_standbys &= !self.source_settled;
        changed
    }

    /// Returns the source leader's next action, given the state in its shard's log. `owns_attempt`
    /// means that this leader started the recorded attempt and knows what it has sent.
    pub fn source_action(&self, local: LocalSlotState, owns_attempt: bool) -> SourceAction {
        match (self.phase, local) {
            (Phase::Started, LocalSlotState::Sealed(attempt)) if attempt < self.attempt => {
                SourceAction::Unseal
            }
            (Phase::Started, LocalSlotState::Sealed(attempt)) if attempt > self.attempt => {
                SourceAction::Wait
            }
            (Phase::Started, LocalSlotState::Retained(_)) => SourceAction::Wait,
            (Phase::Started, _) if owns_attempt => SourceAction::Continue,
            (Phase::Started, _) => SourceAction::Begin,
            (Phase::Moved, LocalSlotState::Sealed(_)) if self.awaits_standbys => {
                SourceAction::Retain
            }
            (Phase::Moved, LocalSlotState::Retained(_)) if self.awaits_standbys => {
                SourceAction::Wait
            }
            (Phase::Moved, LocalSlotState::Sealed(_) | LocalSlotState::Retained(_)) => {
                SourceAction::Drop
            }
            (Phase::Cancelled, LocalSlotState::Sealed(_)) => SourceAction::Unseal,
            _ if self.source_settled => SourceAction::Done,
            _ => SourceAction::Settle,
        }
    }

    /// Returns the target leader's next action, given the state in its shard's log.
    pub fn target_action(&self, local: LocalSlotState) -> TargetAction {
        match (self.phase, local) {
            (Phase::Started, LocalSlotState::Staged(attempt)) if attempt == self.attempt => {
                TargetAction::Receive
            }
            (Phase::Started, LocalSlotState::Staged(attempt)) if attempt > self.attempt => {
                TargetAction::Wait
            }
            (Phase::Started, _) if self.attempt == 0 => TargetAction::Wait,
            (Phase::Started, _) => TargetAction::Stage,
            (Phase::Moved, LocalSlotState::Staged(_)) => TargetAction::Serve,
            (Phase::Cancelled, LocalSlotState::Staged(_)) => TargetAction::Discard,
            _ if self.target_settled && self.awaits_standbys => TargetAction::Release,
            _ if self.target_settled => TargetAction::Done,
            _ => TargetAction::Settle,
        }
    }
}

fn truncate_reason(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn new_job() -> Migration {
        let (from, to) = (ShardId::new([1; 20]), ShardId::new([2; 20]));
        let spec = MigrationSpec { id: JobId::new([3; 20]), slots: Vec::new(), from, to };
        Migration::new(&spec, Vec::new(), 5)
    }

    fn begin_step(attempt: u32, leader_token: u64) -> Step {
        Step::Begin { attempt, leader_token, reason: String::new() }
    }

    fn move_step(attempt: u32) -> Step {
        Step::Move { attempt, keys: 1, bytes: 2 }
    }

    fn cancel_step() -> Step {
        Step::Cancel { reason: String::new() }
    }

    #[test]
    fn only_current_attempt_can_decide() {
        let mut job = new_job();
        let table = [
            (move_step(0), Err(InvalidTransition::WrongAttempt(0))),
            (begin_step(2, 7), Err(InvalidTransition::WrongAttempt(0))),
            (begin_step(1, 7), Ok(true)),
            (begin_step(1, 7), Ok(false)),
            (begin_step(1, 8), Err(InvalidTransition::WrongAttempt(1))),
            (begin_step(2, 8), Ok(true)),
            (move_step(1), Err(InvalidTransition::WrongAttempt(2))),
            (Step::Pause, Ok(true)),
            (Step::Pause, Ok(false)),
            (move_step(2), Ok(true)),
            (move_step(2), Ok(false)),
            (begin_step(3, 9), Err(InvalidTransition::Decided(Phase::Moved))),
            (cancel_step(), Err(InvalidTransition::Decided(Phase::Moved))),
            (Step::Resume, Err(InvalidTransition::Decided(Phase::Moved))),
        ];
        for (step, expected) in table {
            let before = job.clone();
            let result = job.apply_step(step.clone(), 9);
            assert_eq!(result, expected, "{step:?} after {before:?}");
            assert_eq!(job != before, result == Ok(true), "{step:?}");
        }
        assert_eq!((job.started_ms, job.ended_ms, job.keys, job.is_paused), (5, 9, 1, false));
    }

    #[test]
    fn cancelled_job_releases_slots_once_source_settles() {
        let mut job = new_job();
        assert!(!job.settle(Side::Source) && job.locks_slots());
        assert_eq!(job.apply_step(cancel_step(), 9), Ok(true));
        assert_eq!(job.apply_step(cancel_step(), 10), Ok(false));
        assert!(job.locks_slots() && job.settle(Side::Source) && !job.locks_slots());
        assert!(!job.is_settled() && job.settle(Side::Target) && job.is_settled());
    }

    #[test]
    fn reason_is_truncated_at_char_boundary() {
        let long = "é".repeat(REASON_BYTES_MAX);
        assert_eq!(truncate_reason(long).len(), REASON_BYTES_MAX);
        let misaligned = alloc::format!("x{}", "é".repeat(REASON_BYTES_MAX));
        assert_eq!(truncate_reason(misaligned).len(), REASON_BYTES_MAX - 1);
    }

    proptest! {
        /// No sequence of steps changes the outcome of a decided job.
        #[test]
        fn outcome_is_final(steps in prop::collection::vec((0_u8..5, 0_u32..4), 0..40)) {
            let mut job = new_job();
            let mut outcome = None;
            for (kind, attempt) in steps {
                let step = match kind {
                    0 => begin_step(attempt, u64::from(attempt)),
                    1 => move_step(attempt),
                    2 => cancel_step(),
                    3 => Step::Pause,
                    _ => Step::Resume,
                };
                let changed = job.apply_step(step, 1) == Ok(true);
                if let Some(outcome) = outcome {
                    prop_assert!(!changed && job.phase == outcome);
                }
                outcome = job.is_decided().then_some(job.phase);
            }
        }
    }
}
