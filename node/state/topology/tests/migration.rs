//! An exhaustive model check of the slot migration protocol.
//!
//! One slot with one value migrates between two shards. The model interleaves, in every possible
//! order: client writes, a transfer in two chunks, broken streams, leader changes (the deposed
//! leader keeps running for a while), cancellation, and topology proposals that commit late or
//! never. [`explore`] visits every reachable state and checks that at most one shard serves the
//! slot, that this shard has every acknowledged write, and that the job can still finish. The model
//! uses the real [`Migration`] record and leader actions.
//!
//! In the protocol, the target *stages* the value (stores it hidden from clients) and the source
//! *seals* the slot (stops serving it). The *decision* is the topology entry that transfers
//! ownership, after which both shards *settle* (clean up). Each new source leader starts a new
//! *attempt*.
//!
//! Mutants that each omit one part of the protocol verify that the checks can fail.

use std::hash::{BuildHasherDefault, DefaultHasher};

use indexmap::IndexSet;
use quoris_topology::migration::{
    LocalSlotState, MigrationSpec, Phase, Side, SourceAction, Step, TargetAction,
};
use quoris_topology::{JobId, Migration, ShardId};

/// A deliberate protocol bug that the model check must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// The source keeps serving while the decision is made.
    SkipSeal,
    /// The decision is proposed while chunks are still unacknowledged.
    DecideBeforeLastAck,
    /// The source deletes the slot when everything has been sent.
    DropEarly,
    /// The target serves the slot when everything has arrived.
    ServeEarly,
    /// A new source leader seals and decides without knowing what was sent.
    ReuseOldAttempt,
    /// The target applies retransmitted chunks twice.
    SkipDeduplication,
    /// The source resumes serving when the decision is delayed.
    UnsealOnTimeout,
}

/// The remaining number of client writes and of each kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Budget {
    writes: u8,
    source_failovers: u8,
    target_failovers: u8,
    stream_failures: u8,
    cancels: u8,
}

/// One state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Model {
    budget: Budget,
    job: Migration,
    /// Proposed steps that may commit at any time.
    proposals: Vec<Step>,
    /// The number of writes so far, which is also the latest version of the value.
    latest_version: u8,
    source: Source,
    target: Target,
}

/// The source shard's replicated state and its leaders.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Source {
    slot_state: LocalSlotState,
    is_dropped: bool,
    leader: Sender,
    /// A former leader that does not know it was deposed.
    deposed: Option<Sender>,
}

/// A current or deposed leader of the source.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Sender {
    id: u64,
    /// This leader's possibly stale copy of the job.
    view: Migration,
    export: Option<Export>,
}

/// A leader's in-memory transfer state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Export {
    attempt: u32,
    /// The version being sent, and how many of its chunks have been sent.
    version: u8,
    chunks_sent: u8,
    /// The number of chunks that the target has acknowledged.
    acked: u8,
    /// Unacknowledged chunks, as version and chunk index, which may need to be resent.
    unacked: Vec<(u8, u8)>,
    /// How many unacknowledged chunks have been sent on the current stream.
    on_stream: u8,
}

/// The target shard's replicated state and its leader's in-memory state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Target {
    slot_state: LocalSlotState,
    is_serving: bool,
    /// The version of each chunk that the value consists of.
    value: Vec<u8>,
    /// The sequence number of the last chunk applied. `None` after a leader change.
    last_chunk: Option<u8>,
    /// The leader's possibly stale copy of the job.
    view: Migration,
}

/// The number of chunks into which the value is split for the transfer.
const CHUNKS: u8 = 2;

/// Receives a mutation that produces a successor state.
type Emit<'a> = &'a mut dyn FnMut(&dyn Fn(&mut Model));

impl Export {
    fn new(attempt: u32) -> Self {
        let (version, chunks_sent, acked, on_stream) = (0, 0, 0, 0);
        Export { attempt, version, chunks_sent, acked, unacked: Vec::new(), on_stream }
    }

    fn has_sent(&self, latest_version: u8) -> bool {
        self.version == latest_version && self.chunks_sent == CHUNKS
    }

    fn send(&mut self, latest_version: u8) {
        if self.version != latest_version {
            (self.version, self.chunks_sent) = (latest_version, 0);
        }
        self.unacked.push((self.version, self.chunks_sent));
        self.chunks_sent += 1;
    }
}

