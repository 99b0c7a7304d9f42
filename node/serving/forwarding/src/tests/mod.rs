//! The two sides against each other, on a network that the test advances one round trip at a time.
//!
//! With three shards, the keys `b`, `c` and `a` are on the first, the second and the third.

mod randomized;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quoris_engine::sessions::{Executed, RequestId};
use quoris_engine::{Args, CommandError, Slot};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_resp::{Protocol, encode_command, split_reply};
use quoris_shard_api::{UnblockReason, parse_spans};
use quoris_topology::{Address, Change, ClusterId, NodeId, Plan, PlanOptions, ShardId, Topology};
use quoris_transactions::coordinator::Options;
use quoris_types::Term;
use tokio::time::Instant;

use crate::channel::Message as _;
use crate::gateway::{
    Client, Effect, Environment, Event, Forwarder, Route, ShardMerge, Split, Target, UnitKind,
};
use crate::{Link, Reassembly, StreamError, leader};

const LINK: Link = Link::Remote { chunk_bytes: 64 << 10 };

struct Node {
    topology: Topology,
    now: Instant,
    is_output_full: bool,
}

impl Environment for Node {
    fn now(&self) -> Instant {
        self.now
    }

    fn topology(&self) -> impl Deref<Target = Topology> {
        &self.topology
    }

    fn is_single_shard(&self) -> bool {
        self.topology.shards().len() == 1
    }

    fn membership_error(&self) -> Option<CommandError> {
        None
    }

    fn route(&self, _: &Forwarder, command: &[u8], db: u16, _: &[ShardId]) -> Route {
        let target = Target { shard: self.shard_of(command, db).unwrap(), needs_ownership: false };
        let split = match &*words(command)[0] {
            "broadcast" => Some(Split::by_shard(ShardMerge::AllSucceeded)),
            "flushdb" => Some(Split::by_slot(ShardMerge::AllSucceeded, None, 0)),
            "keys" => Some(Split::by_slot(ShardMerge::Concatenate, None, 0)),
            _ => None,
        };
        split.map_or(Route::Shard(target), |split| Route::Split(Box::new(split)))
    }

    fn shard_of(&self, command: &[u8], _: u16) -> Option<ShardId> {
        self.topology.shard_of(Slot::of_key(words(command)[1].as_bytes())).map(|shard| shard.id)
    }

    fn cross_slot_error(&self, _: &[u8], _: u16) -> CommandError {
        unreachable!()
    }
    fn too_large_error(&self, _: &[u8], _: u16) -> CommandError {
        unreachable!()
    }
    fn transaction_options(&self, _: bool) -> Options {
        Options::default()
    }

    fn denial(&self, command: &[u8]) -> Option<CommandError> {
        (words(command)[1] == "secret").then_some(CommandError::fixed("NOPERM"))
    }

    fn settings(&self) -> wire::Settings {
        wire::Settings::default()
    }

    fn is_output_full(&self) -> bool {
        self.is_output_full
    }

    fn reply_bytes_max(&self) -> usize {
        usize::MAX
    }
}

fn words(command: &[u8]) -> Vec<String> {
    let text = |word| String::from_utf8_lossy(word).into_owned();
    let spans = parse_spans(command);
    Args::new(command, &spans).from(0).map(text).collect()
}

fn allocate(_: u64, bytes: usize) -> Option<Vec<u8>> {
    Some(Vec::with_capacity(bytes))
}

/// Answers a command with its keys, and `large N` with N bytes.
struct Leader {
    stream: leader::Stream,
    proxies: BTreeMap<u64, leader::Proxy>,
    requests: Reassembly,
    responses: Reassembly,
    /// The session table and the executed commands, which the next leader inherits.
    records: Vec<Executed>,
    log: Vec<String>,
}

