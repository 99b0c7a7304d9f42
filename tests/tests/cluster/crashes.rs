//! Durability under `kill -9` of leaders, followers and whole clusters.

use std::time::{Duration, Instant, SystemTime};

use quoris_tests::cluster::Cluster;
use quoris_tests::wait;
use quoris_tests::wire::{Wire, ask, text};
use redis::{Commands as _, RedisResult};

use super::CLUSTER;
use super::snapshot::FORGETFUL;
use super::writer::{Writer, connect};

/// The number of crash rounds between two verifications.
const ROUNDS_AT_ONCE: u64 = 10;

/// Waits until `node` has the same value for `key` as its leader.
fn catches_up(cluster: &Cluster, node: usize, key: &str) {
    let leader = cluster.nodes[cluster.leader_of(key)].address();
    let mut wire = Wire::connect(cluster.nodes[node].address()).expect("connect");
    wire.call(&["READONLY"]).expect("a reply");
    wait::until("the node has caught up", || {
        let mine = wire.call(&["GET", key]).expect("a reply");
        let theirs = ask(leader, &format!("GET {key}")).ok()?;
        (!mine.is_null() && mine == theirs).then_some(())
    });
}

#[test]
fn writes_survive_the_death_of_leaders() {
    CLUSTER.lend(|cluster| {
        let writer = Writer::start(cluster, "leaders die");
        for key in ["first", "second"] {
            let dead = cluster.leader_of(key);
            cluster.nodes[dead].kill();
            writer.wait_for_rounds(2);
            let heir = cluster.leader_of(key);
            assert_ne!(heir, dead);
            let reply = ask(cluster.nodes[heir].address(), &format!("SET {key} while:it:was:away"));
            assert_eq!(text(&reply.expect("a reply")), "OK");
            cluster.nodes[dead].restart();
            catches_up(cluster, dead, key);
        }
        writer.finish().is_all_there(cluster);
    });
}

#[test]
fn writes_survive_the_death_of_all_nodes() {
    CLUSTER.lend(|cluster| {
        let writer = Writer::start(cluster, "everybody dies");
        writer.wait_for_rounds(2);
        let written = writer.finish();
        cluster.nodes.iter_mut().for_each(quoris_tests::node::Node::kill);
        cluster.nodes.iter_mut().for_each(quoris_tests::node::Node::restart);
        cluster.wait_until_whole();
        written.is_all_there(cluster);
        Writer::start(cluster, "everybody lives").finish().is_all_there(cluster);
    });
}

#[test]
fn a_shard_without_a_majority_acknowledges_nothing() {
    CLUSTER.lend(|cluster| {
        let key = "minority";
        let leader = cluster.leader_of(key);
        for follower in cluster.followers_of(key) {
            cluster.nodes[follower].kill();
        }
        let reply = ask(cluster.nodes[leader].address(), &format!("SET {key} lost"));
        let acknowledged = matches!(&reply, Ok(reply) if text(reply) == "OK");
        assert!(!acknowledged, "{reply:?}");
        let reply = ask(cluster.nodes[leader].address(), &format!("GET {key}"));
        assert!(!matches!(&reply, Ok(reply) if reply.as_error().is_none()), "{reply:?}");
    });
}

/// Kills one, two or all nodes at random moments while snapshots are constantly written, sent and
/// loaded. `CRASH_ROUNDS=300` sets the number of rounds, and `CRASH_APPENDFSYNC=no` disables fsync.
#[test]
fn writes_survive_deaths_at_any_moment() {
    let wanted = std::env::var("CRASH_ROUNDS").ok();
    let rounds = wanted.map_or(3, |rounds| rounds.parse().expect("CRASH_ROUNDS is a number"));
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("it is later");
    let mut chance = Chance(now.as_nanos() as u64 | 1);
    println!("seed {}", chance.0);
    FORGETFUL.lend(|cluster| {
        let (begun, mut acknowledged) = (Instant::now(), 0);
        for first in (0..rounds).step_by(ROUNDS_AT_ONCE as usize) {
            let writer = Writer::start(cluster, &format!("from round {first} on"));
            let last = rounds.min(first + ROUNDS_AT_ONCE);
            (first..last).for_each(|_| kill_some(cluster, &mut chance));
            let written = writer.finish();
            written.is_all_there(cluster);
            acknowledged += written.count();
            are_equal(cluster);
            println!("{last} rounds, {acknowledged} writes, {:.0?}", begun.elapsed());
        }
    });
}

/// An xorshift random number generator.
struct Chance(u64);

impl Chance {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % limit
    }
}

/// Kills one, two or three nodes at a random moment and restarts them.
fn kill_some(cluster: &mut Cluster, chance: &mut Chance) {
    make_log(cluster, chance.below(120));
    std::thread::sleep(Duration::from_millis(chance.below(30) as u64));
    let (first, count) = (chance.below(3), 1 + chance.below(3));
    let dead = (first..first + count).map(|at| at % 3);
    dead.clone().for_each(|at| cluster.nodes[at].kill());
    if count == 1 {
        // The log may advance so far that the killed node needs a snapshot.
        make_log(cluster, chance.below(240));
    }
    dead.for_each(|at| cluster.nodes[at].restart());
    cluster.wait_until_whole();
}

/// Writes `count` 20 kB values. About 50 of them trigger a snapshot.
fn make_log(cluster: &Cluster, count: usize) {
    let (mut connection, value) = (connect(cluster), "v".repeat(20_000));
    for number in 0..count {
        // Failed writes are irrelevant here.
        let _: RedisResult<()> = connection.set(format!("log:{number}"), &value);
    }
}

/// Runs `CLUSTER VERIFY` until all three replicas take part and are equal.
fn are_equal(cluster: &Cluster) {
    wait::until("all replicas are equal", || {
        let leader = cluster.nodes[*cluster.leaders().first()?].address();
        let field = |name: &str| {
            let info = text(&ask(leader, "CLUSTER INFO").ok()?);
            let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.map(|value| value.trim().to_owned())
        };
        let before = field("cluster_verified_index");
        ask(leader, "CLUSTER VERIFY").ok().filter(|reply| text(reply) == "OK")?;
        // A replica that is writing a snapshot skips the round.
        let deadline = Instant::now() + Duration::from_secs(40);
        while field("cluster_nodes_equal")? != "3" || field("cluster_verified_index") == before {
            assert_eq!(field("cluster_nodes_wrong")?, "");
            assert_eq!(field("cluster_nodes_at_odds")?, "");
            if Instant::now() > deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Some(())
    });
}