impl Model {
    fn new(budget: Budget) -> Self {
        let (from, to) = (ShardId::new([1; 20]), ShardId::new([2; 20]));
        let spec = MigrationSpec { id: JobId::new([3; 20]), slots: Vec::new(), from, to };
        let job = Migration::new(&spec, Vec::new(), 0);
        let leader = Sender { id: 1, view: job.clone(), export: None };
        let source =
            Source { slot_state: LocalSlotState::None, is_dropped: false, leader, deposed: None };
        let (slot_state, value, view) = (LocalSlotState::None, Vec::new(), job.clone());
        let target = Target { slot_state, is_serving: false, value, last_chunk: None, view };
        Model { budget, job, proposals: Vec::new(), latest_version: 1, source, target }
    }

    fn source_serves(&self) -> bool {
        self.source.slot_state == LocalSlotState::None && !self.source.is_dropped
    }

    /// Returns the safety invariant that this state violates, if any.
    fn violated_invariant(&self) -> Option<&'static str> {
        let has_latest_value = self.target.value == [self.latest_version; CHUNKS as usize];
        if self.source_serves() && self.target.is_serving {
            return Some("two shards serve the slot");
        }
        if self.target.is_serving && !has_latest_value {
            return Some("the target serves a value other than the last write");
        }
        if self.source.is_dropped && !has_latest_value {
            return Some("the last write is lost");
        }
        None
    }

    fn is_final(&self) -> bool {
        self.job.is_settled() && (self.source_serves() || self.target.is_serving)
    }

    fn propose(&mut self, step: Step) {
        if !self.proposals.contains(&step) {
            self.proposals.push(step);
        }
    }

    /// Returns all successor states.
    fn successors(&self, mutant: Option<Mutant>) -> Vec<Model> {
        let mut next = Vec::new();
        let mut emit = |change: &dyn Fn(&mut Model)| {
            let mut model = self.clone();
            change(&mut model);
            if model != *self {
                next.push(model);
            }
        };
        self.client_steps(&mut emit);
        self.topology_steps(&mut emit);
        self.fault_steps(&mut emit);
        self.source_steps(mutant, &mut emit);
        self.target_steps(mutant, &mut emit);
        next
    }

    fn client_steps(&self, emit: Emit<'_>) {
        if self.budget.writes == 0 {
            return;
        }
        if self.source_serves() || self.target.is_serving {
            emit(&|model| {
                model.budget.writes -= 1;
                model.latest_version += 1;
                if model.target.is_serving {
                    model.target.value = vec![model.latest_version; usize::from(CHUNKS)];
                }
            });
        }
    }

    fn topology_steps(&self, emit: Emit<'_>) {
        for index in 0..self.proposals.len() {
            emit(&|model| {
                let step = model.proposals.remove(index);
                let _ = model.job.apply_step(step, 0);
            });
        }
        emit(&|model| model.source.leader.update_view(&self.job));
        emit(&|model| {
            if let Some(deposed) = &mut model.source.deposed {
                deposed.update_view(&self.job);
            }
        });
        emit(&|model| model.target.view = self.job.clone());
    }

    fn fault_steps(&self, emit: Emit<'_>) {
        if self.budget.cancels > 0 {
            emit(&|model| {
                model.budget.cancels -= 1;
                model.propose(Step::Cancel { reason: String::new() });
            });
        }
        if self.budget.stream_failures > 0 {
            emit(&|model| {
                model.budget.stream_failures -= 1;
                if let Some(export) = &mut model.source.leader.export {
                    export.on_stream = 0;
                }
            });
        }
        // A new leader's topology may be older than its predecessor's.
        let initial_job = Model::new(self.budget).job;
        if self.budget.target_failovers > 0 {
            emit(&|model| {
                model.budget.target_failovers -= 1;
                model.target.view = initial_job.clone();
                model.target.last_chunk = None;
            });
        }
        if self.budget.source_failovers > 0 {
            for keeps_running in [false, true] {
                emit(&|model| {
                    model.budget.source_failovers -= 1;
                    let id = model.source.leader.id + 1;
                    let leader = Sender { id, view: initial_job.clone(), export: None };
                    let deposed = std::mem::replace(&mut model.source.leader, leader);
                    model.source.deposed = keeps_running.then_some(deposed);
                });
            }
        }
    }

    fn source_steps(&self, mutant: Option<Mutant>, emit: Emit<'_>) {
        let Source { slot_state, leader, .. } = &self.source;
        let view = &leader.view;
        let reuses_attempt = mutant == Some(Mutant::ReuseOldAttempt) && view.attempt > 0;
        let owns_attempt = leader.export.is_some() || reuses_attempt;
        match view.source_action(*slot_state, owns_attempt) {
            SourceAction::Begin => emit(&|model| {
                let (attempt, reason) = (view.attempt + 1, String::new());
                model.propose(Step::Begin { attempt, leader_token: leader.id, reason });
            }),
            SourceAction::Continue if leader.export.is_none() => emit(&|model| {
                let mut export = Export::new(view.attempt);
                (export.version, export.chunks_sent) = (model.latest_version, CHUNKS);
                model.source.leader.export = Some(export);
            }),
            SourceAction::Continue => {
                let export = leader.export.as_ref().expect("the leader owns the attempt");
                if *slot_state == LocalSlotState::None && export.has_sent(self.latest_version) {
                    emit(&|model| model.source.slot_state = LocalSlotState::Sealed(view.attempt));
                }
            }
            SourceAction::Unseal => emit(&|model| model.source.slot_state = LocalSlotState::None),
            SourceAction::Drop => emit(&|model| model.source.drop_slot()),
            SourceAction::Settle => emit(&|model| {
                model.job.settle(Side::Source);
            }),
            SourceAction::Retain => unreachable!("the model has no standbys"),
            SourceAction::Wait | SourceAction::Done => {}
        }
        if mutant == Some(Mutant::UnsealOnTimeout)
            && matches!(slot_state, LocalSlotState::Sealed(_))
        {
            emit(&|model| model.source.slot_state = LocalSlotState::None);
        }
        if mutant == Some(Mutant::DropEarly) && self.may_decide(leader, None) {
            emit(&|model| model.source.drop_slot());
        }
        self.sender_steps(mutant, emit, |model| Some(&mut model.source.leader));
        self.sender_steps(mutant, emit, |model| model.source.deposed.as_mut());
    }

    /// Steps that a leader takes as long as it believes it leads. They need no entry in the
    /// source's log.
    fn sender_steps(
        &self,
        mutant: Option<Mutant>,
        emit: Emit<'_>,
        select_sender: fn(&mut Model) -> Option<&mut Sender>,
    ) {
        let mut copy = self.clone();
        let Some(sender) = select_sender(&mut copy) else { return };
        let Some(export) = &sender.export else { return };
        let update_export = |model: &mut Model, change: &dyn Fn(&mut Export)| {
            let export = select_sender(model).and_then(|sender| sender.export.as_mut());
            change(export.expect("the export was checked above"));
        };
        if !export.has_sent(self.latest_version)
            && export.unacked.len() < 2
            && !self.source.is_dropped
        {
            emit(&|model| update_export(model, &|export| export.send(self.latest_version)));
        }
        let is_staged = self.target.slot_state == LocalSlotState::Staged(export.attempt);
        let Some(last_applied) = self.target.last_chunk.filter(|_| is_staged) else {
            let (attempt, leader_token) = (export.attempt + 1, sender.id);
            if is_staged && sender.view.attempt == export.attempt {
                let reason = String::new();
                emit(&|model| {
                    model.propose(Step::Begin { attempt, leader_token, reason: reason.clone() });
                });
            }
            return;
        };
        if usize::from(export.on_stream) < export.unacked.len() {
            let chunk = export.unacked[usize::from(export.on_stream)];
            let sequence = export.acked + export.on_stream + 1;
            emit(&|model| {
                update_export(model, &|export| export.on_stream += 1);
                model.target.receive_chunk(sequence, chunk, mutant);
            });
        }
        if last_applied > export.acked {
            let received = last_applied - export.acked;
            emit(&|model| {
                update_export(model, &|export| {
                    let received = received.min(export.unacked.len() as u8);
                    export.acked += received;
                    export.on_stream = export.on_stream.saturating_sub(received);
                    export.unacked.drain(..usize::from(received));
                });
            });
        }
        if self.may_decide(sender, mutant) {
            let attempt = export.attempt;
            emit(&|model| model.propose(Step::Move { attempt, keys: 0, bytes: 0 }));
        }
    }

    fn may_decide(&self, sender: &Sender, mutant: Option<Mutant>) -> bool {
        let Some(export) = &sender.export else { return false };
        let is_sealed = self.source.slot_state == LocalSlotState::Sealed(export.attempt);
        (is_sealed || mutant == Some(Mutant::SkipSeal))
            && export.has_sent(self.latest_version)
            && (export.unacked.is_empty() || mutant == Some(Mutant::DecideBeforeLastAck))
    }

    fn target_steps(&self, mutant: Option<Mutant>, emit: Emit<'_>) {
        let Target { slot_state, view, .. } = &self.target;
        match view.target_action(*slot_state) {
            TargetAction::Stage => emit(&|model| {
                let target = &mut model.target;
                target.slot_state = LocalSlotState::Staged(view.attempt);
                target.value.clear();
                target.last_chunk = Some(0);
            }),
            TargetAction::Serve => emit(&|model| model.target.serve()),
            TargetAction::Discard => emit(&|model| {
                model.target.slot_state = LocalSlotState::None;
                model.target.value.clear();
            }),
            TargetAction::Settle => emit(&|model| {
                model.job.settle(Side::Target);
            }),
            TargetAction::Receive if mutant == Some(Mutant::ServeEarly) => {
                if self.may_decide(&self.source.leader, None) {
                    emit(&|model| model.target.serve());
                }
            }
            TargetAction::Release => unreachable!("the model has no standbys"),
            TargetAction::Wait | TargetAction::Receive | TargetAction::Done => {}
        }
    }
}