impl Leader {
    fn run(&mut self, client: u64, request: wire::Request, now: Instant) {
        let id = RequestId { client, number: request.number };
        let proxy = self.proxies.entry(client).or_insert_with(|| leader::Proxy::new(client));
        assert!(proxy.start(&mut self.stream, request, now));
        let commands = proxy.take_commands(&self.stream, |_| true).unwrap_or_default();
        let mut replies = Vec::new();
        for (command, _) in std::iter::successors(split_reply(&commands), |it| split_reply(it.1)) {
            let words = words(command);
            self.log.push(words.join(" "));
            replies.push(match (&*words[0], &words[1]) {
                ("SELECT", _) => continue,
                ("keys", key) => format!("*1\r\n+{key}\r\n"),
                ("large", size) => format!("${size}\r\n{}\r\n", "v".repeat(size.parse().unwrap())),
                (_, key) => format!("+{key}\r\n"),
            });
        }
        let (command_count, replies) = (replies.len() as u64, replies.concat().into_bytes());
        self.records.push(Executed { id, command_count, replies: Some(replies.clone()) });
        proxy.respond(&mut self.stream, replies.into(), 1);
    }
}

struct Cluster {
    node: Node,
    forwarder: Forwarder,
    /// The clients 1 to 3, and what they have received.
    clients: BTreeMap<u64, (Client, Vec<String>)>,
    leaders: Vec<Leader>,
    is_full: bool,
}

impl Node {
    fn new(shards: u8) -> Self {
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
        let nodes = (1..=shards).map(|it| (NodeId::new([it; 20]), address(it))).collect();
        let mut topology = Topology::unformed();
        topology.apply(Change::form(&Plan::new(nodes, options).unwrap()));
        Node { topology, now: Instant::now(), is_output_full: false }
    }
}

impl Cluster {
    fn new(shards: u8) -> Self {
        let node = Node::new(shards);
        let mut cluster = Cluster {
            forwarder: Forwarder::new(node.topology.shards()[0].id, 0),
            node,
            clients: (1..=3).map(|id| (id, (Client::new(id), Vec::new()))).collect(),
            leaders: Vec::new(),
            is_full: false,
        };
        (0..shards.into()).for_each(|index| cluster.elect(index));
        cluster
    }

    fn shard(&self, index: usize) -> ShardId {
        self.node.topology.shards()[index].id
    }

    fn crash(&mut self, index: usize) {
        let shard = self.shard(index);
        assert!(self.forwarder.close(shard, self.node.now));
        self.update(|client, _| client.on_stream_lost(shard));
    }

    fn elect(&mut self, index: usize) {
        let shard = self.shard(index);
        let open = self.forwarder.open(shard, LINK, 5);
        let previous = (index < self.leaders.len()).then(|| self.leaders.remove(index));
        let (records, log) = previous.map(|it| (it.records, it.log)).unwrap_or_default();
        let mut stream = leader::Stream::new(&open, Term(open.epoch), LINK, 1 << 20);
        let is_in_doubt =
            |it: &&Executed| self.clients[&it.id.client].0.request_in_doubt(shard).is_some();
        stream.confirm(open.epoch, records.iter().filter(is_in_doubt), false);
        let (proxies, requests, responses) = Default::default();
        self.leaders.insert(index, Leader { stream, proxies, requests, responses, records, log });
        self.deliver_responses(index);
    }

    /// Dispatches a pipeline. `publish` runs on the gateway.
    fn send(&mut self, id: u64, commands: &str) {
        let (client, mut db) = (&mut self.clients.get_mut(&id).unwrap().0, 0);
        client.begin(Protocol::Resp2, false);
        for command in commands.split("; ") {
            let words: Vec<_> = command.split(' ').collect();
            let kind = match words[0] {
                "select" => {
                    db = words[1].parse().unwrap();
                    continue;
                }
                "publish" => UnitKind::Local,
                "set" | "flushdb" => UnitKind::Write,
                "blpop" => UnitKind::Blocking { writes: true },
                _ => UnitKind::Read,
            };
            client.push(kind, db, |out| encode_command(out, words.into_iter().map(str::as_bytes)));
        }
        assert!(client.start(&self.forwarder, self.node.now));
        self.update(|_, _| {});
    }

