//! A gateway and its leaders under a random workload, random delays and random faults.
//!
//! The session tables are those of real engines. The commands are a model: each unit has a number,
//! and is `NAME {TAG}NUMBER PADDING`. It is answered with its number and that of its client's last
//! write on the shard, so the replies show the order of execution.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use quoris_engine::sessions::{Executed, RequestId, SessionChange};
use quoris_engine::{Engine, Interests, Seeds, Settings, Stamp};
use quoris_proto::forwarding as wire;
use quoris_resp::encoded::{elements, is_null};
use quoris_resp::{Protocol, encode_command, split_reply};
use quoris_shard_api::UnblockReason;
use quoris_topology::ShardId;
use quoris_types::Term;
use tokio::time::Instant;

use super::{Node, allocate, words};
use crate::channel::Message;
use crate::gateway::{
    Client, Effect, Event, Failure, ForwardedTransaction, Forwarder, Status, UnitKind,
};
use crate::leader::{self, Proxy, Stream};
use crate::{ClientId, Link, Reassembly};

const CHUNK_BYTES: usize = 128;
const LINK: Link = Link::Remote { chunk_bytes: CHUNK_BYTES };
const ROUND: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_millis(600);
/// The hash tags of the first, the second and the third shard.
const TAGS: [&str; 3] = ["b", "c", "a"];

#[test]
fn writes_execute_once_and_in_order_under_random_faults() {
    let cases = [
        "recovered",
        "lost entry",
        "late request",
        "expired session",
        "full window",
        "backlog",
        "unblocked",
        "not executed",
        "outcome unknown",
        "reply lost",
    ];
    quoris_tests::seeds::run_each(40, &cases, |seed| {
        let mut world = World::new(seed);
        for _ in 0..4 {
            world.has_faults = true;
            world.run(100);
            world.has_faults = false;
            world.drain();
        }
        let first_without_faults = world.history.units.len();
        world.run(30);
        world.drain();
        world.history.check(first_without_faults);
        world.history.cases
    });
}

/// The outcome of a unit that its client has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// With the number of the client's last write on the shard, if it has the reply.
    Executed(Option<usize>),
    NotExecuted,
    Unknown,
}

#[derive(Debug)]
struct Unit {
    client: ClientId,
    name: &'static str,
    /// Only a split command has several.
    shards: Vec<usize>,
    outcome: Outcome,
}

impl Unit {
    fn writes(&self) -> bool {
        !matches!(self.name, "read" | "local")
    }
}

#[derive(Default)]
struct History {
    /// By their number.
    units: Vec<Unit>,
    /// The number and the shard of each write, in the order of execution.
    writes: Vec<(usize, usize)>,
    cases: BTreeSet<&'static str>,
}

impl History {
    /// The client's writes on a shard.
    fn writes_of(&self, client: ClientId, shard: usize) -> impl DoubleEndedIterator<Item = usize> {
        let writes = self.writes.iter().filter(move |it| it.1 == shard).map(|it| it.0);
        writes.filter(move |number| self.units[*number].client == client)
    }

    /// Returns the reply. That to a transaction has two commands.
    fn execute(&mut self, command: &[String], shard: usize) -> String {
        let number: usize = command[1][3..].parse().unwrap();
        let unit = &self.units[number];
        let mut last = self.writes_of(unit.client, shard).next_back();
        if unit.writes() {
            assert!(last < Some(number), "{number} has run again or too late: {unit:?}");
            self.writes.push((number, shard));
            last = Some(number);
        }
        let padding = command.get(2).map_or("", String::as_str);
        let last = last.map(|it| it.to_string()).unwrap_or_default();
        format!("+{number} {last} {padding}\r\n").repeat(if unit.name == "multi" { 2 } else { 1 })
    }

    fn check(&self, first_without_faults: usize) {
        for (number, unit) in self.units.iter().enumerate().filter(|it| it.1.name != "local") {
            let parts = self.writes.iter().filter(|it| it.0 == number).count();
            let is_true = match unit.outcome {
                Outcome::Executed(_) if unit.writes() => parts == unit.shards.len(),
                Outcome::Executed(last) => {
                    last == self.writes_of(unit.client, unit.shards[0]).rfind(|it| *it < number)
                }
                _ if number >= first_without_faults => false,
                Outcome::NotExecuted => parts == 0,
                Outcome::Unknown => true,
            };
            assert!(is_true, "unit {number} has a wrong outcome after {parts} writes: {unit:?}");
        }
        // A write that has timed out can follow later ones on other shards.
        let mut last = BTreeMap::new();
        for (number, unit) in self.writes.iter().map(|it| (it.0, &self.units[it.0])) {
            let is_ordered = unit.outcome == Outcome::Unknown
                || last.insert(unit.client, number) <= Some(number);
            assert!(is_ordered, "{number} has followed a later write: {unit:?}");
        }
    }
}