impl Source {
    fn drop_slot(&mut self) {
        (self.slot_state, self.is_dropped) = (LocalSlotState::None, true);
    }
}

impl Sender {
    fn update_view(&mut self, job: &Migration) {
        self.view = job.clone();
        if self.export.as_ref().is_some_and(|export| export.attempt != job.attempt) {
            self.export = None;
        }
        if job.phase == Phase::Started && job.leader_token == self.id && self.export.is_none() {
            self.export = Some(Export::new(job.attempt));
        }
    }
}

impl Target {
    fn receive_chunk(
        &mut self,
        sequence: u8,
        (version, chunk_index): (u8, u8),
        mutant: Option<Mutant>,
    ) {
        let last = self.last_chunk.expect("the target accepted the stream");
        if sequence != last + 1 && mutant != Some(Mutant::SkipDeduplication) {
            return;
        }
        self.last_chunk = Some(last.max(sequence));
        if chunk_index == 0 {
            self.value.clear();
        }
        self.value.push(version);
    }

    fn serve(&mut self) {
        (self.slot_state, self.is_serving) = (LocalSlotState::None, true);
    }
}

/// Explores all reachable states breadth-first and returns their number.
fn explore(budget: Budget, mutant: Option<Mutant>) -> Result<usize, String> {
    let mut states: IndexSet<Model, BuildHasherDefault<DefaultHasher>> = IndexSet::default();
    // Edges are stored reversed, as `(to, from)` state indexes.
    let mut edges: Vec<(usize, usize)> = Vec::new();
    states.insert(Model::new(budget));
    let mut index = 0;
    while index < states.len() {
        for model in states[index].successors(mutant) {
            if let Some(violation) = model.violated_invariant() {
                return Err(format!("{violation}: {model:#?}"));
            }
            edges.push((states.insert_full(model).0, index));
        }
        index += 1;
    }
    // Liveness: search backwards from the final states. Any state not reached is stuck.
    edges.sort_unstable();
    let mut can_finish: Vec<bool> = states.iter().map(Model::is_final).collect();
    let mut worklist: Vec<usize> = (0..states.len()).filter(|index| can_finish[*index]).collect();
    while let Some(to) = worklist.pop() {
        let first = edges.partition_point(|edge| edge.0 < to);
        for (_, from) in edges[first..].iter().take_while(|edge| edge.0 == to) {
            if !std::mem::replace(&mut can_finish[*from], true) {
                worklist.push(*from);
            }
        }
    }
    match can_finish.iter().position(|can_finish| !can_finish) {
        Some(stuck) => Err(format!("the job never ends: {:#?}", states[stuck])),
        None => Ok(states.len()),
    }
}

