//! Transfers streams between the engine and Redis 7.0 with `DUMP` and `RESTORE`.

use quoris_engine::Rng;

use crate::support::reply::Reply;
use crate::support::server::{Product, Server};
use crate::support::session::Session;

const CONSUMERS: [&str; 2] = ["alice", "bobby"];

fn call_server(server: &mut Server, line: &str) -> Reply {
    server.call(&line.split(' ').collect::<Vec<_>>())
}

fn run_line(session: &mut Session, line: &str) -> Reply {
    session.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Generates commands that build a stream with gaps, differently shaped nodes, groups, consumers
/// and pending entries.
fn random_stream_commands(rng: &mut Rng) -> Vec<String> {
    let mut lines = vec!["XGROUP CREATE s g 0 MKSTREAM".to_string()];
    let mut ms = 0;
    for _ in 0..5 + rng.below(400) {
        let consumer = CONSUMERS[rng.below(2)];
        ms += rng.below(3);
        let value = "v".repeat(rng.below(60));
        lines.push(match rng.below(12) {
            0 => format!("XDEL s {}-{}", rng.below(ms + 1), rng.below(3)),
            1 => format!("XREADGROUP GROUP g {consumer} COUNT 3 STREAMS s >"),
            2 => format!("XACK s g {}-0 {}-1", rng.below(ms + 1), rng.below(ms + 1)),
            3 => format!("XTRIM s MAXLEN ~ {}", 50 + rng.below(300)),
            4 => format!("XADD s {ms}-* other {} and -{}", value, rng.below(100_000)),
            5 => format!("XADD s MAXLEN {} {ms}-* field x{value}", 100 + rng.below(200)),
            6 => format!("XGROUP CREATE s h{} $", rng.below(4)),
            _ => format!("XADD s {ms}-* temperature {} unit {value}C", rng.below(100)),
        });
    }
    lines
}

/// Queries whose replies must match on both sides. None of them returns times.
const QUERIES: [&str; 4] =
    ["XRANGE s - +", "XREVRANGE s + - COUNT 7", "XINFO STREAM s", "XPENDING s g"];

fn assert_same_stream(session: &mut Session, server: &mut Server, seed: u64) {
    for query in QUERIES {
        let (mut actual, mut expected) = (run_line(session, query), call_server(server, query));
        if let (Reply::Array(actual), Reply::Array(expected)) = (&mut actual, &mut expected) {
            // The radix tree node count is specific to Redis's implementation.
            let is_node_count = |reply: &Reply| *reply == Reply::Bulk(b"radix-tree-nodes".to_vec());
            if let Some(index) = actual.iter().position(is_node_count) {
                actual.remove(index + 1);
                expected.remove(index + 1);
            }
            // Redis 7.0 lacks the six fields about idempotent producers.
            let is_first = |reply: &Reply| *reply == Reply::Bulk(b"idmp-duration".to_vec());
            if let Some(index) = actual.iter().position(is_first) {
                actual.drain(index..index + 12);
            }
        }
        assert_eq!(actual, expected, "seed {seed}: {query}");
    }
}

fn expect_bulk(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(bytes) => bytes,
        other => panic!("expected a bulk string, got {other:?}"),
    }
}

#[test]
fn streams_round_trip_through_redis() {
    let mut server = Server::start(Product::Redis7, &[], None);
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut session = Session::new(1);
        call_server(&mut server, "FLUSHALL");
        for line in random_stream_commands(&mut rng) {
            let (actual, expected) =
                (run_line(&mut session, &line), call_server(&mut server, &line));
            assert_eq!(actual, expected, "seed {seed}: {line}");
        }
        assert_same_stream(&mut session, &mut server, seed);
        let payload = expect_bulk(call_server(&mut server, "DUMP s"));
        session.call(&[b"RESTORE", b"s", b"0", &payload, b"REPLACE"]);
        assert_same_stream(&mut session, &mut server, seed);
        let payload = expect_bulk(run_line(&mut session, "DUMP s"));
        let reply = server.call(&[&b"RESTORE"[..], b"s", b"0", &payload, b"REPLACE"]);
        assert_eq!(reply, Reply::Simple("OK".into()), "seed {seed}");
        assert_same_stream(&mut session, &mut server, seed);
        // Node boundaries are preserved, so approximate trimming still agrees.
        for max_len in [180, 90, 20, 0] {
            let line = format!("XTRIM s MAXLEN ~ {max_len}");
            assert_eq!(
                run_line(&mut session, &line),
                call_server(&mut server, &line),
                "seed {seed}: {line}"
            );
        }
        assert_same_stream(&mut session, &mut server, seed);
    }
}
