//! Coordinators and participants under a random workload, random delays and random faults.
//!
//! Each shard has two replicas with real engines, and a model of the log. The one that has been
//! deposed keeps serving its streams, but commits nothing.
//!
//! A write appends the number of its operation to a string. The length that an operation sees is
//! thus a version, and the final strings give the order of all writes of each key, as in Kingsbury
//! and Alvaro, "Elle", VLDB 2020.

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

impl State {
    fn run_reads(&self, commands: &[u8]) -> Vec<u8> {
        let mut replies = Vec::new();
        CommandList::for_each(commands, |PartCommand { db, protocol, args }| {
            let params =
                ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed: 0, updates_access: false };
            let command = self.engine.resolve(&args).unwrap();
            self.engine
                .read(params, command, args, &mut Writer::new(&mut replies, protocol))
                .unwrap();
        });
        replies
    }
}

impl Replica for State {
    fn lock_set(&self, keys: &[u8]) -> LockSet {
        LockedKey::decode_all(keys).map(|it| (Target::Key(key_lock(it.name)), it.mode)).collect()
    }

    fn read(
        &self,
        (_, id): (Origin, TransactionId),
        lock: &Lock,
        locks: &LockSet,
        _is_extension: bool,
        follows_barrier: bool,
    ) -> Checked<Option<Reading>> {
        if !self.writes_in_flight.is_empty() && !follows_barrier {
            return Ok(None);
        }
        assert!(!self.writes_in_flight.iter().any(|it| locks.covers(*it)), "{id} misses a write");
        let is_stale = LockedKey::decode_all(&lock.keys).any(|it| it.mode == Mode::Shared)
            && self.rng.borrow_mut().u8(..20) == 0;
        let mut expired = self.expired.borrow_mut();
        let _ = if is_stale { expired.insert(id) } else { expired.remove(&id) };
        Ok(Some(Reading {
            replies: self.run_reads(&lock.reads).into(),
            time_ms: self.applied_time_ms(),
            valid_until_ms: if is_stale { 0 } else { u64::MAX },
        }))
    }

    fn call(
        &self,
        _: (Origin, TransactionId),
        _: &Lock,
        _: &RemoteCall,
        _: &mut Clones,
    ) -> Checked<bytes::Bytes> {
        unreachable!("all values are small");
    }

    fn has_lease(&self) -> bool {
        self.is_leader && self.rng.borrow_mut().u8(..8) > 0
    }

    fn applied_time_ms(&self) -> u64 {
        self.engine.last_stamp().now_ms
    }

    fn admit(&self, _: &Lock, _: &PartRequest, _: u64, _: bool) -> Checked<Option<u64>> {
        match self.rng.borrow_mut().u8(..40) {
            0 => Err(reply(Status::Unavailable)),
            number => Ok((number > 3).then_some(1)),
        }
    }

    fn inherited_bytes(&self, _: &[u8]) -> u64 {
        1
    }

    fn outcome(&self, session: u64, id: TransactionId) -> StepReply {
        match self.engine.sessions().find(session, id) {
            Some(it) => {
                StepReply { data: it.replies.clone().map(Into::into), ..reply(Status::Executed) }
            }
            None if self.engine.transactions().prepared().contains_key(&id) => {
                reply(Status::Prepared)
            }
            None => reply(Status::Aborted),
        }
    }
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

    /// The other replica takes over with some of the leader's proposals.
    fn elect(&mut self, at: usize) {
        let shard = &mut self.shards[at];
        let mut proposals = std::mem::take(&mut shard.leader().proposals);
        proposals.truncate(self.rng.usize(..=proposals.len()));
        shard.leader().state.is_leader = false;
        shard.leader = 1 - shard.leader;
        shard.resolutions.clear();
        proposals.into_iter().for_each(|(payload, _)| self.commit(at, payload));
        self.commit(at, Vec::new());
        let Node { state, participant, streams, proposals, .. } = self.shards[at].leader();
        state.is_leader = true;
        (*streams, *proposals, state.writes_in_flight) = Default::default();
        participant.reset(state.engine.transactions().prepared().iter(), state, self.now);
        self.cases.extend(participant.has_locks().then_some("inherited part"));
    }

