//! An exhaustive model check of the slot migration protocol.
//!
//! One slot with one value migrates between two shards. The model interleaves, in every possible
//! order: client writes, a transfer in two pieces, broken streams, leader changes (the deposed
//! leader keeps running for a while), cancellation, and topology proposals that commit late or
//! never. [`explore`] visits every reachable state and checks that at most one shard serves the
//! slot, that this shard has every acknowledged write, and that the job can still finish. The model
//! uses the real [`Migration`] record and leader actions.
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
    source_leaders: u8,
    target_leaders: u8,
    breaks: u8,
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
    written: u8,
    source: Source,
    target: Target,
}

/// The source shard's replicated state and its leaders.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Source {
    mark: LocalSlotState,
    is_dropped: bool,
    leader: Sender,
    /// A former leader that does not know it was deposed.
    deposed: Option<Sender>,
}

/// A current or deposed leader of the source.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Sender {
    name: u64,
    /// This leader's possibly stale copy of the job.
    view: Migration,
    export: Option<Export>,
}

/// A leader's in-memory transfer state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Export {
    attempt: u32,
    /// The version being sent, and how many of its pieces have been sent.
    version: u8,
    pieces: u8,
    /// The number of chunks that the target has acknowledged.
    confirmed: u8,
    /// Unacknowledged chunks, as version and piece, which may need to be resent.
    unconfirmed: Vec<(u8, u8)>,
    /// How many unacknowledged chunks have been sent on the current stream.
    on_stream: u8,
}

/// The target shard's replicated state and its leader's in-memory state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Target {
    mark: LocalSlotState,
    serves: bool,
    /// The versions of the pieces that the value consists of.
    value: Vec<u8>,
    /// The sequence number of the last chunk applied. `None` after a leader change.
    last_chunk: Option<u8>,
    view: Migration,
}

const PIECES: u8 = 2;

/// Receives a mutation that produces a successor state.
type Then<'a> = &'a mut dyn FnMut(&dyn Fn(&mut Model));

impl Export {
    fn new(attempt: u32) -> Self {
        let (version, pieces, confirmed, on_stream) = (0, 0, 0, 0);
        Export { attempt, version, pieces, confirmed, unconfirmed: Vec::new(), on_stream }
    }

    fn has_sent(&self, written: u8) -> bool {
        self.version == written && self.pieces == PIECES
    }

    fn send(&mut self, written: u8) {
        if self.version != written {
            (self.version, self.pieces) = (written, 0);
        }
        self.unconfirmed.push((self.version, self.pieces));
        self.pieces += 1;
    }
}

impl Model {
    fn new(budget: Budget) -> Self {
        let (from, to) = (ShardId::new([1; 20]), ShardId::new([2; 20]));
        let order = MigrationSpec { id: JobId::new([3; 20]), slots: Vec::new(), from, to };
        let job = Migration::new(&order, Vec::new(), 0);
        let leader = Sender { name: 1, view: job.clone(), export: None };
        let source =
            Source { mark: LocalSlotState::None, is_dropped: false, leader, deposed: None };
        let (mark, value, view) = (LocalSlotState::None, Vec::new(), job.clone());
        let target = Target { mark, serves: false, value, last_chunk: None, view };
        Model { budget, job, proposals: Vec::new(), written: 1, source, target }
    }

    fn source_serves(&self) -> bool {
        self.source.mark == LocalSlotState::None && !self.source.is_dropped
    }

