//! Durability under `kill -9` of leaders, followers and whole clusters.

use std::time::{Duration, Instant};

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::{seeds, wait};
use redis::{Commands as _, RedisResult};

use super::snapshot::short_log_cluster;
use super::writer::{Writer, connect};
use super::{NODE_TIMEOUT, start_cluster};

/// The number of crash rounds between two verifications.
const ROUNDS_PER_CHECK: u64 = 10;

/// Waits until `node` has the same value for `key` as its leader.
fn wait_for_catch_up(cluster: &Cluster, node: usize, key: &str) {
    let leader = cluster.nodes[cluster.leader_of(key)].address();
    let mut conn =
        RespConnection::connect(cluster.nodes[node].address()).expect("failed to connect");
    conn.call(&["READONLY"]).expect("the server replies");
    wait::until("the node has caught up", || {
        let actual = conn.call(&["GET", key]).expect("the server replies");
        let expected = query(leader, &format!("GET {key}")).ok()?;
        (!actual.is_null() && actual == expected).then_some(())
    });
}

#[test]
fn writes_survive_leader_crashes() {
    let cluster = &mut start_cluster();
    let writer = Writer::start(cluster, "leader crashes");
    for key in ["first", "second"] {
        let killed = cluster.leader_of(key);
        cluster.nodes[killed].kill();
        writer.wait_for_rounds(2);
        let successor = cluster.leader_of(key);
        assert_ne!(successor, killed);
        let reply =
            query(cluster.nodes[successor].address(), &format!("SET {key} while:it:was:away"));
        assert_eq!(text(&reply.expect("the server replies")), "OK");
        cluster.nodes[killed].restart();
        wait_for_catch_up(cluster, killed, key);
    }
    writer.finish().assert_present(cluster);
}

#[test]
fn writes_survive_crash_of_all_nodes() {
    let cluster = &mut start_cluster();
    let writer = Writer::start(cluster, "before the crash");
    writer.wait_for_rounds(2);
    let written = writer.finish();
    cluster.nodes.iter_mut().for_each(quoris_tests::node::Node::kill);
    cluster.nodes.iter_mut().for_each(quoris_tests::node::Node::restart);
    cluster.wait_until_healthy();
    written.assert_present(cluster);
    Writer::start(cluster, "after the restart").finish().assert_present(cluster);
}

/// A crash of the interpreter ends its process in the middle of a script, as this one does.
#[test]
fn crash_during_a_script_affects_only_the_leader_and_does_not_recur() {
    let cluster =
        &mut Cluster::start(1, 3, &[NODE_TIMEOUT, ["--busy-reply-threshold", "10"]].concat());
    let crashed = cluster.leader_of("key");
    let address = cluster.nodes[crashed].address();
    let mut connection = RespConnection::connect(address).expect("failed to connect");
    let script = b"EVAL \"redis.call('SET', 'key', 'script') while true do end\" 0\r\n";
    connection.send(script).expect("failed to send the script");
    wait::until("the script runs", || {
        text(&query(address, "PING").ok()?).starts_with("BUSY").then_some(())
    });
    cluster.nodes[crashed].kill();
    let successor = cluster.nodes[cluster.leader_of("key")].address();
    wait::until("the new leader accepts writes", || {
        query(successor, "APPEND key client").ok()?.as_error().is_none().then_some(())
    });
    assert!(text(&query(successor, "GET key").expect("the server replies")).starts_with("client"));
    cluster.nodes[crashed].restart();
    wait_for_catch_up(cluster, crashed, "key");
}

/// Kills one, two or all nodes at random moments while snapshots are constantly written, sent and
/// loaded. `CRASH_ROUNDS=300` sets the number of rounds, and `CRASH_APPENDFSYNC=no` disables fsync.
/// `FROM` sets the seed.
#[test]
fn writes_survive_random_crashes() {
    let rounds = seeds::count("CRASH_ROUNDS", 3);
    let seed = seeds::range(1, 1).start;
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let cluster = &mut short_log_cluster();
    let (started, mut acknowledged) = (Instant::now(), 0);
    for first in (0..rounds).step_by(ROUNDS_PER_CHECK as usize) {
        let writer = Writer::start(cluster, &format!("from round {first} on"));
        let last = rounds.min(first + ROUNDS_PER_CHECK);
        (first..last)
            .for_each(|round| crash_random_nodes(cluster, 1 + round as usize % 3, &mut rng));
        let written = writer.finish();
        written.assert_present(cluster);
        acknowledged += written.count();
        cluster.assert_replicas_equal(3);
        println!("{last} rounds, {acknowledged} writes, {:.0?}", started.elapsed());
    }
}

/// Kills `count` nodes at a random moment and restarts them.
fn crash_random_nodes(cluster: &mut Cluster, count: usize, rng: &mut fastrand::Rng) {
    grow_log(cluster, rng.usize(..120));
    std::thread::sleep(Duration::from_millis(rng.u64(..30)));
    let first = rng.usize(..3);
    let killed = (first..first + count).map(|index| index % 3);
    killed.clone().for_each(|index| cluster.nodes[index].kill());
    if count == 1 {
        // The log may advance so far that the killed node needs a snapshot.
        grow_log(cluster, rng.usize(..240));
    }
    killed.for_each(|index| cluster.nodes[index].restart());
    cluster.wait_until_healthy();
}

/// Writes `count` 20 kB values. About 50 of them trigger a snapshot.
fn grow_log(cluster: &Cluster, count: usize) {
    let (mut connection, value) = (connect(cluster), "v".repeat(20_000));
    for number in 0..count {
        // Failed writes are irrelevant here.
        let _: RedisResult<()> = connection.set(format!("log:{number}"), &value);
    }
}