    /// Commits an entry, and applies the log on the leader. The clocks of the shards differ.
    fn commit(&mut self, at: usize, payload: Vec<u8>) {
        let Shard { log, nodes, leader, .. } = &mut self.shards[at];
        let Node { state, participant, .. } = &mut nodes[*leader];
        let now_ms = (self.now - self.start).as_millis() as u64 + 5000 * at as u64;
        log.push((Stamp { now_ms, seed: 0, engine_version: VERSION }, payload));
        for (stamp, payload) in &log[std::mem::replace(&mut state.applied_count, log.len())..] {
            let mut entry = state
                .engine
                .begin_entry(*stamp, Interests { touched: true, ..Interests::default() });
            assert_eq!(entry.run_payload(payload), Ok(0));
            for effect in entry.finish().list {
                match effect {
                    Effect::Touched { key, .. } => participant.on_key_changed(Some(key_lock(&key))),
                    Effect::PartExecuted { id, .. } => {
                        let time_ms = state.engine.causal_time_ms();
                        let decided_at_ms = *self.decided_at_ms.entry(id).or_insert(time_ms);
                        assert!(time_ms >= decided_at_ms, "a part precedes its decision");
                    }
                    _ => {}
                }
            }
        }
    }

    /// Does the work of one replica.
    fn participate(&mut self, at: usize, index: usize) {
        let now = self.now;
        if index == self.shards[at].leader {
            while self.rng.u8(..3) > 0
                && let Some((payload, proposal)) = self.shards[at].leader().proposals.pop_front()
            {
                // Raft can refuse an entry, or lose track of one that commits.
                let is_lost = matches!(proposal, Proposal::Steps(_)) && self.rng.u8(..30) == 0;
                if !is_lost || self.rng.bool() {
                    self.commit(at, payload);
                }
                let node = self.shards[at].leader();
                match proposal {
                    Proposal::Steps(entry) if is_lost => {
                        self.cases.insert("lost entry");
                        node.participant.on_lost(entry);
                    }
                    Proposal::Fence(origin) => node.send(origin, Message::Opened),
                    Proposal::Write => _ = node.state.writes_in_flight.pop_front(),
                    Proposal::Steps(entry) => node.participant.on_applied(entry, &node.state, now),
                }
            }
            self.resolve(at);
        } else if self.rng.u8(..40) == 0 {
            self.shards[at].nodes[index].close_streams(|_| true, now);
        }
        let node = &mut self.shards[at].nodes[index];
        for (origin, stream) in &mut node.streams {
            while self.rng.u8(..4) > 0
                && let Some((id, step)) = stream.steps.pop_front()
            {
                node.participant.on_step((*origin, id), step, None, &node.state, now);
            }
        }
        if self.rng.u8(..10) == 0 {
            node.participant.tick(now, LOCK_TIMEOUT);
        }
        while let Some(output) = node.participant.poll(&node.state, now) {
            match output {
                Output::Reply(origin, id, reply) => {
                    match reply.status() {
                        Status::Conflict => _ = self.cases.insert("conflict"),
                        Status::Expired => _ = self.cases.insert("expired"),
                        Status::Revoked => _ = self.cases.insert("revoked"),
                        Status::Aborted => _ = self.cases.insert("aborted"),
                        Status::Unlocked | Status::Prepared | Status::Executed => {
                            assert!(!node.state.expired.borrow().contains(&id), "{id} has expired");
                            assert!(node.state.is_leader, "a deposed leader has validated {id}");
                        }
                        _ => {}
                    }
                    let causal_time_ms = node.state.engine.causal_time_ms();
                    node.send(origin, Message::Reply(id, StepReply { causal_time_ms, ..reply }));
                }
                Output::KeyChanged(origin, key) => node.send(origin, Message::KeyChanged(key)),
                // The client has left, so a tick must release its locks.
                Output::Resume(_) => {}
            }
        }
        if node.state.is_leader {
            node.participant
                .check_invariants(node.state.engine.transactions().prepared(), &node.state);
        }
        if node.participant.has_entry() && node.proposals.len() < 3 {
            let (entry, mut payload) = (node.participant.take_entry(), Vec::new());
            if !entry.records.is_empty() {
                Record::Time(entry.causal_time_ms).encode(&mut payload);
                payload.extend_from_slice(&entry.records);
            }
            node.proposals.push_back((payload, Proposal::Steps(entry)));
        }
    }

