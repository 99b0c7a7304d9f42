//! Builds and proposes the log entries of a slot migration and other internal entries, such as the
//! cluster configuration, and tracks their outcomes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use quoris_engine::SlotSet;
use quoris_resp::encode_command;
use quoris_topology::JobId;
use tokio::sync::oneshot;

use crate::Shard;
use crate::tags::MIGRATION_AND_UPSTREAM_RANGE;

/// The outcome of an internal proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// The entry was applied successfully.
    Applied,
    /// The entry was applied, but the engine rejected one of its commands.
    Rejected,
    /// The entry may or may not be committed.
    Unknown,
}

type Callback = Box<dyn FnOnce(ProposalOutcome)>;

/// Callbacks of the proposals in flight, by tag (the node-local proposal ID).
#[derive(Default)]
pub(crate) struct PendingProposals {
    last_tag: Cell<u64>,
    callbacks: RefCell<BTreeMap<u64, Callback>>,
}

impl PendingProposals {
    /// Runs the callback for `tag`. Returns whether there was one.
    fn complete(&self, tag: Option<u64>, outcome: ProposalOutcome) -> bool {
        let Some(tag) = tag.filter(|tag| MIGRATION_AND_UPSTREAM_RANGE.contains(tag)) else {
            return false;
        };
        let registered = self.callbacks.borrow_mut().remove(&tag);
        let is_known = registered.is_some();
        registered.into_iter().for_each(|callback| callback(outcome));
        is_known
    }
}

/// A change of the state of slots in a shard's log.
#[derive(Clone, Copy, Debug)]
pub(super) enum SlotTransition {
    /// The target starts storing incoming keys, hidden from clients.
    Stage,
    /// The source stops serving the slots before it hands them over.
    Seal,
    /// The shard starts or resumes serving the slots.
    Serve,
    /// The shard deletes the slots' keys.
    Drop,
}

impl SlotTransition {
    fn keyword(self) -> &'static [u8] {
        match self {
            SlotTransition::Stage => b"stage",
            SlotTransition::Seal => b"seal",
            SlotTransition::Serve => b"serve",
            SlotTransition::Drop => b"drop",
        }
    }
}

/// Builds the entry for a slot transition.
pub(super) fn transition_entry(
    transition: SlotTransition,
    (job, attempt): (JobId, u32),
    slots: &SlotSet,
) -> Bytes {
    let (job, attempt, slots) = (job.to_string(), attempt.to_string(), slots.to_string());
    let mut args =
        vec![&b"quoris.slots"[..], transition.keyword(), job.as_bytes(), attempt.as_bytes()];
    args.extend(slots.split(' ').map(str::as_bytes));
    encode_payload(args.into_iter())
}

/// Builds the entry that imports one chunk.
pub(super) fn import_entry((job, attempt): (JobId, u32), records: &[u8]) -> Bytes {
    let (job, attempt) = (job.to_string(), attempt.to_string());
    let args = [b"quoris.import", job.as_bytes(), attempt.as_bytes(), records];
    encode_payload(args.into_iter())
}

fn encode_payload<'a>(args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) -> Bytes {
    let mut payload = Vec::with_capacity(args.clone().map(|arg| arg.len() + 16).sum());
    encode_command(&mut payload, args);
    payload.into()
}

impl Shard {
    /// Proposes an entry after the client batches proposed so far, and calls `callback` with its
    /// outcome.
    pub(crate) fn propose_with_callback(
        &self,
        payload: Bytes,
        callback: impl FnOnce(ProposalOutcome) + 'static,
    ) {
        let proposals = &self.migration.proposals;
        let tag = proposals.last_tag.get().max(MIGRATION_AND_UPSTREAM_RANGE.start) + 1;
        proposals.last_tag.set(tag);
        proposals.callbacks.borrow_mut().insert(tag, Box::new(callback));
        self.propose(tag, payload);
    }

    /// Proposes a slot transition and waits for its outcome.
    pub(super) async fn transition_slots(
        &self,
        transition: SlotTransition,
        attempt: (JobId, u32),
        slots: &SlotSet,
    ) -> ProposalOutcome {
        self.propose_and_wait(transition_entry(transition, attempt, slots)).await
    }

    /// Records the users and settings of the cluster in the log, for point-in-time recovery.
    /// Returns whether the entry is known to be committed.
    pub async fn log_cluster_config(&self, text: &[u8]) -> bool {
        self.engine_version() >= quoris_engine::version::BACKUP_COMMANDS
            && self.propose_and_wait(encode_payload([b"quoris.config", text].into_iter())).await
                == ProposalOutcome::Applied
    }

    /// Proposes an entry and waits for its outcome.
    pub(crate) async fn propose_and_wait(&self, payload: Bytes) -> ProposalOutcome {
        let (sender, outcome) = oneshot::channel();
        self.propose_with_callback(payload, |outcome| {
            let _ = sender.send(outcome);
        });
        outcome.await.unwrap_or(ProposalOutcome::Unknown)
    }
}

/// Completes the proposal with `tag`, whose entry was applied with `failed_commands` errors.
pub(crate) fn on_entry_applied(shard: &Shard, tag: Option<u64>, failed_commands: usize) {
    let outcome =
        if failed_commands == 0 { ProposalOutcome::Applied } else { ProposalOutcome::Rejected };
    if shard.migration.proposals.complete(tag, outcome) {
        shard.migration.notify();
    }
}

/// Reports an unknown outcome for the proposal with `tag`, which Raft refused or lost track of.
pub(crate) fn on_proposal_lost(shard: &Shard, tag: u64) {
    if shard.migration.proposals.complete(Some(tag), ProposalOutcome::Unknown) {
        shard.migration.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_entry_encodes_job_attempt_and_slots() {
        let mut slots = SlotSet::default();
        ["0-9", "12"].iter().for_each(|arg| slots.add_range(arg).expect("the range is valid"));
        let entry = transition_entry(SlotTransition::Seal, (JobId::new([7; 20]), 3), &slots);
        let expected = format!(
            "*6\r\n$12\r\nquoris.slots\r\n$4\r\nseal\r\n$40\r\n{}\r\n$1\r\n3\r\n$3\r\n0-9\r\n$2\r\n12\r\n",
            "07".repeat(20)
        );
        assert_eq!(String::from_utf8_lossy(&entry), expected);
    }
}