    fn update(&mut self, event: impl Fn(&mut Client, &mut Forwarder)) {
        for (client, output) in self.clients.values_mut() {
            event(client, &mut self.forwarder);
            while let Some(effect) = client.poll(&mut self.forwarder, &self.node) {
                output.push(match effect {
                    Effect::Replies { bytes, .. } if bytes.len() > 100 => "large".into(),
                    Effect::Replies { bytes, .. } => {
                        String::from_utf8_lossy(&bytes).replace("\r\n", "")
                    }
                    Effect::Run { follows_failure: false, .. } => "run".into(),
                    Effect::Run { .. } => "skip".into(),
                    Effect::Invalidate(keys) if !keys.is_empty() => "invalidate".into(),
                    Effect::Fail(failure) => format!("{failure:?}"),
                    Effect::Error(error) => error.to_string(),
                    Effect::Withdrawn => "withdrawn".into(),
                    Effect::CloseAfterReplies => "close".into(),
                    _ => continue,
                });
            }
        }
    }

    /// Returns the size of the frames.
    fn deliver_requests(&mut self, index: usize) -> usize {
        let (leader, cx, mut bytes) =
            (&mut self.leaders[index], Context::from_waker(Waker::noop()), 0);
        while let Poll::Ready(Some(frame)) = self.forwarder.poll_frame(leader.stream.epoch(), &cx) {
            bytes += frame.encoded_len();
            frame.flow.inspect(|flow| leader.stream.on_flow(*flow, self.node.now));
            for message in frame.messages {
                let (client, now) = (message.client, self.node.now);
                if let Some(message) = leader.requests.add(message, allocate).unwrap()
                    && let Some(leader::Event::Request(request)) =
                        leader.stream.on_message(message, now)
                {
                    leader.run(client, request, now);
                }
            }
        }
        bytes
    }

    fn deliver_responses(&mut self, index: usize) -> usize {
        let (shard, cx, mut bytes) = (self.shard(index), Context::from_waker(Waker::noop()), 0);
        while let Poll::Ready(Some(frame)) = self.leaders[index].stream.poll_frame(&cx) {
            assert!(frame.encoded_len() < 400_000);
            bytes += frame.encoded_len();
            let room = crate::gateway::Room { is_full: self.is_full, reply_bytes: 0 };
            self.forwarder.on_flow(
                self.leaders[index].stream.epoch(),
                frame.flow,
                room,
                self.node.now,
            );
            for message in frame.messages {
                let message = self.leaders[index].responses.add(message, allocate).unwrap();
                match message.and_then(|it| self.forwarder.on_message(shard, it).unwrap()) {
                    Some(Event::Client(id, body)) => {
                        let (client, _) = self.clients.get_mut(&id).unwrap();
                        client.on_message(&mut self.forwarder, shard, body);
                        self.update(|_, _| {});
                    }
                    Some(Event::Opened(it)) => {
                        self.update(|client, forwarder| client.settle(forwarder, &it, |_| false))
                    }
                    _ => {}
                }
            }
        }
        bytes
    }

    fn round_trips(&mut self, count: usize) {
        for _ in 0..count {
            let shards = 0..self.leaders.len();
            shards.clone().for_each(|index| assert!(self.deliver_requests(index) < 900_000));
            shards.for_each(|index| assert!(self.deliver_responses(index) < 900_000));
        }
    }

    fn time_out(&mut self) {
        let now = self.node.now;
        self.update(|client, forwarder| _ = client.retry(forwarder, now, Duration::ZERO));
    }

    fn invalidate(&mut self, index: usize) {
        let Leader { proxies, stream, .. } = &mut self.leaders[index];
        proxies.get_mut(&1).unwrap().invalidate(stream, vec![Bytes::from("key")], false);
    }

    fn output(&mut self, id: u64) -> String {
        std::mem::take(&mut self.clients.get_mut(&id).unwrap().1).join(" ")
    }
}

