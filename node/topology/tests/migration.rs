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
use quoris_topology::migration::{Mark, Order, Phase, Side, SourceDuty, Step, TargetDuty};
use quoris_topology::{JobId, Migration, ShardId};

/// A deliberate protocol bug that the model check must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    /// The source keeps serving while the decision is made.
    ForgetTheSeal,
    /// The decision is proposed while chunks are still unacknowledged.
    DecideBeforeTheTail,
    /// The source deletes the slot when everything has been sent.
    DropEarly,
    /// The target serves the slot when everything has arrived.
    ServeEarly,
    /// A new source leader seals and decides without knowing what was sent.
    TakeOverBlindly,
    /// The target applies retransmitted chunks twice.
    IgnoreNumbers,
    /// The source resumes serving when the decision is delayed.
    LoseHeart,
}

/// The remaining number of client writes and of each kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Luck {
    writes: u8,
    source_leaders: u8,
    target_leaders: u8,
    breaks: u8,
    cancels: u8,
}

/// One state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    luck: Luck,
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
    mark: Mark,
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
    mark: Mark,
    serves: bool,
    /// The versions of the pieces that the value consists of.
    value: Vec<u8>,
    /// The sequence number of the last chunk applied. `None` after a leader change.
    parcels: Option<u8>,
    view: Migration,
}

const PIECES: u8 = 2;

/// Receives a mutation that produces a successor state.
type Then<'a> = &'a mut dyn FnMut(&dyn Fn(&mut World));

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

impl World {
    fn new(luck: Luck) -> Self {
        let (from, to) = (ShardId::new([1; 20]), ShardId::new([2; 20]));
        let order = Order { id: JobId::new([3; 20]), slots: Vec::new(), from, to };
        let job = Migration::new(&order, Vec::new(), 0);
        let leader = Sender { name: 1, view: job.clone(), export: None };
        let source = Source { mark: Mark::None, is_dropped: false, leader, deposed: None };
        let (mark, value, view) = (Mark::None, Vec::new(), job.clone());
        let target = Target { mark, serves: false, value, parcels: None, view };
        World { luck, job, proposals: Vec::new(), written: 1, source, target }
    }

    fn source_serves(&self) -> bool {
        self.source.mark == Mark::None && !self.source.is_dropped
    }

    /// Returns the safety invariant that this state violates, if any.
    fn broken_promise(&self) -> Option<&'static str> {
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
    fn next(&self, mistake: Option<Mistake>) -> Vec<World> {
        let mut next = Vec::new();
        let mut then = |change: &dyn Fn(&mut World)| {
            let mut world = self.clone();
            change(&mut world);
            if world != *self {
                next.push(world);
            }
        };
        self.clients(&mut then);
        self.topology(&mut then);
        self.misfortunes(&mut then);
        self.source_steps(mistake, &mut then);
        self.target_steps(mistake, &mut then);
        next
    }

    fn clients(&self, then: Then<'_>) {
        if self.luck.writes == 0 {
            return;
        }
        if self.source_serves() || self.target.serves {
            then(&|world| {
                world.luck.writes -= 1;
                world.written += 1;
                if world.target.serves {
                    world.target.value = vec![world.written; usize::from(PIECES)];
                }
            });
        }
    }

    fn topology(&self, then: Then<'_>) {
        for at in 0..self.proposals.len() {
            then(&|world| {
                let step = world.proposals.remove(at);
                let _ = world.job.take(step, 0);
            });
        }
        then(&|world| world.source.leader.learn(&self.job));
        then(&|world| {
            if let Some(deposed) = &mut world.source.deposed {
                deposed.learn(&self.job);
            }
        });
        then(&|world| world.target.view = self.job.clone());
    }

    fn misfortunes(&self, then: Then<'_>) {
        if self.luck.cancels > 0 {
            then(&|world| {
                world.luck.cancels -= 1;
                world.propose(Step::Cancel { reason: String::new() });
            });
        }
        if self.luck.breaks > 0 {
            then(&|world| {
                world.luck.breaks -= 1;
                if let Some(export) = &mut world.source.leader.export {
                    export.on_stream = 0;
                }
            });
        }
        // A new leader's topology may be older than its predecessor's.
        let unaware = World::new(self.luck).job;
        if self.luck.target_leaders > 0 {
            then(&|world| {
                world.luck.target_leaders -= 1;
                world.target.view = unaware.clone();
                world.target.parcels = None;
            });
        }
        if self.luck.source_leaders > 0 {
            for goes_on in [false, true] {
                then(&|world| {
                    world.luck.source_leaders -= 1;
                    let name = world.source.leader.name + 1;
                    let leader = Sender { name, view: unaware.clone(), export: None };
                    let deposed = std::mem::replace(&mut world.source.leader, leader);
                    world.source.deposed = goes_on.then_some(deposed);
                });
            }
        }
    }