    /// Asks other shards about the parts and decisions. That must be safe before they are overdue.
    fn resolve(&mut self, at: usize) {
        while self.rng.u8(..3) == 0
            && let Some((id, record, time_ms)) = self.shards[at].resolutions.pop_front()
        {
            self.shards[at].leader().participant.resolve(id, record, time_ms);
        }
        if self.rng.u8(..25) > 0 {
            return;
        }
        let leaders = || self.shards.iter().map(|it| (it.id, &it.nodes[it.leader]));
        let table = leaders().nth(at).unwrap().1.state.engine.transactions();
        let parts = table.prepared().iter().map(|(id, it)| (*id, &it.peers, Record::Abort(*id)));
        let decisions =
            table.decisions().iter().map(|(&id, it)| (id, it, Record::Forget { id, session: 0 }));
        let mut resolutions = Vec::new();
        for (id, peers, if_unknown) in parts.chain(decisions) {
            let peers =
                || leaders().filter(|it| decode_shards(peers).any(|id| id == it.0)).map(|it| it.1);
            let time_ms = peers().map(|it| it.state.engine.causal_time_ms()).max().unwrap();
            if peers().any(|it| it.state.engine.transactions().decisions().contains_key(&id)) {
                self.cases.insert("resolved by commit");
                resolutions.push((id, Record::Commit(id), time_ms));
            } else if peers().all(|it| !it.participant.has_transaction(id)) {
                self.cases.extend((if_unknown == Record::Abort(id)).then_some("resolved by abort"));
                resolutions.push((id, if_unknown, time_ms));
            }
        }
        self.shards[at].resolutions.extend(resolutions);
    }

    fn lose_stream(&mut self, gateway: usize, shard: usize) {
        let Gateway { coordinator, links, .. } = &mut self.gateways[gateway];
        if links[shard].take().is_some_and(|it| it.is_confirmed) {
            coordinator.on_stream_lost(self.shards[shard].id, self.now);
        }
    }

    /// Opens a gateway's stream to a shard, or handles the messages on it.
    fn receive(&mut self, index: usize, at: usize) {
        let (gateway, shard, now) = (&mut self.gateways[index], &mut self.shards[at], self.now);
        let (coordinator, session) = (&mut gateway.coordinator, gateway.session);
        let Some(link) = &mut gateway.links[at] else {
            self.last_epoch += 1;
            let (epoch, previous_epoch) = (self.last_epoch, gateway.confirmed_epochs[at]);
            let (outstanding, mut payload) =
                (coordinator.in_doubt(shard.id).map(request_id).collect(), Vec::new());
            SessionChange::Open { session, epoch, previous_epoch, outstanding }
                .encode(&mut payload);
            let (origin, leader) = (Origin { session, epoch }, shard.leader());
            leader.close_streams(|it| it.session == session, now);
            leader.streams.insert(origin, Stream::default());
            leader.proposals.push_back((payload, Proposal::Fence(origin)));
            gateway.links[at] = Some(Link { node: shard.leader, origin, is_confirmed: false });
            return;
        };
        let Some(stream) = shard.nodes[link.node].streams.get_mut(&link.origin) else {
            return self.lose_stream(index, at);
        };
        while self.rng.u8(..4) > 0
            && let Some(message) = stream.messages.pop_front()
        {
            match message {
                Message::Opened => {
                    (link.is_confirmed, gateway.confirmed_epochs[at]) = (true, link.origin.epoch);
                    coordinator.on_stream_opened(shard.id);
                }
                Message::Reply(id, reply) => coordinator.on_reply(shard.id, id, reply, now),
                Message::KeyChanged(key) => coordinator.on_key_changed(Some(key)),
            }
        }
    }

