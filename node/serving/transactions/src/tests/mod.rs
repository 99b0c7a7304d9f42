//! Coordinators and participants under a random workload, random delays and random faults.
//!
//! Each shard has two replicas with real engines, and a model of the log. The one that has been
//! deposed keeps serving its streams, but commits nothing.
//!
//! A write appends the number of its operation to a string. The length that an operation sees is
//! thus a version, and the final strings give the order of all writes of each key, as in Kingsbury
//! and Alvaro, "Elle", VLDB 2020.

mod gateways;
mod history;
mod replica;
mod shards;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use quoris_engine::effects::Effect;
use quoris_engine::sessions::SessionChange;
use quoris_engine::transactions::{
    Clones, CommandList, PartCommand, Record, RemoteCall, Scratch, request_id,
};
use quoris_engine::{Engine, Interests, ReadParams, Seeds, Settings, Stamp, VERSION};
use quoris_proto::forwarding::step::Kind;
use quoris_resp::encoded::{bulk, elements, integer};
use quoris_resp::{Writer, encode_command, split_reply};
use quoris_topology::{Address, Change, ClusterId, NodeId, Plan, PlanOptions, ShardId, Topology};
use quoris_types::Slot;
use tokio::time::Instant;

use crate::coordinator::{
    self, Coordinator, CopyJob, CopyResult, Limits, Options, Outcome, Request, Routes,
};
use crate::locks::{Access, LockId, LockSet, LockedKey, Mode, Owner, Target, lock_id};
use crate::participant::{
    Checked, Entry, Lock, Origin, Output, PartRequest, Participant, Reading, Replica, Status, Step,
    StepReply, reply,
};
use crate::{ClientId, TransactionId, decode_shards};

/// Key `index` and queue `index` are on shard `index % 3`.
const KEYS: [&str; 6] = ["{b}0", "{c}1", "{a}2", "{b}3", "{c}4", "{a}5"];
const QUEUES: [&str; 2] = ["{b}queue", "{c}queue"];
/// The length of the number that a write appends.
const DIGITS: usize = 4;
const SEEDS: Seeds = Seeds { hash: [0; 16] };
const ROUND: Duration = Duration::from_millis(10);
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LIMITS: Limits = Limits {
    step_timeout: Duration::from_millis(200),
    request_timeout: Duration::from_secs(1),
    reply_bytes_max: usize::MAX,
};

#[test]
fn transactions_are_atomic_and_serializable_under_random_faults() {
    let cases = [
        "conflict",
        "expired",
        "revoked",
        "aborted",
        "copied",
        "merged copies",
        "popped after blocking",
        "inherited part",
        "lost entry",
        "unknown outcome",
        "resolved by commit",
        "resolved by abort",
    ];
    quoris_tests::seeds::run_each(30, &cases, |seed| {
        let mut world = World::new(seed);
        let fault_interval = world.rng.u8(10..60);
        for _ in 0..500 {
            if world.rng.u8(..fault_interval) == 0 {
                world.inject_fault();
            }
            world.start_operation();
            world.round();
        }
        world.drain();
        // Without faults, only the change of a key wakes a client. It races with the first attempt.
        for _ in 0..4 {
            world.start(0, Form::Pop, 0);
            (0..world.rng.u8(..8)).for_each(|_| world.round());
            world.push();
            world.drain();
        }
        world.check_history();
        world.cases
    });
}

#[test]
fn a_late_attempt_does_not_wait_for_a_hung_shard_beyond_the_request_timeout() {
    let World { topology, now: start, .. } = World::new(1);
    let (mut coordinator, bytes) = (Coordinator::new(1), encode(&["MGET {b} {c}".into()]));
    let options = Options { client: 1, database_count: 1, ..Options::default() };
    let mut request = Request::new(options, bytes.clone().into(), 1);
    request.add_unit(0..bytes.len(), 0, &topology).unwrap();
    let shards = request.find_shards();
    coordinator.submit(request, shards, start);
    let (cx, mut steps) = (Context::from_waker(Waker::noop()), Vec::new());
    for elapsed in (0..).map(|round| round * ROUND) {
        assert!(elapsed <= LIMITS.request_timeout + 2 * LIMITS.step_timeout, "it still waits");
        if elapsed + 5 * ROUND == LIMITS.request_timeout {
            for (shard, id) in steps.drain(..) {
                coordinator.on_reply(shard, id, reply(Status::Conflict), start + elapsed);
            }
        }
        while let Poll::Ready(output) = coordinator.poll(&cx, &LIMITS, start + elapsed) {
            match output {
                coordinator::Output::Send(shard, id, _) => steps.push((shard, id)),
                coordinator::Output::Finished(_, Outcome::TimedOut) => return,
                _ => panic!("the request has ended otherwise"),
            }
        }
    }
}