enum Entry {
    Fence(wire::Open),
    Change(SessionChange),
    /// It was received in an epoch of a session.
    Request {
        session: u64,
        epoch: u64,
        id: RequestId,
        commands: Vec<Vec<String>>,
    },
}

/// The leader's end of a stream, and the frames in transit.
struct Inbound {
    stream: Stream,
    reassembly: Reassembly,
    proxies: BTreeMap<ClientId, Proxy>,
    blocked: BTreeMap<ClientId, Vec<Vec<String>>>,
    heard_at: Instant,
    to_leader: VecDeque<wire::GatewayFrame>,
    to_gateway: VecDeque<wire::LeaderFrame>,
}

struct Shard {
    id: ShardId,
    index: usize,
    engine: Engine,
    term: u64,
    uncommitted: VecDeque<Entry>,
    inbound: Option<Inbound>,
    /// The gateway's end of its stream, with the epoch.
    outbound: Option<(u64, Reassembly)>,
    /// Until when the leader, and each direction of the network, make no progress.
    stalls: [Instant; 3],
}

impl Shard {
    /// The stream, if the leader serves it.
    fn serving(&mut self) -> Option<&mut Inbound> {
        self.inbound.as_mut().filter(|it| it.stream.is_confirmed() && !it.stream.is_closed())
    }

    fn change(&mut self, change: &SessionChange) {
        let mut payload = Vec::new();
        change.encode(&mut payload);
        let mut entry = self.engine.begin_entry(Stamp::default(), Interests::default());
        entry.run_payload(&payload).unwrap();
        entry.finish();
    }

    fn commit(&mut self, entry: Entry, history: &mut History, may_discard_replies: bool) {
        match entry {
            Entry::Change(change) => self.change(&change),
            Entry::Fence(open) => {
                self.change(&Stream::fence(&open));
                let table = self.engine.sessions();
                let epoch = table.epochs().find(|it| it.0 == open.session).map_or(0, |it| it.1);
                if let Some(it) = self.inbound.as_mut().filter(|it| it.stream.epoch() == open.epoch)
                {
                    it.stream.confirm(epoch, table.executed(open.session), false);
                }
            }
            Entry::Request { session, epoch, id, commands } => {
                let (mut stored, mut response) = (String::new(), String::new());
                for command in &commands {
                    let reply = history.execute(command, self.index);
                    response.extend([if command[0] == "multi" { "*2\r\n" } else { "" }, &reply]);
                    stored += &reply;
                }
                let command_count = stored.lines().count() as u64;
                let replies =
                    Some(stored.into_bytes()).filter(|it| it.len() < 300 || !may_discard_replies);
                let executed = Executed { id, command_count, replies };
                self.change(&SessionChange::Record { session, executed });
                if let Some(it) = self.serving().filter(|it| it.stream.epoch() == epoch)
                    && let Some(proxy) = it.proxies.get_mut(&id.client)
                {
                    proxy.respond(&mut it.stream, response.into(), 1);
                }
            }
        }
    }
}

/// A client, and its units that have no reply.
struct Connection {
    client: Client,
    unanswered: VecDeque<usize>,
}