    /// Carries out the actions of a coordinator.
    fn coordinate(&mut self, index: usize) {
        use coordinator::Output::{Compute, Finished, Send, TimedOut, Wake};
        if self.rng.bool()
            && let Some((id, job)) = self.gateways[index].jobs.pop_front()
        {
            let result = self.compute(&job);
            let routes = Routes { topology: &self.topology, connected: &[] };
            self.gateways[index].coordinator.on_computed(id, Ok(result), routes, self.now);
        }
        let cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(output) =
            self.gateways[index].coordinator.poll(&cx, &LIMITS, self.now)
        {
            let gateway = &mut self.gateways[index];
            match output {
                Send(shard, id, step) => {
                    let at = self.shards.iter().position(|it| it.id == shard).unwrap();
                    if let Some(link) = gateway.links[at].filter(|it| it.is_confirmed)
                        && let Some(stream) =
                            self.shards[at].nodes[link.node].streams.get_mut(&link.origin)
                    {
                        stream.steps.push_back((id, step));
                    }
                }
                Compute(id, job) => gateway.jobs.push_back((id, job)),
                Wake(client) if gateway.blocked.remove(&client) => self.submit(index, client, true),
                Wake(_) | TimedOut(_) => {}
                Finished(request, outcome) => self.finish(index, &request.options, outcome),
            }
        }
        let Gateway { coordinator, submitted, .. } = &self.gateways[index];
        coordinator.check_invariants(&submitted.iter().copied().collect::<Vec<_>>());
    }

    fn compute(&mut self, job: &CopyJob) -> CopyResult {
        let (engine, mut replies) = (&self.shards[0].nodes[0].state.engine, Vec::new());
        let stamp = Stamp { now_ms: job.time_ms, seed: 0, engine_version: VERSION };
        self.scratch.begin(engine.settings(), stamp, &job.keys, 1 << 20, None);
        for unit in &job.units {
            CommandList::for_each(&unit.commands, |PartCommand { db, protocol, args }| {
                let (command, mut reply) =
                    (engine.resolve(&args).unwrap(), Writer::new(&mut replies, protocol));
                self.scratch.run((db, None), command, args, &mut reply).unwrap();
            });
        }
        self.cases.insert(if job.units.len() > 1 { "merged copies" } else { "copied" });
        CopyResult { replies, changes: self.scratch.finish(&job.keys).0, allows_oom: false }
    }

    fn start_operation(&mut self) {
        let gateway = self.rng.usize(..self.gateways.len());
        let (form, key_count) = match self.rng.u8(..24) {
            0 if self.queued_count() == 0 => return self.push(),
            1..=3 => (Form::Pipeline, 1),
            _ if self.gateways[gateway].submitted.len() >= 3 => return,
            4 | 5 if self.gateways[gateway].blocked.len() < 2 => (Form::Pop, 0),
            6 | 16 => (Form::MultiWithCopy, 2),
            7 | 8 => (Form::Pipeline, 3),
            9..=11 => (Form::Mget, self.rng.usize(2..=4)),
            12..=15 => (Form::Multi, self.rng.usize(2..=3)),
            _ => return,
        };
        self.start(gateway, form, key_count);
    }

    fn start(&mut self, gateway: usize, form: Form, key_count: usize) {
        let (number, mut keys) = (self.operations.len(), (0..KEYS.len()).collect::<Vec<_>>());
        self.rng.shuffle(&mut keys);
        let keys =
            keys[..key_count].iter().map(|key| (*key, form != Form::Mget && self.rng.u8(..3) > 0));
        self.operations.push(Operation {
            form,
            keys: keys.collect(),
            started_at: self.now,
            done: None,
            has_failed: false,
        });
        let &[(key, writes)] = &self.operations[number].keys[..] else {
            return self.submit(gateway, number as ClientId, false);
        };
        // An ordinary request runs on the leader.
        let command = self.commands(number).remove(0);
        if let Some(reply) = self.run_ordinary(key % 3, KEYS[key], command, writes) {
            self.operations[number].done = Some((self.now, vec![version(&reply)]));
        }
    }

