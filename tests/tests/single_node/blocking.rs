//! Differential test of blocking list, sorted set and stream commands: random requests on several
//! connections must serve the same clients with the same data as redis-server.
//!
//! Requests are sent one at a time. After each, the test waits until every connection has its reply
//! or is counted as blocked.

use std::net::SocketAddr;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::seeds::Random;

const CONNECTIONS: usize = 6;
const STEPS: usize = 60;
const SEEDS: u64 = 25;
/// High enough that only a real failure reaches it.
const POLLS_MAX: usize = 100_000;

/// Request templates: `#` is an increasing number, and `%` is the connection's index.
const REQUESTS: &[&str] = &[
    "XADD s # f v",
    "XADD s # f v",
    "XADD s 1-1 f v",
    "XADD t # f v",
    "XADD t MAXLEN 2 # f v",
    "XADD s # f v; XADD s # f w",
    "RENAME u s",
    "XADD u # f v",
    "COPY s t",
    "RPUSH l a",
    "RPUSH l a b c",
    "LPUSH m x",
    "ZADD z 1 a 2 b",
    "LPOP l",
    "DEL l m z",
    "XDEL s 1-1",
    "XTRIM t MAXLEN 1",
    "XLEN s",
    "XPENDING t g",
    "XPENDING t h",
    "XREAD BLOCK 0 STREAMS s $",
    "XREAD BLOCK 0 STREAMS s t $ $",
    "XREAD COUNT 1 BLOCK 0 STREAMS t 0",
    "XREAD BLOCK 0 STREAMS none s 0 $",
    "XREAD STREAMS s 0",
    "XREADGROUP GROUP g c% BLOCK 0 STREAMS t >",
    "XREADGROUP GROUP g c% COUNT 1 BLOCK 0 STREAMS t >",
    "XREADGROUP GROUP h c% COUNT 2 BLOCK 0 NOACK STREAMS t >",
    "XREADGROUP GROUP g c% BLOCK 0 STREAMS t 0",
    "XACK t g 1-1",
    "BLPOP l m 0",
    "BRPOP m l 0",
    "BLMOVE l m LEFT RIGHT 0",
    "BLMPOP 0 2 l m LEFT COUNT 2",
    "BZPOPMIN z 0",
];

struct Connection {
    conn: RespConnection,
    id: String,
    awaits_reply: bool,
}

impl Connection {
    fn open(address: SocketAddr) -> Connection {
        let mut conn = RespConnection::connect(address).expect("failed to connect");
        let Ok(Reply::Integer(id)) = conn.call(&["CLIENT", "ID"]) else {
            panic!("CLIENT ID returns an integer")
        };
        Connection { conn, id: id.to_string(), awaits_reply: false }
    }
}

/// The connections to one server, and a transcript of their requests and replies.
struct Harness {
    control: RespConnection,
    connections: Vec<Connection>,
    /// The last value substituted for `#`.
    number: u64,
    transcript: Vec<String>,
}

impl Harness {
    fn new(address: SocketAddr) -> Harness {
        let mut control = RespConnection::connect(address).expect("failed to connect");
        control.call(&["FLUSHALL"]).expect("the server replies");
        for group in ["g", "h"] {
            let create = ["XGROUP", "CREATE", "t", group, "0", "MKSTREAM"];
            control.call(&create).expect("the server replies");
        }
        let connections = (0..CONNECTIONS).map(|_| Connection::open(address)).collect();
        Harness { control, connections, number: 1, transcript: Vec::new() }
    }

    /// Sends `request` on connection `index`, or unblocks the connection if it is blocked.
    fn step(&mut self, index: usize, request: &str, unblocks_with_error: bool) {
        let client_id = self.connections[index].id.clone();
        if self.connections[index].awaits_reply {
            let mode = if unblocks_with_error { "ERROR" } else { "TIMEOUT" };
            let reply = self.control.call(&["CLIENT", "UNBLOCK", &client_id, mode]);
            self.transcript.push(format!("unblock {index}: {reply:?}"));
        } else {
            let lines: Vec<&str> = request.split("; ").collect();
            if lines.len() > 1 {
                self.send(index, "MULTI");
            }
            for line in &lines {
                self.send(index, line);
            }
            if lines.len() > 1 {
                self.send(index, "EXEC");
            }
        }
        self.wait_until_quiescent();
    }

    /// Sends one command and waits until it is answered or blocked.
    fn send(&mut self, index: usize, line: &str) {
        self.number += 1;
        let line = line.replace('#', &self.number.to_string()).replace('%', &index.to_string());
        self.transcript.push(format!("{index} sends {line}"));
        self.connections[index]
            .conn
            .send(format!("{line}\r\n").as_bytes())
            .expect("the connection is open");
        self.connections[index].awaits_reply = true;
        self.wait_until_quiescent();
    }

    /// Waits until every connection has its reply or is blocked. Two writes through the log first
    /// ensure that the follow-up effects of earlier writes have been applied.
    fn wait_until_quiescent(&mut self) {
        for _ in 0..2 {
            self.control.call(&["SET", "control", "x"]).expect("the server replies");
        }
        // Each poll is a round trip, so no sleep is needed.
        let is_quiescent = (0..POLLS_MAX).any(|_| self.is_quiescent());
        assert!(is_quiescent, "the server did not become quiescent: {:?}", self.transcript);
    }

    fn is_quiescent(&mut self) -> bool {
        let info = text(&self.control.call(&["INFO", "clients"]).expect("the server replies"));
        let (_, rest) = info.split_once("blocked_clients:").expect("INFO has blocked_clients");
        let blocked = rest.lines().next().expect("the field has a value").parse::<usize>();
        self.receive();
        let waiting = self.connections.iter().filter(|connection| connection.awaits_reply).count();
        blocked == Ok(waiting)
    }

    fn receive(&mut self) {
        for (index, connection) in self.connections.iter_mut().enumerate() {
            if let Some(reply) = connection.conn.try_reply().expect("the connection is open") {
                connection.awaits_reply = false;
                self.transcript.push(format!("{index} gets {reply:?}"));
            }
        }
    }
}

/// Runs the same random steps on both servers and compares the transcripts.
fn compare(quoris: SocketAddr, redis: SocketAddr, seed: u64) {
    let mut rng = Random(seed);
    let (mut quoris, mut redis) = (Harness::new(quoris), Harness::new(redis));
    for _ in 0..STEPS {
        let (index, request) = (rng.below(CONNECTIONS), REQUESTS[rng.below(REQUESTS.len())]);
        let unblocks_with_error = rng.below(2) == 0;
        for harness in [&mut quoris, &mut redis] {
            harness.step(index, request, unblocks_with_error);
            // The replies within one step can arrive in any order.
            harness.transcript.sort();
        }
        assert_eq!(quoris.transcript, redis.transcript, "seed {seed}");
        quoris.transcript.clear();
        redis.transcript.clear();
    }
}

#[test]
fn blocking_commands_match_redis() {
    let (node, redis) = (Node::start(&["--appendfsync", "no"]), Redis::start_newest(&[]));
    for seed in 1..=SEEDS {
        compare(node.address(), redis.address(), seed);
    }
}
