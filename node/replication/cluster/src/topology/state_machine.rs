//! Adapts [`Topology`] to the Raft state machine interface.
//!
//! Each entry is an encoded [`Change`]. If it was proposed on this node, the entry's *tag*, a
//! node-local proposal ID, identifies the caller that waits for the result. A callback notifies the
//! node whenever the topology changes.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quoris_consensus::{
    BufferLoader, Committed, OutcomeCallback, SnapshotLoader, SnapshotProgress, StateMachine,
};
use quoris_topology::{Change, ChangeOutcome, Topology};
use quoris_types::{LogIndex, LogPosition};
use tokio::sync::oneshot;

/// The result of applying a proposal, or the reason why it was not applied under its tag.
pub type TopologyProposalResult = Result<ChangeOutcome, quoris_consensus::Outcome>;

/// This node's in-flight topology proposals. Clones share the same state.
#[derive(Clone, Default)]
pub struct PendingProposals(Arc<Mutex<Waiters>>);

#[derive(Default)]
struct Waiters {
    last_tag: u64,
    by_tag: BTreeMap<u64, oneshot::Sender<TopologyProposalResult>>,
}

impl PendingProposals {
    /// Allocates a tag and returns it with the receiver for its result.
    pub fn register(&self) -> (u64, oneshot::Receiver<TopologyProposalResult>) {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.0.lock().expect("the mutex is not poisoned");
        waiters.last_tag += 1;
        let tag = waiters.last_tag;
        waiters.by_tag.insert(tag, sender);
        (tag, receiver)
    }

    /// Delivers the result. The proposer may have stopped waiting.
    fn complete(&self, tag: u64, result: TopologyProposalResult) {
        let waiter = self.0.lock().expect("the mutex is not poisoned").by_tag.remove(&tag);
        if let Some(waiter) = waiter {
            let _ = waiter.send(result);
        }
    }

    /// Returns the callback for proposals that were not appended or whose outcome is unknown.
    pub fn outcome_callback(&self) -> OutcomeCallback {
        let pending = self.clone();
        Arc::new(move |tag, outcome| pending.complete(tag, Err(outcome)))
    }
}

type ChangeCallback = Box<dyn Fn(&Topology, LogIndex, Option<&[Bytes]>)>;

/// Applies the topology group's log.
pub struct TopologyMachine {
    topology: Topology,
    applied: Option<LogPosition>,
    pending: PendingProposals,
    /// The topology has changed since `on_change` was last called.
    is_dirty: bool,
    /// The entries that have changed it since then. `None` before the first call.
    changes: Option<Vec<Bytes>>,
    on_change: ChangeCallback,
}

impl TopologyMachine {
    /// Creates an empty state machine. After a change, `on_change` is called with the topology, the
    /// applied index, and the entries that lead there from the previous call, if any do. It must not
    /// call back into the group.
    pub fn new(
        pending: PendingProposals,
        on_change: impl Fn(&Topology, LogIndex, Option<&[Bytes]>) + 'static,
    ) -> Self {
        Self {
            topology: Topology::unformed(),
            applied: None,
            pending,
            is_dirty: false,
            changes: None,
            on_change: Box::new(on_change),
        }
    }

    fn report_change(&mut self) {
        let index = self.applied.map(|it| it.index).unwrap_or_default();
        (self.on_change)(&self.topology, index, self.changes.replace(Vec::new()).as_deref());
    }
}

impl StateMachine for TopologyMachine {
    fn applied(&self) -> Option<LogPosition> {
        self.applied
    }

    /// # Panics
    /// Panics if the entry was written by a newer release. Skipping it would make this node diverge
    /// from the others.
    fn apply(&mut self, entry: Committed<'_>) {
        let change = Change::decode(entry.payload).unwrap_or_else(|error| {
            panic!("cannot decode topology entry {}: {error}; upgrade this node", entry.position)
        });
        let outcome = self.topology.apply(change);
        self.applied = Some(entry.position);
        if matches!(outcome, ChangeOutcome::Applied { .. }) {
            self.is_dirty = true;
            if let Some(changes) = &mut self.changes {
                changes.push(entry.payload.clone());
            }
        }
        if let Some(tag) = entry.tag {
            self.pending.complete(tag, Ok(outcome));
        }
    }