    /// Returns the safety invariant that this state violates, if any.
    fn violated_invariant(&self) -> Option<&'static str> {
        let is_whole = self.target.value == [self.written; PIECES as usize];
        if self.source_serves() && self.target.serves {
            return Some("two shards serve the slot");
        }
        if self.target.serves && !is_whole {
            return Some("the target serves a value other than the last write");
        }
        if self.source.is_dropped && !is_whole {
            return Some("the last write is lost");
        }
        None
    }

    fn is_over(&self) -> bool {
        self.job.is_settled() && (self.source_serves() || self.target.serves)
    }

    fn propose(&mut self, step: Step) {
        if !self.proposals.contains(&step) {
            self.proposals.push(step);
        }
    }

    /// Returns all successor states.
    fn successors(&self, mutant: Option<Mutant>) -> Vec<Model> {
        let mut next = Vec::new();
        let mut then = |change: &dyn Fn(&mut Model)| {
            let mut model = self.clone();
            change(&mut model);
            if model != *self {
                next.push(model);
            }
        };
        self.clients(&mut then);
        self.topology(&mut then);
        self.faults(&mut then);
        self.source_steps(mutant, &mut then);
        self.target_steps(mutant, &mut then);
        next
    }

    fn clients(&self, then: Then<'_>) {
        if self.budget.writes == 0 {
            return;
        }
        if self.source_serves() || self.target.serves {
            then(&|model| {
                model.budget.writes -= 1;
                model.written += 1;
                if model.target.serves {
                    model.target.value = vec![model.written; usize::from(PIECES)];
                }
            });
        }
    }

    fn topology(&self, then: Then<'_>) {
        for at in 0..self.proposals.len() {
            then(&|model| {
                let step = model.proposals.remove(at);
                let _ = model.job.apply_step(step, 0);
            });
        }
        then(&|model| model.source.leader.learn(&self.job));
        then(&|model| {
            if let Some(deposed) = &mut model.source.deposed {
                deposed.learn(&self.job);
            }
        });
        then(&|model| model.target.view = self.job.clone());
    }

    fn faults(&self, then: Then<'_>) {
        if self.budget.cancels > 0 {
            then(&|model| {
                model.budget.cancels -= 1;
                model.propose(Step::Cancel { reason: String::new() });
            });
        }
        if self.budget.breaks > 0 {
            then(&|model| {
                model.budget.breaks -= 1;
                if let Some(export) = &mut model.source.leader.export {
                    export.on_stream = 0;
                }
            });
        }
        // A new leader's topology may be older than its predecessor's.
        let unaware = Model::new(self.budget).job;
        if self.budget.target_leaders > 0 {
            then(&|model| {
                model.budget.target_leaders -= 1;
                model.target.view = unaware.clone();
                model.target.last_chunk = None;
            });
        }
        if self.budget.source_leaders > 0 {
            for keeps_running in [false, true] {
                then(&|model| {
                    model.budget.source_leaders -= 1;
                    let name = model.source.leader.name + 1;
                    let leader = Sender { name, view: unaware.clone(), export: None };
                    let deposed = std::mem::replace(&mut model.source.leader, leader);
                    model.source.deposed = keeps_running.then_some(deposed);
                });
            }
        }
    }

    fn source_steps(&self, mutant: Option<Mutant>, then: Then<'_>) {
        let Source { mark, leader, .. } = &self.source;
        let view = &leader.view;
        let is_blind = mutant == Some(Mutant::ReuseOldAttempt) && view.attempt > 0;
        let carries = leader.export.is_some() || is_blind;
        match view.source_action(*mark, carries) {
            SourceAction::Begin => then(&|model| {
                let (attempt, reason) = (view.attempt + 1, String::new());
                model.propose(Step::Begin { attempt, carrier: leader.name, reason });
            }),
            SourceAction::Continue if leader.export.is_none() => then(&|model| {
                let mut export = Export::new(view.attempt);
                (export.version, export.pieces) = (model.written, PIECES);
                model.source.leader.export = Some(export);
            }),
            SourceAction::Continue => {
                let export = leader.export.as_ref().expect("the leader owns the attempt");
                if *mark == LocalSlotState::None && export.has_sent(self.written) {
                    then(&|model| model.source.mark = LocalSlotState::Sealed(view.attempt));
                }
            }
            SourceAction::Unseal => then(&|model| model.source.mark = LocalSlotState::None),
            SourceAction::Drop => then(&|model| model.source.drop_slot()),
            SourceAction::Settle => then(&|model| {
                model.job.settle(Side::Source);
            }),
            SourceAction::Wait | SourceAction::Done => {}
        }
        if mutant == Some(Mutant::UnsealOnTimeout) && matches!(mark, LocalSlotState::Sealed(_)) {
            then(&|model| model.source.mark = LocalSlotState::None);
        }
        if mutant == Some(Mutant::DropEarly) && self.may_decide(leader, None) {
            then(&|model| model.source.drop_slot());
        }
        self.sending(mutant, then, |model| Some(&mut model.source.leader));
        self.sending(mutant, then, |model| model.source.deposed.as_mut());
    }

    /// Steps that a leader takes as long as it believes it leads. They need no entry in the
    /// source's log.
    fn sending(
        &self,
        mutant: Option<Mutant>,
        then: Then<'_>,
        who: fn(&mut Model) -> Option<&mut Sender>,
    ) {
        let mut copy = self.clone();
        let Some(sender) = who(&mut copy) else { return };
        let Some(export) = &sender.export else { return };
        let with = |model: &mut Model, change: &dyn Fn(&mut Export)| {
            let export = who(model).and_then(|sender| sender.export.as_mut());
            change(export.expect("the export was checked above"));
        };
        if !export.has_sent(self.written) && export.unconfirmed.len() < 2 && !self.source.is_dropped
        {
            then(&|model| with(model, &|export| export.send(self.written)));
        }
        let is_staged = self.target.mark == LocalSlotState::Staged(export.attempt);
        let Some(parcels) = self.target.last_chunk.filter(|_| is_staged) else {
            let (attempt, carrier) = (export.attempt + 1, sender.name);
            if is_staged && sender.view.attempt == export.attempt {
                let reason = String::new();
                then(&|model| {
                    model.propose(Step::Begin { attempt, carrier, reason: reason.clone() });
                });
            }
            return;
        };
        if usize::from(export.on_stream) < export.unconfirmed.len() {
            let chunk = export.unconfirmed[usize::from(export.on_stream)];
            let number = export.confirmed + export.on_stream + 1;
            then(&|model| {
                with(model, &|export| export.on_stream += 1);
                model.target.receive_chunk(number, chunk, mutant);
            });
        }
        if parcels > export.confirmed {
            let received = parcels - export.confirmed;
            then(&|model| {
                with(model, &|export| {
                    let received = received.min(export.unconfirmed.len() as u8);
                    export.confirmed += received;
                    export.on_stream = export.on_stream.saturating_sub(received);
                    export.unconfirmed.drain(..usize::from(received));
                });
            });
        }
        if self.may_decide(sender, mutant) {
            let attempt = export.attempt;
            then(&|model| model.propose(Step::Move { attempt, keys: 0, bytes: 0 }));
        }
    }

    fn may_decide(&self, sender: &Sender, mutant: Option<Mutant>) -> bool {
        let Some(export) = &sender.export else { return false };
        let is_sealed = self.source.mark == LocalSlotState::Sealed(export.attempt);
        (is_sealed || mutant == Some(Mutant::SkipSeal))
            && export.has_sent(self.written)
            && (export.unconfirmed.is_empty() || mutant == Some(Mutant::DecideBeforeLastAck))
    }

    fn target_steps(&self, mutant: Option<Mutant>, then: Then<'_>) {
        let Target { mark, view, .. } = &self.target;
        match view.target_action(*mark) {
            TargetAction::Stage => then(&|model| {
                let target = &mut model.target;
                target.mark = LocalSlotState::Staged(view.attempt);
                target.value.clear();
                target.last_chunk = Some(0);
            }),
            TargetAction::Serve => then(&|model| model.target.serve()),
            TargetAction::Discard => then(&|model| {
                model.target.mark = LocalSlotState::None;
                model.target.value.clear();
            }),
            TargetAction::Settle => then(&|model| {
                model.job.settle(Side::Target);
            }),
            TargetAction::Receive if mutant == Some(Mutant::ServeEarly) => {
                if self.may_decide(&self.source.leader, None) {
                    then(&|model| model.target.serve());
                }
            }
            TargetAction::Wait | TargetAction::Receive | TargetAction::Done => {}
        }
    }
}