/// `failovers` are those of the source and of the target.
const fn new_budget(writes: u8, failovers: (u8, u8), stream_failures: u8, cancels: u8) -> Budget {
    Budget {
        writes,
        source_failovers: failovers.0,
        target_failovers: failovers.1,
        stream_failures,
        cancels,
    }
}

#[test]
fn migration_is_safe_and_live_in_every_interleaving() {
    for budget in
        [new_budget(1, (1, 0), 0, 0), new_budget(1, (0, 1), 1, 1), new_budget(0, (1, 0), 0, 1)]
    {
        let visited = explore(budget, None).unwrap_or_else(|error| panic!("{budget:?}: {error}"));
        println!("{visited} states with {budget:?}");
        assert!(visited > 1000, "{budget:?} reaches only {visited} states");
    }
}

#[test]
fn every_mutant_is_detected() {
    let table = [
        (Mutant::SkipSeal, new_budget(1, (0, 0), 0, 0)),
        (Mutant::DecideBeforeLastAck, new_budget(0, (0, 0), 0, 0)),
        (Mutant::DropEarly, new_budget(0, (0, 0), 0, 1)),
        (Mutant::ServeEarly, new_budget(0, (0, 0), 0, 1)),
        (Mutant::ReuseOldAttempt, new_budget(1, (1, 0), 0, 0)),
        (Mutant::SkipDeduplication, new_budget(0, (0, 0), 1, 0)),
        (Mutant::UnsealOnTimeout, new_budget(1, (0, 0), 0, 0)),
    ];
    for (mutant, budget) in table {
        let result = explore(budget, Some(mutant));
        assert!(result.is_err(), "mutant {mutant:?} was not detected");
    }
}
