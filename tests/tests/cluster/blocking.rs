//! Blocked clients across leadership transfers and leader crashes.

use std::net::SocketAddr;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

use super::start_shard;

const ROUNDS: usize = 3;

/// Connects, sends the `setup` commands and then `line`, and waits until one more client of the
/// node is blocked.
pub fn block_client(address: SocketAddr, setup: &[&str], line: &str) -> RespConnection {
    let mut conn = RespConnection::connect(address).expect("the node listens");
    for line in setup {
        assert_eq!(text(&call(&mut conn, line)), "OK");
    }
    let expected_count = blocked_clients(address).expect("the server replies") + 1;
    conn.send(format!("{line}\r\n").as_bytes()).expect("failed to send");
    wait::until("the client is blocked", || {
        (blocked_clients(address) == Some(expected_count)).then_some(())
    });
    conn
}

fn blocked_clients(address: SocketAddr) -> Option<usize> {
    let info = text(&query(address, "INFO clients").ok()?);
    info.split_once("blocked_clients:")?.1.lines().next()?.parse().ok()
}

pub fn call(conn: &mut RespConnection, line: &str) -> Reply {
    let args: Vec<&str> = line.split(' ').collect();
    conn.call(&args).expect("the node replies")
}

/// Returns the entry IDs in the reply to a read of one stream.
pub fn entry_ids(reply: &Reply) -> Vec<String> {
    let streams =
        reply.as_slice().unwrap_or_else(|| panic!("expected an array of streams: {reply:?}"));
    let entries = streams[0].as_slice().and_then(|pair| pair[1].as_slice());
    let id = |entry: &Reply| {
        text(&entry.as_slice().expect("an entry is an array of its ID and fields")[0])
    };
    entries.expect("the stream has an array of entries").iter().map(id).collect()
}

/// Returns the leader for the slot of `key`. Probes with another key of that slot, because `GET`
/// fails on a stream.
fn leader_address(cluster: &Cluster, key: &str) -> SocketAddr {
    cluster.nodes[cluster.leader_of(&format!("none:{{{key}}}"))].address()
}

#[test]
fn blocked_clients_are_released_on_leadership_transfer() {
    let cluster = &mut start_shard();
    let key = "waiting:moves";
    let address = leader_address(cluster, key);
    query(address, &format!("XGROUP CREATE {key} g $ MKSTREAM")).expect("XGROUP CREATE replies");
    let lines = [
        format!("XREAD BLOCK 0 STREAMS {key} $"),
        format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {key} >"),
        format!("BLPOP {{{key}}}:list 0"),
    ];
    let blocked_conns: Vec<RespConnection> =
        lines.iter().map(|line| block_client(address, &[], line)).collect();
    let new_leader = cluster.followers_of(&format!("none:{{{key}}}"))[0];
    cli(&["failover", "--yes", &cluster.nodes[new_leader].address().to_string()]).success();
    for mut conn in blocked_conns {
        let error = text(&conn.reply().expect("the server replies"));
        assert!(error.starts_with("UNBLOCKED ") || error.starts_with("MOVED "), "{error}");
    }
    let address = leader_address(cluster, key);
    let mut consumer = block_client(address, &[], &lines[1]);
    query(address, &format!("XADD {key} 1-1 f v")).expect("XADD replies");
    assert_eq!(entry_ids(&consumer.reply().expect("the server replies")), ["1-1"]);
}

#[test]
fn stream_entry_is_delivered_once_across_leader_crashes() {
    let cluster = &mut start_shard();
    let key = "waiting:dies";
    let address = leader_address(cluster, key);
    query(address, &format!("XGROUP CREATE {key} g $ MKSTREAM")).expect("XGROUP CREATE replies");
    let line = format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {key} >");
    for round in 1..=ROUNDS {
        let key_of_shard = format!("none:{{{key}}}");
        let old_leader = cluster.leader_of(&key_of_shard);
        let mut old_leader_client = block_client(cluster.nodes[old_leader].address(), &[], &line);
        // A reader on a follower stays blocked, even if that follower becomes leader.
        let follower = cluster.nodes[cluster.followers_of(&key_of_shard)[0]].address();
        let read = format!("XREAD BLOCK 0 STREAMS {key} $");
        let mut reader = block_client(follower, &["READONLY"], &read);
        cluster.nodes[old_leader].kill();
        old_leader_client.reply().expect_err("the node was killed");
        cluster.wait_until_healthy();
        let address = leader_address(cluster, key);
        let mut consumer = block_client(address, &[], &line);
        let id = format!("{round}-1");
        query(address, &format!("XADD {key} {id} f v")).expect("XADD replies");
        assert_eq!(entry_ids(&consumer.reply().expect("the server replies")), [&*id]);
        assert_eq!(entry_ids(&reader.reply().expect("the server replies")), [&*id]);
        let pending = query(address, &format!("XPENDING {key} g")).expect("XPENDING replies");
        let count = pending.as_slice().and_then(|parts| parts[0].as_integer());
        assert_eq!(count, Some(round as i64), "{pending:?}");
        cluster.nodes[old_leader].restart();
        cluster.wait_until_healthy();
    }
}