impl Source {
    fn drop_slot(&mut self) {
        (self.mark, self.is_dropped) = (LocalSlotState::None, true);
    }
}

impl Sender {
    fn learn(&mut self, job: &Migration) {
        self.view = job.clone();
        if self.export.as_ref().is_some_and(|export| export.attempt != job.attempt) {
            self.export = None;
        }
        if job.phase == Phase::Started && job.carrier == self.name && self.export.is_none() {
            self.export = Some(Export::new(job.attempt));
        }
    }
}

impl Target {
    fn receive_chunk(&mut self, number: u8, (version, piece): (u8, u8), mutant: Option<Mutant>) {
        let last = self.last_chunk.expect("the stream is refused otherwise");
        if number != last + 1 && mutant != Some(Mutant::SkipDeduplication) {
            return;
        }
        self.last_chunk = Some(last.max(number));
        if piece == 0 {
            self.value.clear();
        }
        self.value.push(version);
    }

    fn serve(&mut self) {
        (self.mark, self.serves) = (LocalSlotState::None, true);
    }
}

/// Explores all reachable states breadth-first and returns their number.
fn explore(budget: Budget, mutant: Option<Mutant>) -> Result<usize, String> {
    let mut states: IndexSet<Model, BuildHasherDefault<DefaultHasher>> = IndexSet::default();
    let mut edges: Vec<(usize, usize)> = Vec::new();
    states.insert(Model::new(budget));
    let mut at = 0;
    while at < states.len() {
        for model in states[at].successors(mutant) {
            if let Some(broken) = model.violated_invariant() {
                return Err(format!("{broken}: {model:#?}"));
            }
            edges.push((states.insert_full(model).0, at));
        }
        at += 1;
    }
    // Liveness: search backwards from the final states. Any state not reached is stuck.
    edges.sort_unstable();
    let mut reaches: Vec<bool> = states.iter().map(Model::is_over).collect();
    let mut open: Vec<usize> = (0..states.len()).filter(|at| reaches[*at]).collect();
    while let Some(to) = open.pop() {
        let first = edges.partition_point(|edge| edge.0 < to);
        for (_, from) in edges[first..].iter().take_while(|edge| edge.0 == to) {
            if !std::mem::replace(&mut reaches[*from], true) {
                open.push(*from);
            }
        }
    }
    match reaches.iter().position(|reaches| !reaches) {
        Some(stuck) => Err(format!("the job never ends: {:#?}", states[stuck])),
        None => Ok(states.len()),
    }
}