#[test]
fn pipeline_with_local_commands_is_one_request_that_runs_once() {
    for is_executed in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.send(1, "set a; publish x; select 2; set b; large 500000; publish y");
        if is_executed {
            cluster.deliver_requests(0);
        }
        cluster.crash(0);
        assert_eq!(cluster.output(1), "");
        cluster.elect(0);
        cluster.round_trips(1);
        assert_eq!(cluster.output(1), "+a run +b large run");
        assert_eq!(cluster.leaders[0].log, ["set a", "SELECT 2", "set b", "large 500000"]);
        assert_eq!(cluster.forwarder.held().len(), 0);
    }
}

#[test]
fn write_with_an_unknown_outcome_is_fenced_before_any_read() {
    let mut cluster = Cluster::new(1);
    cluster.send(1, "set a; publish x; get a");
    cluster.crash(0);
    cluster.send(2, "set b");
    assert!(cluster.forwarder.allows_local_reads());
    cluster.time_out();
    assert_eq!(cluster.output(1), "OutcomeUnknown skip NotExecuted");
    assert_eq!(cluster.output(2), "NotExecuted");
    assert!(!cluster.forwarder.allows_local_reads());
    cluster.elect(0);
    assert!(cluster.forwarder.allows_local_reads());
}

#[test]
fn pop_of_a_client_that_closes_during_a_failover_is_not_sent_again() {
    let mut cluster = Cluster::new(1);
    cluster.send(1, "blpop served");
    cluster.deliver_requests(0);
    cluster.send(2, "blpop blocked");
    let (shard, body) = (cluster.shard(0), Body::Blocked(wire::Blocked::default()));
    cluster.clients.get_mut(&2).unwrap().0.on_message(&mut cluster.forwarder, shard, body);
    cluster.send(3, "blpop waiting");
    cluster.crash(0);
    cluster.update(|client, forwarder| _ = client.unblock(forwarder, UnblockReason::Disconnected));
    cluster.elect(0);
    cluster.round_trips(1);
    assert_eq!([1, 2, 3].map(|id| cluster.output(id)), ["+served", "close", "withdrawn"]);
    assert_eq!(cluster.leaders[0].log, ["blpop served"]);
}

#[test]
fn large_messages_delay_only_their_own_client() {
    let mut cluster = Cluster::new(1);
    cluster.send(1, "large 8000000");
    cluster.send(2, &format!("set a {}", "v".repeat(8_000_000)));
    cluster.round_trips(1);
    cluster.invalidate(0);
    for (command, reply) in [("get a", "+a"), ("large 100000", "large")] {
        cluster.send(3, command);
        cluster.round_trips(1);
        assert_eq!([1, 2, 3].map(|id| cluster.output(id)), ["", "", reply]);
    }
    cluster.round_trips(10);
    assert_eq!([1, 2].map(|id| cluster.output(id)), ["large invalidate", "+a"]);
    assert_eq!(cluster.leaders[0].stream.backlog_bytes(), 0);
}

#[test]
fn full_gateway_receives_no_further_large_response() {
    let mut cluster = Cluster::new(1);
    cluster.is_full = true;
    (1..=2).for_each(|id| cluster.send(id, "large 2000000"));
    cluster.round_trips(10);
    assert_eq!([1, 2].map(|id| cluster.output(id)), ["large", ""]);
    cluster.is_full = false;
    cluster.send(3, "get a");
    cluster.round_trips(4);
    assert_eq!([2, 3].map(|id| cluster.output(id)), ["large", "+a"]);
}

#[test]
fn backlog_of_a_full_gateway_delays_requests_only_if_memory_is_short() {
    let mut cluster = Cluster::new(1);
    cluster.is_full = true;
    (1..=3).for_each(|id| cluster.send(id, "large 2000000"));
    cluster.round_trips(10);
    let stream = &cluster.leaders[0].stream;
    assert!(stream.admits_backlog(16 << 20) && !stream.admits_backlog(4 << 20));
}