    fn push(&mut self) {
        let at = self.rng.usize(..QUEUES.len());
        self.run_ordinary(at, QUEUES[at], format!("RPUSH {} element", QUEUES[at]), true);
    }

    /// Runs a command unless its key is locked. Returns the reply to a read.
    fn run_ordinary(
        &mut self,
        at: usize,
        key: &str,
        command: String,
        writes: bool,
    ) -> Option<Vec<u8>> {
        let (node, owner) = (self.shards[at].leader(), Owner::Client(self.rng.u64(..3)));
        let lock = (Target::Key(key_lock(key.as_bytes())), Mode::exclusive_if(writes));
        let access = node.participant.request(owner, LockSet::from_iter([lock]), self.now);
        (access == Access::Granted).then_some(())?;
        node.participant.release(owner, self.now);
        if writes {
            node.state.writes_in_flight.push_back(key_lock(key.as_bytes()));
            node.proposals.push_back((encode(&[command]), Proposal::Write));
            return None;
        }
        Some(node.state.run_reads(&encode(&[command])))
    }

    fn commands(&self, number: usize) -> Vec<String> {
        let Operation { form, keys, .. } = &self.operations[number];
        let names = keys.iter().map(|it| KEYS[it.0]);
        let access = |(name, (_, writes))| {
            if writes { format!("APPEND {name} {number:0DIGITS$}") } else { format!("GET {name}") }
        };
        let accesses = names.clone().zip(keys.iter().copied()).map(access);
        match form {
            Form::Pop => vec![format!("BLPOP {} 0", QUEUES.join(" "))],
            Form::Mget => vec![format!("MGET {}", names.collect::<Vec<_>>().join(" "))],
            Form::Pipeline => accesses.collect(),
            Form::Multi | Form::MultiWithCopy => {
                let copy = names.take(usize::from(*form == Form::MultiWithCopy));
                let copy = copy.map(|name| format!("COPY {name} {{a}}copy REPLACE"));
                ["MULTI".into()]
                    .into_iter()
                    .chain(accesses)
                    .chain(copy)
                    .chain(["EXEC".into()])
                    .collect()
            }
        }
    }

    /// Submits an operation, which fails if one of its shards has no stream.
    fn submit(&mut self, index: usize, client: ClientId, has_blocked: bool) {
        let bytes = encode(&self.commands(client as usize));
        let (operation, gateway) =
            (&mut self.operations[client as usize], &mut self.gateways[index]);
        let is_divisible = operation.form == Form::Pipeline;
        let blocks_since = (operation.form == Form::Pop).then_some(operation.started_at);
        let options = Options {
            client,
            is_divisible,
            blocks_since,
            has_blocked,
            database_count: 1,
            ..Options::default()
        };
        let (mut request, mut start) = (Request::new(options, bytes.clone().into(), 1), 0);
        while let Some((command, _)) = split_reply(&bytes[start..]) {
            let end = if is_divisible { start + command.len() } else { bytes.len() };
            request.add_unit(std::mem::replace(&mut start, end)..end, 0, &self.topology).unwrap();
        }
        let (shards, mut links) = (request.find_shards(), self.shards.iter().zip(gateway.links));
        if links
            .all(|(it, link)| !shards.contains(&it.id) || link.is_some_and(|it| it.is_confirmed))
        {
            gateway.submitted.insert(client);
            gateway.coordinator.submit(request, shards, self.now);
        } else {
            operation.has_failed = true;
            gateway.coordinator.stop_waiting(client);
        }
    }