    fn skip(&mut self, position: LogPosition) {
        self.applied = Some(position);
    }

    fn apply_done(&mut self) {
        if std::mem::take(&mut self.is_dirty) {
            self.report_change();
        }
    }

    fn begin_snapshot(&mut self, out: &mut Vec<u8>) -> SnapshotProgress {
        out.extend_from_slice(&self.topology.snapshot());
        SnapshotProgress::Complete
    }

    fn loader(&self) -> Box<dyn SnapshotLoader> {
        Box::new(BufferLoader::default())
    }

    fn restore(
        &mut self,
        position: Option<LogPosition>,
        loaded: Box<dyn SnapshotLoader>,
    ) -> anyhow::Result<()> {
        let loaded: Box<dyn Any> = loaded;
        let loaded = loaded
            .downcast::<BufferLoader>()
            .expect("the loader was created by this state machine");
        self.topology = Topology::restore(&loaded.0)?;
        self.applied = position;
        self.changes = None;
        self.report_change();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quoris_types::Term;
    use std::cell::RefCell;
    use std::rc::Rc;

    use quoris_consensus::Stamp;
    use quoris_topology::{ChangeError, Epoch};

    use super::*;
    use crate::fixture;

    fn apply_entry(machine: &mut TopologyMachine, index: u64, tag: Option<u64>, change: &Change) {
        let payload = Bytes::from(change.encode());
        let position = LogPosition { term: Term(1), index: LogIndex(index) };
        let stamp = Stamp { now_ms: 0, seed: 0, engine_version: 0 };
        machine.apply(Committed { position, stamp, tag, payload: &payload });
    }

    /// Returns a state machine, its pending proposals, and the epochs passed to its callback so
    /// far.
    fn observed_machine() -> (TopologyMachine, PendingProposals, Rc<RefCell<Vec<Epoch>>>) {
        let pending = PendingProposals::default();
        let seen = Rc::new(RefCell::new(Vec::new()));
        let epochs = Rc::clone(&seen);
        let machine = TopologyMachine::new(pending.clone(), move |topology, _, _| {
            epochs.borrow_mut().push(topology.epoch());
        });
        (machine, pending, seen)
    }

    #[test]
    fn proposer_receives_only_its_own_result() {
        let (mut machine, pending, _) = observed_machine();
        let (tag, mut result) = pending.register();
        let (other_tag, mut other_result) = pending.register();
        apply_entry(&mut machine, 1, None, &Change::form(&fixture::plan(3)));
        assert!(result.try_recv().is_err(), "the entry was proposed by another node");
        apply_entry(&mut machine, 2, Some(tag), &Change::form(&fixture::plan(6)));
        assert_eq!(result.try_recv(), Ok(Ok(ChangeOutcome::Rejected(ChangeError::AlreadyFormed))));
        pending.outcome_callback()(other_tag, quoris_consensus::Outcome::Unknown);
        assert_eq!(other_result.try_recv(), Ok(Err(quoris_consensus::Outcome::Unknown)));
    }

    #[test]
    fn callback_runs_once_per_batch_and_after_restore() {
        let (mut machine, _, notified_epochs) = observed_machine();
        let plan = fixture::plan(3);
        apply_entry(&mut machine, 1, None, &Change::form(&plan));
        let [first_leader, second_leader] = [fixture::node(1), fixture::node(2)].map(|id| {
            let term = quoris_topology::Term(1);
            Change::SetLeader { shard: plan.shards[0].id, node: id, term }
        });
        apply_entry(&mut machine, 2, None, &first_leader);
        machine.apply_done();
        assert_eq!(*notified_epochs.borrow(), [Epoch(2)]);
        // A second leader in one term is refused, so nothing has changed.
        apply_entry(&mut machine, 3, None, &second_leader);
        machine.apply_done();
        assert_eq!(notified_epochs.borrow().len(), 1);

        let mut snapshot = BufferLoader::default();
        assert_eq!(machine.begin_snapshot(&mut snapshot.0), SnapshotProgress::Complete);
        let (mut restored, _, notified_epochs) = observed_machine();
        restored.restore(machine.applied(), Box::new(snapshot)).unwrap();
        assert_eq!(restored.applied(), machine.applied());
        assert_eq!(restored.topology, machine.topology);
        assert_eq!(*notified_epochs.borrow(), [Epoch(2)]);
    }
}