#[test]
fn leader_returns_what_was_checked_with_outdated_users() {
    let mut cluster = Cluster::new(1);
    let now = cluster.node.now;
    cluster.send(1, "set secret; set a; publish secret");
    cluster.leaders[0].stream.require_acl_version(1, now);
    cluster.round_trips(2);
    assert!(cluster.leaders[0].log.is_empty());
    assert!(!cluster.leaders[0].stream.serves_blocked_clients(now));
    cluster.forwarder.on_topology_changed(1);
    cluster.update(|_, _| {});
    cluster.round_trips(1);
    assert_eq!(cluster.output(1), "NOPERM +a NOPERM");
    assert!(cluster.leaders[0].stream.serves_blocked_clients(now));
}

#[test]
fn large_request_that_a_change_of_users_overtakes_does_not_run() {
    let mut cluster = Cluster::new(1);
    cluster.send(1, &format!("set secret {}", "v".repeat(100_000)));
    cluster.forwarder.on_topology_changed(1);
    cluster.round_trips(1);
    assert!(cluster.leaders[0].log.is_empty());
}

#[test]
fn parts_travel_together_and_are_settled_separately() {
    let mut cluster = Cluster::new(3);
    cluster.send(1, "keys k");
    cluster.round_trips(1);
    assert_eq!(cluster.output(1), "*3+k+k+k");

    for (failures, expected) in [([1, 2], "*3+k+k+k"), ([1, 1], "LeadersFailed")] {
        cluster.send(1, "keys k");
        cluster.deliver_requests(0);
        cluster.crash(0);
        cluster.elect(0);
        for index in failures {
            cluster.crash(index);
            cluster.elect(index);
            cluster.deliver_requests(2);
            if failures == [1, 1] {
                cluster.deliver_responses(2);
            }
        }
        cluster.round_trips(1);
        assert_eq!(cluster.output(1), expected);
    }
    assert_eq!(cluster.leaders[0].log.len(), 3);
}

#[test]
fn slot_map_is_scanned_once_per_topology() {
    let mut cluster = Cluster::new(3);
    for scans in 1..=2 {
        cluster.send(1, "keys k; keys k; flushdb sync");
        cluster.round_trips(3);
        assert_eq!(cluster.output(1), "*3+k+k+k *3+k+k+k +sync");
        assert_eq!(cluster.forwarder.stats().slot_scans, scans);
        cluster.forwarder.on_topology_changed(0);
    }
}

#[test]
fn split_write_times_out_only_after_its_other_parts_have_ended() {
    let mut cluster = Cluster::new(3);
    cluster.send(1, "flushdb sync");
    cluster.crash(0);
    cluster.send(2, "flushdb sync");
    cluster.time_out();
    assert_eq!([1, 2].map(|id| cluster.output(id)), ["", "NotExecuted"]);
    cluster.round_trips(1);
    cluster.time_out();
    assert_eq!(cluster.output(1), "OutcomeUnknown");
    assert_eq!(cluster.leaders[2].log, ["flushdb sync"]);
}

#[test]
fn invalidation_follows_the_replies_that_wait_for_another_shard() {
    let mut cluster = Cluster::new(3);
    cluster.send(1, "keys k");
    cluster.deliver_requests(0);
    cluster.invalidate(0);
    cluster.deliver_responses(0);
    cluster.round_trips(1);
    assert_eq!(cluster.output(1), "*3+k+k+k invalidate");
}

#[test]
fn invalid_chunks_end_the_stream() {
    for (total_bytes, is_encoded) in [(2, false), (u64::MAX, false), (3, true)] {
        let chunk = wire::Chunk { data: vec![0xff; 3].into(), total_bytes, is_encoded };
        let result = Reassembly::default().add(wire::LeaderMessage::from_chunk(1, chunk), allocate);
        assert_eq!(result, Err(StreamError::InvalidMessage));
    }
}