#[test]
fn runs_of_moves_share_a_transaction_only_if_they_skip_the_same_units() {
    let World { topology, now, .. } = World::new(1);
    let moves = [0, 1, 2].map(|list| encode(&[format!("RPOPLPUSH {{b}}{list} {{c}}{list}")]));
    let unit_bytes = moves[0].len();
    for (second_run, expected_moves) in [(&[0, 2][..], 4), (&[0, 1, 2][..], 2)] {
        let mut coordinator = Coordinator::new(1);
        for (client, run) in [(1, &[0, 2][..]), (2, second_run)] {
            let options =
                Options { client, is_divisible: true, allows_copies: true, ..Options::default() };
            let mut request = Request::new(options, moves.concat().into(), run.len());
            for unit in run {
                request.add_unit(unit * unit_bytes..(unit + 1) * unit_bytes, 0, &topology).unwrap();
            }
            let shards = request.find_shards();
            coordinator.submit(request, shards, now);
        }
        let (cx, mut started_moves) = (Context::from_waker(Waker::noop()), 0);
        while let Poll::Ready(output) = coordinator.poll(&cx, &LIMITS, now) {
            if let coordinator::Output::Send(_, _, Step { kind: Some(Kind::Lock(lock)), .. }) =
                output
            {
                CommandList::for_each(&lock.reads, |read| {
                    started_moves += usize::from(read.args.get(0) == b"LINDEX");
                });
            }
        }
        assert_eq!(started_moves, expected_moves, "{second_run:?}");
    }
}

fn key_lock(name: &[u8]) -> LockId {
    lock_id(Slot::of_key(name), name)
}

fn encode(commands: &[String]) -> Vec<u8> {
    let mut out = Vec::new();
    for words in commands.iter().map(|it| it.split(' ').collect::<Vec<_>>()) {
        encode_command(&mut out, words.into_iter().map(str::as_bytes));
    }
    out
}

/// A replica as its participant sees it.
struct State {
    engine: Engine,
    applied_count: usize,
    is_leader: bool,
    /// The keys of the ordinary writes that it has proposed but not applied.
    writes_in_flight: VecDeque<LockId>,
    /// Decides which grants expire, and which parts must wait for memory.
    rng: RefCell<Rng>,
    expired: RefCell<BTreeSet<TransactionId>>,
}

enum Message {
    Opened,
    Reply(TransactionId, StepReply),
    KeyChanged(LockId),
}

/// The leader's end of a stream, and the messages in transit.
#[derive(Default)]
struct Stream {
    steps: VecDeque<(TransactionId, Step)>,
    messages: VecDeque<Message>,
}

enum Proposal {
    Fence(Origin),
    Write,
    Steps(Entry),
}

struct Node {
    state: State,
    participant: Participant,
    streams: BTreeMap<Origin, Stream>,
    proposals: VecDeque<(Vec<u8>, Proposal)>,
    stalled_until: Instant,
}

impl Node {
    fn close_streams(&mut self, matches: impl Fn(&Origin) -> bool, now: Instant) {
        for (origin, _) in self.streams.extract_if(.., |origin, _| matches(origin)) {
            self.participant.on_stream_closed(origin, now);
        }
    }

    fn send(&mut self, origin: Origin, message: Message) {
        if let Some(stream) = self.streams.get_mut(&origin) {
            stream.messages.push_back(message);
        }
    }
}