    fn finish(&mut self, index: usize, options: &Options, outcome: Outcome) {
        let (operation, gateway) =
            (&mut self.operations[options.client as usize], &mut self.gateways[index]);
        assert!(gateway.submitted.remove(&options.client), "a request gets one outcome");
        match outcome {
            Outcome::Done { replies, .. } => {
                let mut replies = replies.expect("the replies are small");
                if operation.form == Form::Pipeline {
                    replies.splice(..0, *b"*3\r\n");
                }
                let versions: Vec<_> =
                    elements(&replies).take(operation.keys.len()).map(version).collect();
                assert_eq!(versions.len(), operation.keys.len());
                operation.done = Some((self.now, versions));
                self.cases.extend(options.has_blocked.then_some("popped after blocking"));
            }
            Outcome::Blocked(_) => _ = gateway.blocked.insert(options.client),
            Outcome::Unknown => {
                // The model has no disaster, so only a stream that stays lost leaves doubt.
                assert!(self.now - operation.started_at >= LIMITS.request_timeout, "{operation:?}");
                self.cases.insert("unknown outcome");
            }
            Outcome::Rejected(_, error) => panic!("{operation:?} was rejected: {error}"),
            _ => operation.has_failed = true,
        }
    }

    fn read(&self, at: usize, command: String) -> Vec<u8> {
        self.shards[at].nodes[self.shards[at].leader].state.run_reads(&encode(&[command]))
    }

    fn queued_count(&self) -> usize {
        let length = |at| integer(&self.read(at, format!("LLEN {}", QUEUES[at]))).unwrap();
        (0..QUEUES.len()).map(length).sum::<i64>() as usize
    }

    fn check_history(&self) {
        let operations = &self.operations;
        let entries = self.shards.iter().flat_map(|it| &it.log);
        let pushed = entries.filter(|it| it.1.starts_with(b"*3\r\n$5\r\nRPUSH")).count();
        let pops = || operations.iter().filter(|it| it.form == Form::Pop && !it.has_failed);
        let possible = pops().filter(|it| it.done.is_some()).count()..=pops().count();
        assert!(possible.contains(&(pushed - self.queued_count())), "each pop takes one element");

        let writers_of = |key: usize| {
            let value = self.read(key % 3, format!("GET {}", KEYS[key]));
            let numbers = bulk(&value).chunks(DIGITS).map(|it| str::from_utf8(it).unwrap().parse());
            numbers.collect::<Result<Vec<usize>, _>>().unwrap()
        };
        let writers: Vec<_> = (0..KEYS.len()).map(writers_of).collect();
        // The first operation of each pair precedes the second.
        let mut order: Vec<_> =
            writers.iter().flat_map(|it| it.windows(2)).map(|it| (it[0], it[1])).collect();
        for (number, operation) in operations.iter().enumerate() {
            let written = operation.keys.iter().filter(|it| it.1);
            let counts: Vec<_> = written
                .map(|it| writers[it.0].iter().filter(|it| **it == number).count())
                .collect();
            let is_everywhere = |count| counts.iter().all(|it| *it == count);
            assert!(
                is_everywhere(1) && !operation.has_failed
                    || is_everywhere(0) && operation.done.is_none(),
                "{number} was executed {counts:?} times: {operation:?}"
            );
            let versions = operation.done.iter().flat_map(|it| &it.1);
            for (&(key, writes), &version) in operation.keys.iter().zip(versions) {
                let previous = writers[key][..version].last().copied();
                if writes {
                    assert_eq!(previous, Some(number), "a wrong reply: {operation:?}");
                } else {
                    order.extend(previous.map(|it| (it, number)));
                    order.extend(writers[key].get(version).map(|it| (number, *it)));
                }
            }
        }
        // Finds the earliest instant at which each operation can have taken effect.
        let mut instants: Vec<_> = operations.iter().map(|it| it.started_at).collect();
        for pass in 0.. {
            let before = instants.clone();
            for &(first, second) in &order {
                instants[second] = instants[second].max(instants[first] + Duration::from_nanos(1));
            }
            if instants == before {
                break;
            }
            assert!(pass < operations.len(), "the history is not serializable");
        }
        for (operation, instant) in operations.iter().zip(instants) {
            let is_in_time = operation.done.as_ref().is_none_or(|it| instant < it.0 + ROUND);
            assert!(is_in_time, "the order contradicts real time: {operation:?}");
        }
    }
}

/// The number of writes that the reply to `APPEND` or `GET` reflects.
fn version(reply: &[u8]) -> usize {
    integer(reply).map_or(bulk(reply).len(), |length| length as usize) / DIGITS
}
