//! Redis and Valkey replicas (PSYNC) of a shard across failovers.

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::replica_check::{RandomWrites, dump_keyspace, send_fixed_writes};
use quoris_tests::wait;

use super::writer::Writer;

/// The long node timeout avoids spurious elections on a loaded machine.
const ARGUMENTS: [&str; 4] = ["--databases", "16", "--cluster-node-timeout", "2000"];
const KEY: &str = "followed";

/// Makes `redis` a replica of `node` and waits until it is online.
fn replicate_from(redis: &Redis, node: &Node) {
    let port = node.address().port();
    let reply =
        query(redis.address(), &format!("REPLICAOF 127.0.0.1 {port}")).expect("the server replies");
    // The reply has a suffix if it already replicates from this node.
    assert!(text(&reply).starts_with("OK"), "{reply:?}");
    wait::until("the replica is online", || {
        let output = text(&query(node.address(), "INFO replication").ok()?);
        output.contains("state=online").then_some(())
    });
}

fn assert_converges(redis: &Redis, leader: &Node) {
    let dump_both = || (dump_keyspace(leader.address()), dump_keyspace(redis.address()));
    let is_equal = |(expected, actual)| (expected == actual).then_some(());
    assert!(wait::try_until(|| is_equal(dump_both())).is_some(), "{:#?}", dump_both());
}

/// Points the replica at each node in turn. It needs one full resync, and partial resyncs
/// afterwards.
fn assert_partial_resync_on_every_node(redis: &Redis) {
    let mut cluster = Cluster::start(1, 3, &ARGUMENTS);
    let first = cluster.leader_of(KEY);
    let created = query(cluster.nodes[first].address(), "XGROUP CREATE stream group 0 MKSTREAM");
    assert_eq!(text(&created.expect("the server replies")), "OK");
    send_fixed_writes(cluster.nodes[first].address(), 5);
    replicate_from(redis, &cluster.nodes[first]);

    cluster.nodes[first].wait_for_log("sent the snapshot for a full resync");
    let writer = Writer::start(&cluster, KEY);
    cluster.nodes[first].kill();
    let second = cluster.leader_of(KEY);
    replicate_from(redis, &cluster.nodes[second]);
    send_fixed_writes(cluster.nodes[second].address(), 5);
    writer.wait_for_rounds(1);
    writer.finish().assert_present(&cluster);
    assert_converges(redis, &cluster.nodes[second]);

    let third = cluster.followers_of(KEY).into_iter().find(|index| *index != first);
    let third = third.expect("the shard has a third node");
    // A node waits only one second for entries that its replica already has, then starts a full
    // resync.
    let applied = |index: usize| {
        quoris_tests::client::info::<u64>(cluster.nodes[index].address(), "quoris_applied_index")
    };
    let target = applied(second);
    wait::until("the follower has caught up", || (applied(third) >= target).then_some(()));
    replicate_from(redis, &cluster.nodes[third]);
    send_fixed_writes(cluster.nodes[second].address(), 5);
    assert_converges(redis, &cluster.nodes[second]);

    cluster.nodes[first].restart();
    cluster.wait_until_healthy();
    replicate_from(redis, &cluster.nodes[first]);
    send_fixed_writes(cluster.nodes[cluster.leader_of(KEY)].address(), 5);
    assert_converges(redis, &cluster.nodes[cluster.leader_of(KEY)]);

    for node in [first, second, third] {
        cluster.nodes[node].wait_for_log("accepted a partial resync");
        let log = cluster.nodes[node].log();
        let (full_resyncs, partial_resyncs) = (
            log.matches("sent the snapshot for a full resync").count(),
            log.matches("accepted a partial resync").count(),
        );
        assert_eq!(
            (full_resyncs, partial_resyncs > 0),
            (usize::from(node == first), true),
            "{log}"
        );
    }
}

#[test]
fn redis_7_replica_resyncs_partially_from_other_nodes() {
    assert_partial_resync_on_every_node(&Redis::start(&[]));
}

#[test]
fn newest_redis_replica_resyncs_partially_from_other_nodes() {
    let redis = Redis::start_newest(&[]);
    assert_partial_resync_on_every_node(&redis);
}