const fn budget_of(writes: u8, leaders: (u8, u8), breaks: u8, cancels: u8) -> Budget {
    Budget { writes, source_leaders: leaders.0, target_leaders: leaders.1, breaks, cancels }
}

#[test]
fn migration_is_safe_and_live_in_every_interleaving() {
    for budget in
        [budget_of(1, (1, 0), 0, 0), budget_of(1, (0, 1), 1, 1), budget_of(0, (1, 0), 0, 1)]
    {
        let visited = explore(budget, None).unwrap_or_else(|error| panic!("{budget:?}: {error}"));
        println!("{visited} states with {budget:?}");
        assert!(visited > 1000, "{budget:?} reaches only {visited} states");
    }
}

#[test]
fn every_mutant_is_detected() {
    let table = [
        (Mutant::SkipSeal, budget_of(1, (0, 0), 0, 0)),
        (Mutant::DecideBeforeLastAck, budget_of(0, (0, 0), 0, 0)),
        (Mutant::DropEarly, budget_of(0, (0, 0), 0, 1)),
        (Mutant::ServeEarly, budget_of(0, (0, 0), 0, 1)),
        (Mutant::ReuseOldAttempt, budget_of(1, (1, 0), 0, 0)),
        (Mutant::SkipDeduplication, budget_of(0, (0, 0), 1, 0)),
        (Mutant::UnsealOnTimeout, budget_of(1, (0, 0), 0, 0)),
    ];
    for (mutant, budget) in table {
        let found = explore(budget, Some(mutant));
        assert!(found.is_err(), "mutant {mutant:?} was not detected");
    }
}