struct World {
    rng: Rng,
    node: Node,
    forwarder: Forwarder,
    connections: BTreeMap<ClientId, Connection>,
    last_client: ClientId,
    shards: Vec<Shard>,
    history: History,
    has_faults: bool,
    is_gateway_full: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let node = Node::new(if rng.bool() { 1 } else { 3 });
        let shards = node.topology.shards().iter().enumerate().map(|(index, it)| Shard {
            id: it.id,
            index,
            engine: Engine::new(Settings::default(), Seeds { hash: [0; 16] }),
            term: 1,
            uncommitted: VecDeque::new(),
            inbound: None,
            outbound: None,
            stalls: [node.now; 3],
        });
        World {
            rng,
            forwarder: Forwarder::new(node.topology.shards()[0].id, 0),
            shards: shards.collect(),
            node,
            connections: BTreeMap::new(),
            last_client: 0,
            history: History::default(),
            has_faults: true,
            is_gateway_full: false,
        }
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.start_pipeline();
            self.round();
        }
    }

    /// Runs until every unit is answered, and no queue or stored reply is left.
    fn drain(&mut self) {
        (self.is_gateway_full, self.node.is_output_full) = (false, false);
        let is_drained = |shard: &mut Shard| {
            (shard.uncommitted.is_empty() && shard.engine.sessions().stored_bytes() == 0)
                && shard.serving().is_some_and(|it| it.stream.is_drained())
        };
        for _ in 0..2000 {
            self.round();
            if self.connections.values().all(|it| it.client.status() == Status::Idle)
                && self.forwarder.stream_count() == self.shards.len()
                && self.shards.iter_mut().all(is_drained)
            {
                return;
            }
        }
        let clients = self.connections.values().map(|it| (it.client.status(), &it.unanswered));
        panic!("the run has not drained: {:?}", clients.collect::<Vec<_>>());
    }

    fn round(&mut self) {
        self.node.now += ROUND;
        if self.has_faults && self.one_in(12) {
            self.inject_fault();
        }
        for at in 0..self.shards.len() {
            let [leads, receives, sends] = self.shards[at].stalls.map(|it| it <= self.node.now);
            if leads && self.shards[at].outbound.is_none() && self.one_in(3) {
                self.connect(at);
            }
            self.transmit(at);
            while leads && receives && !self.one_in(4) && self.receive_on_leader(at) {}
            if leads {
                self.lead(at);
            }
            while sends && !self.one_in(4) && self.receive_on_gateway(at) {}
        }
        let (now, timeout) = (self.node.now, if self.has_faults { TIMEOUT } else { Duration::MAX });
        self.update_clients(|client, forwarder| {
            _ = client.is_held() && client.retry(forwarder, now, timeout);
        });
        self.forwarder.check_invariants(self.connections.values().map(|it| &it.client));
        if self.forwarder.stats().recovered_requests > 0 {
            self.history.cases.insert("recovered");
        }
    }

    fn inject_fault(&mut self) {
        let (at, until) =
            (self.rng.usize(..self.shards.len()), self.node.now + ROUND * self.rng.u32(..100));
        let (shard, client) = (
            &mut self.shards[at],
            self.rng.choice(self.connections.keys().copied().collect::<Vec<_>>()),
        );
        match self.rng.u8(..13) {
            // The next leader has only some of the entries.
            0..=2 => {
                (shard.term, shard.inbound) = (shard.term + 1, None);
                shard.stalls[0] = if self.rng.bool() { until } else { self.node.now };
                let lost = shard.uncommitted.split_off(self.rng.usize(..=shard.uncommitted.len()));
                self.history.cases.extend((!lost.is_empty()).then_some("lost entry"));
                // The leader expires a session that has had no stream for long.
                for (session, epoch) in shard.engine.sessions().epochs() {
                    let expiry = Entry::Change(SessionChange::Expire { session, epoch });
                    shard.uncommitted.extend((self.rng.u8(..6) == 0).then_some(expiry));
                }
            }
            3 => shard.inbound.iter_mut().for_each(|it| it.stream.close()),
            // The leader still receives the frames in transit.
            4 | 5 => self.close(at),
            6 | 7 => shard.stalls[self.rng.usize(..3)] = until,
            8 => self.is_gateway_full = self.rng.u8(..3) == 0,
            9 => self.node.is_output_full = self.rng.u8(..4) == 0,
            10 => {
                let connection = client.and_then(|id| self.connections.remove(&id));
                connection.into_iter().for_each(|mut it| it.client.disconnect(&mut self.forwarder));
            }
            _ => self
                .update_clients(|it, forwarder| _ = it.unblock(forwarder, UnblockReason::Timeout)),
        }
    }

    fn start_pipeline(&mut self) {
        if self.connections.len() < 5 {
            self.last_client += 1;
            let (client, unanswered) = (Client::new(self.last_client), VecDeque::new());
            self.connections.insert(self.last_client, Connection { client, unanswered });
        }
        let mut connections = self.connections.iter_mut();
        let Some((&id, Connection { client, unanswered })) =
            connections.find(|it| it.1.client.status() == Status::Idle)
        else {
            return;
        };
        let (rng, shard_count) = (&mut self.rng, self.shards.len());
        client.begin(Protocol::Resp2, false);
        for position in 0..rng.usize(1..=5) {
            let names = ["broadcast", "pop", "write", "write", "read", "multi", "local"];
            let name = names[rng.usize(if position == 0 { 0..6 } else { 2..7 })];
            let (number, shard) = (self.history.units.len(), rng.usize(..shard_count));
            let shards = if name == "broadcast" { (0..shard_count).collect() } else { vec![shard] };
            let mut words = vec![name.to_owned(), format!("{{{}}}{number}", TAGS[shard])];
            words.extend(
                (name != "broadcast" && rng.u8(..5) == 0).then(|| "v".repeat(rng.usize(..2000))),
            );
            let kind = match name {
                "pop" => UnitKind::Blocking { writes: true },
                "read" => UnitKind::Read,
                "local" => UnitKind::Local,
                "multi" => UnitKind::Transaction(Box::new(ForwardedTransaction {
                    command_count: 2,
                    writes: true,
                    watch: None,
                    parts: None,
                })),
                _ => UnitKind::Write,
            };
            client.push(kind, 0, |out| encode_command(out, words.iter().map(String::as_bytes)));
            unanswered.push_back(number);
            self.history.units.push(Unit { client: id, name, shards, outcome: Outcome::Unknown });
            if name == "pop" {
                break;
            }
        }
        assert!(client.start(&self.forwarder, self.node.now));
        self.poll_client(id);
    }

    fn update_clients(&mut self, event: impl Fn(&mut Client, &mut Forwarder)) {
        self.connections.values_mut().for_each(|it| event(&mut it.client, &mut self.forwarder));
        let ids: Vec<_> = self.connections.keys().copied().collect();
        ids.into_iter().for_each(|id| self.poll_client(id));
    }

    /// Matches each effect with the oldest unit that has no reply.
    fn poll_client(&mut self, id: ClientId) {
        let Connection { client, unanswered } = self.connections.get_mut(&id).unwrap();
        let History { units, cases, .. } = &mut self.history;
        while let Some(effect) = client.poll(&mut self.forwarder, &self.node) {
            let (case, outcome) = match effect {
                Effect::Replies { bytes, count } => {
                    let expected = unanswered.drain(..count).collect::<Vec<_>>();
                    assert_eq!(split_all(&bytes).count(), count);
                    for (number, reply) in expected.into_iter().zip(split_all(&bytes)) {
                        units[number].outcome = outcome_of(reply, number, &units[number]);
                    }
                    continue;
                }
                Effect::Run { command, .. } => {
                    assert_eq!(words(&command)[1][3..].parse().ok(), unanswered.pop_front());
                    continue;
                }
                Effect::NullArray => ("unblocked", Outcome::NotExecuted),
                Effect::Fail(Failure::NotExecuted | Failure::LeadersFailed) => {
                    ("not executed", Outcome::NotExecuted)
                }
                Effect::Fail(Failure::OutcomeUnknown) => ("outcome unknown", Outcome::Unknown),
                Effect::Fail(Failure::ReplyLost) if !units[unanswered[0]].writes() => {
                    ("reply lost", Outcome::Unknown)
                }
                Effect::Fail(Failure::ReplyLost) => ("reply lost", Outcome::Executed(None)),
                Effect::Invalidate(_) => continue,
                Effect::Finished => {
                    assert!(unanswered.is_empty(), "{unanswered:?} have no reply");
                    continue;
                }
                Effect::Close => return drop(self.connections.remove(&id)),
                _ => panic!("client {id} has an unexpected effect"),
            };
            units[unanswered.pop_front().expect("a unit gets one reply")].outcome = outcome;
            cases.insert(case);
        }
    }

    fn connect(&mut self, at: usize) {
        let shard = &mut self.shards[at];
        let mut open = self.forwarder.open(shard.id, LINK, self.rng.u64(1..));
        let held = self.forwarder.held().map(|id| &self.connections[&id].client);
        open.outstanding.extend(held.filter_map(|client| client.request_in_doubt(shard.id)));
        shard.outbound = Some((open.epoch, Reassembly::default()));
        shard.inbound = Some(Inbound {
            stream: Stream::new(&open, Term(shard.term), LINK, usize::MAX),
            reassembly: Reassembly::default(),
            proxies: BTreeMap::new(),
            blocked: BTreeMap::new(),
            heard_at: self.node.now,
            to_leader: VecDeque::new(),
            to_gateway: VecDeque::new(),
        });
        shard.uncommitted.push_back(Entry::Fence(open));
    }

    fn close(&mut self, at: usize) {
        let shard = self.shards[at].id;
        self.shards[at].outbound = None;
        if self.forwarder.close(shard, self.node.now) {
            self.update_clients(|client, _| client.on_stream_lost(shard));
        }
    }

    /// Moves the frames of both sides to the network.
    fn transmit(&mut self, at: usize) {
        let Some(Inbound { stream, to_leader, to_gateway, .. }) = &mut self.shards[at].inbound
        else {
            return;
        };
        let cx = Context::from_waker(Waker::noop());
        let room = crate::gateway::Room { is_full: self.is_gateway_full, reply_bytes: 0 };
        self.forwarder.on_flow(stream.epoch(), None, room, self.node.now);
        while let Poll::Ready(Some(frame)) = self.forwarder.poll_frame(stream.epoch(), &cx) {
            to_leader.push_back(frame);
        }
        while let Poll::Ready(Some(frame)) = stream.poll_frame(&cx) {
            to_gateway.push_back(frame);
        }
        stream.check_invariants();
        let requests = large_bytes(to_leader.iter().flat_map(|it| &it.messages));
        let responses = large_bytes(to_gateway.iter().flat_map(|it| &it.messages));
        let bytes = requests.max(if stream.is_closed() { 0 } else { responses });
        assert!(
            bytes < (crate::window::CHUNKS_MAX + 1) * CHUNK_BYTES,
            "{bytes} bytes of large messages are in transit"
        );
        self.history.cases.extend((bytes >= 12 * CHUNK_BYTES).then_some("full window"));
    }

    /// Returns false if there is no frame.
    fn receive_on_gateway(&mut self, at: usize) -> bool {
        let Shard { id: shard, outbound: Some((epoch, _)), ref mut inbound, .. } = self.shards[at]
        else {
            return false;
        };
        let Some(frame) = inbound.as_mut().and_then(|it| it.to_gateway.pop_front()) else {
            match inbound.as_ref().map(|it| &it.stream) {
                Some(it) if it.is_closed() && it.backlog_bytes() == 0 => {
                    self.forwarder.on_ended(shard)
                }
                Some(_) => return false,
                None => {}
            }
            self.close(at);
            return false;
        };
        for message in frame.messages {
            let (_, reassembly) = self.shards[at].outbound.as_mut().unwrap();
            let message = reassembly.add(message, allocate).unwrap();
            match message.and_then(|it| self.forwarder.on_message(shard, it).unwrap()) {
                Some(Event::Client(id, body)) => {
                    let Some(it) = self.connections.get_mut(&id) else { continue };
                    it.client.on_message(&mut self.forwarder, shard, body);
                    self.poll_client(id);
                }
                Some(Event::Opened(it)) => {
                    self.update_clients(|client, forwarder| {
                        client.settle(forwarder, &it, |_| false)
                    });
                    if it.is_expired {
                        self.history.cases.insert("expired session");
                        self.close(at);
                        return false;
                    }
                }
                _ => {}
            }
        }
        let room = crate::gateway::Room { is_full: self.is_gateway_full, reply_bytes: 0 };
        self.forwarder.on_flow(epoch, frame.flow, room, self.node.now);
        true
    }

    /// Returns false if there is no frame.
    fn receive_on_leader(&mut self, at: usize) -> bool {
        let (now, is_late) = (self.node.now, self.shards[at].outbound.is_none());
        let Some(inbound) = self.shards[at].serving() else { return false };
        let Some(frame) = inbound.to_leader.pop_front() else { return false };
        inbound.heard_at = now;
        frame.flow.inspect(|flow| inbound.stream.on_flow(*flow, now));
        for message in frame.messages {
            let Inbound { stream, reassembly, proxies, blocked, .. } =
                self.shards[at].serving().unwrap();
            let (client, message) = (message.client, reassembly.add(message, allocate).unwrap());
            match (message.and_then(|it| stream.on_message(it, now)), proxies.get_mut(&client)) {
                (Some(leader::Event::Configure(_)), None) => {
                    drop(proxies.insert(client, Proxy::new(client)))
                }
                (Some(leader::Event::Request(request)), proxy) => {
                    assert!(
                        proxy.unwrap().start(stream, request, now),
                        "{client} has two requests"
                    );
                    self.history.cases.extend(is_late.then_some("late request"));
                    self.dispatch(at, client);
                }
                (Some(leader::Event::Unblock(_)), Some(proxy))
                    if blocked.remove(&client).is_some() =>
                {
                    proxy.respond(stream, Bytes::from_static(b"*-1\r\n"), 0);
                }
                (Some(leader::Event::Closed), _) => {
                    drop((proxies.remove(&client), blocked.remove(&client)));
                    stream.release(RequestId { client, number: u64::MAX });
                }
                _ => {}
            }
        }
        true
    }

    /// Runs a random prefix of a client's request. Only one with a write is logged.
    fn dispatch(&mut self, at: usize, client: ClientId) {
        let is_refused = self.has_faults && self.one_in(20);
        let Inbound { stream, proxies, blocked, .. } = self.shards[at].serving().unwrap();
        let Some(proxy) = proxies.get_mut(&client) else { return };
        let encoded = proxy.take_commands(stream, |_| !is_refused).unwrap_or_default();
        if !proxy.has_blocking_request() && stream.backlog_bytes() > 1000 && !encoded.is_empty() {
            self.history.cases.insert("backlog");
            return proxy.wait(stream, encoded);
        }
        let commands: Vec<_> = split_all(&encoded).take(self.rng.usize(1..8)).map(words).collect();
        if commands.iter().all(|it| it[0] == "read") {
            let replies: String = commands.iter().map(|it| self.history.execute(it, at)).collect();
            proxy.respond(stream, replies.into(), 0);
        } else if proxy.has_blocking_request() && self.rng.bool() {
            proxy.on_blocked(stream, None);
            blocked.insert(client, commands);
        } else {
            self.propose(at, client, commands);
        }
    }

    fn propose(&mut self, at: usize, client: ClientId, commands: Vec<Vec<String>>) {
        let inbound = self.shards[at].serving().unwrap();
        let (marker, epoch) =
            (inbound.proxies[&client].request().unwrap().marker, inbound.stream.epoch());
        let entry = Entry::Request { session: marker.session, epoch, id: marker.id, commands };
        self.shards[at].uncommitted.push_back(entry);
    }

    /// Commits entries, and does the leader's other work.
    fn lead(&mut self, at: usize) {
        while self.rng.bool()
            && let Some(entry) = self.shards[at].uncommitted.pop_front()
        {
            self.shards[at].commit(entry, &mut self.history, self.rng.u8(..3) == 0);
        }
        let (now, shard) = (self.node.now, &mut self.shards[at]);
        let Some(Inbound { stream, proxies, blocked, heard_at, .. }) = shard.serving() else {
            return;
        };
        match self.rng.u8(..8) {
            0 if stream.has_releases() => {
                let releases = stream.take_releases();
                shard.uncommitted.push_back(Entry::Change(releases));
            }
            1 | 2 if stream.may_probe() => {
                stream.probe(proxies.values().any(Proxy::has_blocking_request), now);
            }
            3 if stream.serves_blocked_clients(now) && self.rng.u8(..4) == 0 => {
                let Some((client, commands)) = blocked.pop_first() else { return };
                assert!(now - *heard_at < Duration::from_millis(750), "a silent gateway is served");
                self.propose(at, client, commands);
            }
            _ if stream.backlog_bytes() <= 1000 => {
                stream.pop_waiting().into_iter().for_each(|client| self.dispatch(at, client));
            }
            _ => {}
        }
    }
}

fn split_all(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(split_reply(bytes), |it| split_reply(it.1)).map(|it| it.0)
}

/// The size of the chunks, and of the other messages that are too large not to be paced.
fn large_bytes<'a, M: Message + 'a>(messages: impl Iterator<Item = &'a M>) -> usize {
    let sizes = messages.map(|it| it.as_chunk().map_or(it.size(), |chunk| chunk.data.len()));
    sizes.filter(|bytes| *bytes > CHUNK_BYTES / 4).sum()
}

fn outcome_of(mut reply: &[u8], number: usize, unit: &Unit) -> Outcome {
    if unit.name == "pop" && is_null(reply) {
        return Outcome::NotExecuted;
    } else if unit.name == "multi" {
        reply = elements(reply).nth(1).expect("a transaction has two replies");
    }
    let mut fields = str::from_utf8(&reply[1..]).unwrap().split(' ').map(|it| it.parse().ok());
    assert_eq!(fields.next().flatten(), Some(number), "the reply belongs to another unit");
    Outcome::Executed(fields.next().flatten())
}