/// The replication ID changes with the leader, also for a replica that stays connected to one node.
#[test]
fn a_redis_replica_resumes_after_it_has_followed_through_a_leader_change() {
    let redis = Redis::start(&[]);
    let mut cluster = Cluster::start(1, 3, &ARGUMENTS);
    let (leader, followers) = (cluster.leader_of(KEY), cluster.followers_of(KEY));
    let created = query(cluster.nodes[leader].address(), "XGROUP CREATE stream group 0 MKSTREAM");
    assert_eq!(text(&created.expect("the node replies")), "OK");
    replicate_from(&redis, &cluster.nodes[followers[0]]);
    send_fixed_writes(cluster.nodes[leader].address(), 5);
    assert_converges(&redis, &cluster.nodes[leader]);

    cluster.nodes[leader].kill();
    let leader = &cluster.nodes[cluster.leader_of(KEY)];
    send_fixed_writes(leader.address(), 5);
    assert_converges(&redis, leader);
    query(redis.address(), "CLIENT KILL TYPE master").expect("the request failed");
    send_fixed_writes(leader.address(), 5);
    assert_converges(&redis, leader);
    let followed = cluster.nodes[followers[0]].address();
    assert_eq!(quoris_tests::client::info(followed, "sync_full"), Some(1));
}

#[test]
fn redis_replica_receives_published_messages() {
    let cluster = Cluster::start(2, 1, &[]);
    let redis = Redis::start(&[]);
    replicate_from(&redis, &cluster.nodes[0]);
    let mut subscriber = RespConnection::connect(redis.address()).expect("failed to connect");
    subscriber.call(&["SUBSCRIBE", "news"]).expect("the server replies");
    for (node, message) in cluster.nodes.iter().zip(["one", "other"]) {
        // The first node may not have subscribed at the other one yet.
        wait::until("the subscriber receives the message", || {
            query(node.address(), &format!("PUBLISH news {message}")).expect("the server replies");
            let received = subscriber.try_reply().expect("the connection is open")?;
            let received: Vec<String> = received.as_slice()?.iter().map(text).collect();
            (received == ["message", "news", message]).then_some(())
        });
    }
}

/// The default number of leader kills; `FAILOVERS=200` takes minutes.
const FAILOVERS: usize = 2;

/// The replicas switch between nodes while leaders are killed, and must converge after each
/// failover.
#[test]
fn redis_and_valkey_replicas_survive_failovers() {
    let replicas = [Redis::start_newest(&[]), Redis::start_valkey(&[])];
    let mut cluster = Cluster::start(1, 3, &ARGUMENTS);
    let failovers = std::env::var("FAILOVERS")
        .map_or(FAILOVERS, |count| count.parse().expect("the value is a number"));
    let mut writes = RandomWrites::new(1);
    for round in 0..failovers {
        let leader = cluster.leader_of(KEY);
        for (index, redis) in replicas.iter().enumerate() {
            replicate_from(redis, &cluster.nodes[(round + index) % 3]);
        }
        let mut conn =
            RespConnection::connect(cluster.nodes[leader].address()).expect("failed to connect");
        (0..20).for_each(|_| writes.send(&mut conn, 100).expect("the server replies"));
        std::thread::scope(|scope| {
            let workload = scope.spawn(|| while writes.send(&mut conn, 10).is_ok() {});
            cluster.nodes[leader].kill();
            workload.join().expect("the thread does not panic");
        });
        let new_leader = cluster.leader_of(KEY);
        let mut conn = RespConnection::connect(cluster.nodes[new_leader].address())
            .expect("failed to connect");
        writes.send(&mut conn, 100).expect("the server replies");
        cluster.nodes[leader].restart();
        cluster.wait_until_healthy();
        for (index, redis) in replicas.iter().enumerate() {
            // Switch nodes, because the replica's master may have been killed.
            replicate_from(redis, &cluster.nodes[(round + index + 1) % 3]);
            assert_converges(redis, &cluster.nodes[cluster.leader_of(KEY)]);
        }
    }
}