    fn source_steps(&self, mistake: Option<Mistake>, then: Then<'_>) {
        let Source { mark, leader, .. } = &self.source;
        let view = &leader.view;
        let is_blind = mistake == Some(Mistake::TakeOverBlindly) && view.attempt > 0;
        let carries = leader.export.is_some() || is_blind;
        match view.source_duty(*mark, carries) {
            SourceDuty::Begin => then(&|world| {
                let (attempt, reason) = (view.attempt + 1, String::new());
                world.propose(Step::Begin { attempt, carrier: leader.name, reason });
            }),
            SourceDuty::Carry if leader.export.is_none() => then(&|world| {
                let mut export = Export::new(view.attempt);
                (export.version, export.pieces) = (world.written, PIECES);
                world.source.leader.export = Some(export);
            }),
            SourceDuty::Carry => {
                let export = leader.export.as_ref().expect("the leader owns the attempt");
                if *mark == Mark::None && export.has_sent(self.written) {
                    then(&|world| world.source.mark = Mark::Sealed(view.attempt));
                }
            }
            SourceDuty::Unseal => then(&|world| world.source.mark = Mark::None),
            SourceDuty::Drop => then(&|world| world.source.drop_slot()),
            SourceDuty::Settle => then(&|world| {
                world.job.settle(Side::Source);
            }),
            SourceDuty::Wait | SourceDuty::Rest => {}
        }
        if mistake == Some(Mistake::LoseHeart) && matches!(mark, Mark::Sealed(_)) {
            then(&|world| world.source.mark = Mark::None);
        }
        if mistake == Some(Mistake::DropEarly) && self.may_decide(leader, None) {
            then(&|world| world.source.drop_slot());
        }
        self.sending(mistake, then, |world| Some(&mut world.source.leader));
        self.sending(mistake, then, |world| world.source.deposed.as_mut());
    }

    /// Steps that a leader takes as long as it believes it leads. They need no entry in the
    /// source's log.
    fn sending(
        &self,
        mistake: Option<Mistake>,
        then: Then<'_>,
        who: fn(&mut World) -> Option<&mut Sender>,
    ) {
        let mut copy = self.clone();
        let Some(sender) = who(&mut copy) else { return };
        let Some(export) = &sender.export else { return };
        let with = |world: &mut World, change: &dyn Fn(&mut Export)| {
            let export = who(world).and_then(|sender| sender.export.as_mut());
            change(export.expect("the export was checked above"));
        };
        if !export.has_sent(self.written) && export.unconfirmed.len() < 2 && !self.source.is_dropped
        {
            then(&|world| with(world, &|export| export.send(self.written)));
        }
        let is_staged = self.target.mark == Mark::Staged(export.attempt);
        let Some(parcels) = self.target.parcels.filter(|_| is_staged) else {
            let (attempt, carrier) = (export.attempt + 1, sender.name);
            if is_staged && sender.view.attempt == export.attempt {
                let reason = String::new();
                then(&|world| {
                    world.propose(Step::Begin { attempt, carrier, reason: reason.clone() });
                });
            }
            return;
        };
        if usize::from(export.on_stream) < export.unconfirmed.len() {
            let parcel = export.unconfirmed[usize::from(export.on_stream)];
            let number = export.confirmed + export.on_stream + 1;
            then(&|world| {
                with(world, &|export| export.on_stream += 1);
                world.target.take_in(number, parcel, mistake);
            });
        }
        if parcels > export.confirmed {
            let received = parcels - export.confirmed;
            then(&|world| {
                with(world, &|export| {
                    let received = received.min(export.unconfirmed.len() as u8);
                    export.confirmed += received;
                    export.on_stream = export.on_stream.saturating_sub(received);
                    export.unconfirmed.drain(..usize::from(received));
                });
            });
        }
        if self.may_decide(sender, mistake) {
            let attempt = export.attempt;
            then(&|world| world.propose(Step::Move { attempt, keys: 0, bytes: 0 }));
        }
    }

    fn may_decide(&self, sender: &Sender, mistake: Option<Mistake>) -> bool {
        let Some(export) = &sender.export else { return false };
        let is_sealed = self.source.mark == Mark::Sealed(export.attempt);
        (is_sealed || mistake == Some(Mistake::ForgetTheSeal))
            && export.has_sent(self.written)
            && (export.unconfirmed.is_empty() || mistake == Some(Mistake::DecideBeforeTheTail))
    }