struct Shard {
    id: ShardId,
    /// The committed entries.
    log: Vec<(Stamp, Vec<u8>)>,
    nodes: [Node; 2],
    leader: usize,
    /// The answers of other shards that have yet to arrive, with their causal time.
    resolutions: VecDeque<(TransactionId, Record<'static>, u64)>,
}

impl Shard {
    fn leader(&mut self) -> &mut Node {
        &mut self.nodes[self.leader]
    }
}

/// The gateway's end of a stream.
#[derive(Clone, Copy)]
struct Link {
    node: usize,
    origin: Origin,
    is_confirmed: bool,
}

struct Gateway {
    coordinator: Coordinator,
    session: u64,
    /// By shard.
    links: [Option<Link>; 3],
    confirmed_epochs: [u64; 3],
    /// A client runs one operation, whose number is its ID.
    submitted: BTreeSet<ClientId>,
    blocked: BTreeSet<ClientId>,
    jobs: VecDeque<(TransactionId, CopyJob)>,
    stalled_until: Instant,
}

impl Gateway {
    fn new(rng: &mut Rng, now: Instant) -> Self {
        Gateway {
            coordinator: Coordinator::new(rng.u64(..)),
            session: rng.u64(1..),
            links: [None; 3],
            confirmed_epochs: [0; 3],
            submitted: BTreeSet::new(),
            blocked: BTreeSet::new(),
            jobs: VecDeque::new(),
            stalled_until: now,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Multi,
    /// The gateway runs the commands of its first key on a copy.
    MultiWithCopy,
    Pipeline,
    Mget,
    Pop,
}

#[derive(Debug)]
struct Operation {
    form: Form,
    /// The index of each key, and whether it is written.
    keys: Vec<(usize, bool)>,
    started_at: Instant,
    /// When it was reported as executed, and the number of writes that each key then had.
    done: Option<(Instant, Vec<usize>)>,
    has_failed: bool,
}

struct World {
    rng: Rng,
    start: Instant,
    now: Instant,
    topology: Topology,
    shards: Vec<Shard>,
    gateways: Vec<Gateway>,
    scratch: Scratch,
    last_epoch: u64,
    operations: Vec<Operation>,
    /// The causal time at which the home has executed each transaction.
    decided_at_ms: BTreeMap<TransactionId, u64>,
    cases: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut rng, now) = (Rng::with_seed(seed), Instant::now());
        let mut ids = (1..).map(|number| ShardId::new([number; 20]));
        let options = PlanOptions {
            cluster_id: ClusterId::new([1; 20]),
            secret: None,
            replicas_per_shard: 0,
            new_shard_id: &mut || ids.next().unwrap(),
        };
        let address = |it| Address {
            host: format!("10.0.0.{it}"),
            port: 1,
            bus_port: 2,
            ..Address::default()
        };
        let nodes = (1..=3).map(|it| (NodeId::new([it; 20]), address(it))).collect();
        let mut topology = Topology::unformed();
        topology.apply(Change::form(&Plan::new(nodes, options).unwrap()));
        let mut node = |is_leader| Node {
            state: State {
                engine: Engine::new(Settings::default(), SEEDS),
                applied_count: 0,
                is_leader,
                writes_in_flight: VecDeque::new(),
                rng: RefCell::new(rng.fork()),
                expired: RefCell::default(),
            },
            participant: Participant::default(),
            streams: BTreeMap::new(),
            proposals: VecDeque::new(),
            stalled_until: now,
        };
        let shards = topology.shards().iter().map(|it| Shard {
            id: it.id,
            log: Vec::new(),
            nodes: [node(true), node(false)],
            leader: 0,
            resolutions: VecDeque::new(),
        });
        World {
            shards: shards.collect(),
            gateways: (0..3).map(|_| Gateway::new(&mut rng, now)).collect(),
            rng,
            start: now,
            now,
            topology,
            scratch: Scratch::new(SEEDS, None),
            last_epoch: 0,
            operations: Vec::new(),
            decided_at_ms: BTreeMap::new(),
            cases: BTreeSet::new(),
        }
    }

    fn round(&mut self) {
        self.now += ROUND;
        for gateway in 0..self.gateways.len() {
            if self.gateways[gateway].stalled_until <= self.now {
                (0..3).for_each(|shard| self.receive(gateway, shard));
                self.coordinate(gateway);
            }
        }
        for (shard, node) in (0..3).flat_map(|shard| [(shard, 0), (shard, 1)]) {
            if self.shards[shard].nodes[node].stalled_until <= self.now {
                self.participate(shard, node);
            }
        }
    }

    /// Runs until every request is answered, and no lock, part or decision is left.
    fn drain(&mut self) {
        let is_drained = |shard: &mut Shard| {
            let Node { state, participant, proposals, streams, .. } = shard.leader();
            let table = state.engine.transactions();
            (table.prepared().is_empty() && table.decisions().is_empty())
                && (!participant.has_locks() && proposals.is_empty())
                && streams.values().all(|it| it.steps.is_empty())
        };
        for _ in 0..2000 {
            self.round();
            if self.gateways.iter().any(|it| !it.submitted.is_empty())
                || !self.shards.iter_mut().all(is_drained)
            {
                continue;
            }
            if self.gateways.iter().all(|it| it.blocked.is_empty()) {
                return;
            }
            if self.queued_count() == 0 {
                self.push();
            }
        }
        let clients: Vec<_> = self.gateways.iter().map(|it| (&it.submitted, &it.blocked)).collect();
        panic!("the run has not drained; submitted and blocked: {clients:?}");
    }

    fn inject_fault(&mut self) {
        let (gateway, shard, now) =
            (self.rng.usize(..self.gateways.len()), self.rng.usize(..3), self.now);
        let until = now + ROUND * self.rng.u32(..150);
        match self.rng.u8(..10) {
            0 | 1 => self.elect(shard),
            2 => {
                self.elect(shard);
                self.shards[shard].leader().stalled_until = until;
            }
            // The leader still receives the steps in transit.
            3 | 4 => self.lose_stream(gateway, shard),
            5 => self.shards[shard].leader().close_streams(|_| true, now),
            // Its leaders see only that it is silent.
            6 => self.gateways[gateway] = Gateway::new(&mut self.rng, now),
            7 => self.gateways[gateway].stalled_until = until,
            8 => self.shards[shard].leader().stalled_until = until,
            _ => {
                let Gateway { coordinator, submitted, .. } = &mut self.gateways[gateway];
                submitted.first().inspect(|client| coordinator.cancel(**client));
            }
        }
    }
}

/// The number of writes that the reply to `APPEND` or `GET` reflects.
fn version(reply: &[u8]) -> usize {
    integer(reply).map_or(bulk(reply).len(), |length| length as usize) / DIGITS
}