    fn target_steps(&self, mistake: Option<Mistake>, then: Then<'_>) {
        let Target { mark, view, .. } = &self.target;
        match view.target_duty(*mark) {
            TargetDuty::Stage => then(&|world| {
                let target = &mut world.target;
                target.mark = Mark::Staged(view.attempt);
                target.value.clear();
                target.parcels = Some(0);
            }),
            TargetDuty::Serve => then(&|world| world.target.serve()),
            TargetDuty::Discard => then(&|world| {
                world.target.mark = Mark::None;
                world.target.value.clear();
            }),
            TargetDuty::Settle => then(&|world| {
                world.job.settle(Side::Target);
            }),
            TargetDuty::Keep if mistake == Some(Mistake::ServeEarly) => {
                if self.may_decide(&self.source.leader, None) {
                    then(&|world| world.target.serve());
                }
            }
            TargetDuty::Wait | TargetDuty::Keep | TargetDuty::Rest => {}
        }
    }
}

impl Source {
    fn drop_slot(&mut self) {
        (self.mark, self.is_dropped) = (Mark::None, true);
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
    fn take_in(&mut self, number: u8, (version, piece): (u8, u8), mistake: Option<Mistake>) {
        let last = self.parcels.expect("the stream is refused otherwise");
        if number != last + 1 && mistake != Some(Mistake::IgnoreNumbers) {
            return;
        }
        self.parcels = Some(last.max(number));
        if piece == 0 {
            self.value.clear();
        }
        self.value.push(version);
    }

    fn serve(&mut self) {
        (self.mark, self.serves) = (Mark::None, true);
    }
}

/// Explores all reachable states breadth-first and returns their number.
fn explore(luck: Luck, mistake: Option<Mistake>) -> Result<usize, String> {
    let mut worlds: IndexSet<World, BuildHasherDefault<DefaultHasher>> = IndexSet::default();
    let mut ways: Vec<(usize, usize)> = Vec::new();
    worlds.insert(World::new(luck));
    let mut at = 0;
    while at < worlds.len() {
        for world in worlds[at].next(mistake) {
            if let Some(broken) = world.broken_promise() {
                return Err(format!("{broken}: {world:#?}"));
            }
            ways.push((worlds.insert_full(world).0, at));
        }
        at += 1;
    }
    // Liveness: search backwards from the final states. Any state not reached is stuck.
    ways.sort_unstable();
    let mut reaches: Vec<bool> = worlds.iter().map(World::is_over).collect();
    let mut open: Vec<usize> = (0..worlds.len()).filter(|at| reaches[*at]).collect();
    while let Some(to) = open.pop() {
        let first = ways.partition_point(|way| way.0 < to);
        for (_, from) in ways[first..].iter().take_while(|way| way.0 == to) {
            if !std::mem::replace(&mut reaches[*from], true) {
                open.push(*from);
            }
        }
    }
    match reaches.iter().position(|reaches| !reaches) {
        Some(stuck) => Err(format!("the job never ends: {:#?}", worlds[stuck])),
        None => Ok(worlds.len()),
    }
}

const fn luck(writes: u8, leaders: (u8, u8), breaks: u8, cancels: u8) -> Luck {
    Luck { writes, source_leaders: leaders.0, target_leaders: leaders.1, breaks, cancels }
}

#[test]
fn a_slot_has_one_owner_and_loses_nothing_whatever_happens() {
    for luck in [luck(1, (1, 0), 0, 0), luck(1, (0, 1), 1, 1), luck(0, (1, 0), 0, 1)] {
        let visited = explore(luck, None).unwrap_or_else(|problem| panic!("{luck:?}: {problem}"));
        println!("{visited} states with {luck:?}");
        assert!(visited > 1000, "{luck:?} reaches only {visited} states");
    }
}

#[test]
fn every_part_of_the_protocol_is_needed() {
    let table = [
        (Mistake::ForgetTheSeal, luck(1, (0, 0), 0, 0)),
        (Mistake::DecideBeforeTheTail, luck(0, (0, 0), 0, 0)),
        (Mistake::DropEarly, luck(0, (0, 0), 0, 1)),
        (Mistake::ServeEarly, luck(0, (0, 0), 0, 1)),
        (Mistake::TakeOverBlindly, luck(1, (1, 0), 0, 0)),
        (Mistake::IgnoreNumbers, luck(0, (0, 0), 1, 0)),
        (Mistake::LoseHeart, luck(1, (0, 0), 0, 0)),
    ];
    for (mistake, luck) in table {
        let found = explore(luck, Some(mistake));
        assert!(found.is_err(), "mutant {mistake:?} was not detected");
    }
}
