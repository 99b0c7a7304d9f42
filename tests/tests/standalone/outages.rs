//! The standalone port during repeated failovers, without a quorum, and at shutdown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quoris_tests::client::{info, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::proxy::MUTE;
use quoris_tests::wait;

use super::{Client, Shard};

/// Calls `request` with increasing numbers until `stop` is set. Returns their count and the longest
/// duration.
pub(super) fn repeat(stop: &AtomicBool, mut request: impl FnMut(u64)) -> (u64, Duration) {
    let (mut count, mut slowest) = (0, Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        count += 1;
        request(count);
        slowest = slowest.max(started.elapsed());
    }
    (count, slowest)
}

/// Sets the flag when a test panics, so that its threads end.
pub(super) struct StopGuard<'a>(pub(super) &'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// `FAILOVER_ROUNDS=100` sets the number of kills. The nodes have their default timing.
#[test]
fn clients_that_never_retry_survive_leader_kills() {
    let rounds = std::env::var("FAILOVER_ROUNDS").map_or(5, |it| it.parse().expect("a number"));
    let mut cluster = Cluster::start_gateways(3, &["--standalone-timeout", "100000"]);
    let (address, stop) = (cluster.nodes[0].standalone_address(), AtomicBool::new(false));
    let [mut counter, mut pipeline, mut producer, mut consumer] = [address; 4].map(Client::connect);
    let (results, recovered) = std::thread::scope(|scope| {
        let (stop, guard) = (&stop, StopGuard(&stop));
        let count = move |n: u64| assert_eq!(counter.call("INCR counter"), n.to_string());
        let pipelined = move |n: u64| {
            let (first, second) = (2 * n - 1, 2 * n);
            assert_eq!(
                pipeline.call("INCR p; GET p; INCR p"),
                format!("{first}; {first}; {second}")
            );
        };
        let queue = move |n: u64| {
            consumer.send("BRPOP queue 0");
            assert_eq!(producer.call(&format!("LPUSH queue {n}")), "1");
            assert_eq!(consumer.read(1), format!("[queue {n}]"));
        };
        let threads = [
            scope.spawn(move || repeat(stop, count)),
            scope.spawn(move || repeat(stop, pipelined)),
            scope.spawn(move || repeat(stop, queue)),
        ];
        for _ in 0..rounds {
            let leader = wait::until("another node leads", || {
                let leader = cluster.leader_of("key");
                if leader == 0 {
                    query_text(cluster.nodes[1].address(), "CLUSTER FAILOVER");
                }
                (leader != 0).then_some(leader)
            });
            cluster.nodes[leader].kill();
            cluster.wait_until_healthy();
            cluster.nodes[leader].restart();
            cluster.wait_until_healthy();
        }
        drop(guard);
        let recovered = info::<u64>(address, "quoris_forwarding_recovered_requests");
        (threads.map(|thread| thread.join().expect("every reply is correct")), recovered)
    });
    let expected = format!("{}; {}; 0", results[0].0, 2 * results[1].0);
    assert_eq!(Client::connect(address).call("GET counter; GET p; LLEN queue"), expected);
    println!("{rounds} kills; requests and slowest: {results:.3?}; recovered: {recovered:?}");
}

#[test]
fn errors_without_a_quorum_tell_whether_a_command_may_have_been_executed() {
    let shard = &mut Shard::start(&[]);
    let mut client = shard.connect();
    let mut admin = Client::connect(shard.cluster.nodes[shard.gateway].address());
    assert_eq!(admin.call("CONFIG SET standalone-timeout 200"), "OK");
    client.send(&format!("INCR {MUTE}; GET a"));
    shard.connect_to_leader().wait_for(&format!("GET {MUTE}"), "1");
    let other = 3 - shard.leader - shard.gateway;
    shard.cluster.nodes[other].kill();
    shard.kill_leader();
    assert!(client.read(1).starts_with("ERR outcome unknown"));
    assert!(client.read(1).starts_with("TRYAGAIN The request was not executed"));
    assert!(client.call("INCR refused").starts_with("TRYAGAIN The request was not executed"));
    assert_eq!(client.call("PING"), "PONG");

    assert_eq!(admin.call("CONFIG SET standalone-timeout 100000"), "OK");
    let mut departed = shard.connect();
    departed.send("INCR departed");
    shard.wait_for_field("quoris_forwarding_held_clients", 1);
    drop(departed);
    shard.wait_for_field("quoris_forwarding_held_clients", 0);
    client.send("MGET refused departed");
    shard.cluster.nodes[other].restart();
    assert_eq!(client.read(1), "[nil nil]");
}

#[test]
fn leader_releases_the_blocked_clients_of_a_frozen_gateway() {
    let shard = Shard::start(&[]);
    let (mut client, leader) = (shard.connect(), shard.cluster.nodes[shard.leader].address());
    let wait_for_blocked = |count: u64| {
        let condition = format!("{count} keys have a blocked client");
        wait::until(&condition, || {
            (info(leader, "total_blocking_keys") == Some(count)).then_some(())
        });
    };
    client.send("BRPOP queue 0");
    wait_for_blocked(1);
    shard.cluster.nodes[shard.gateway].signal("-STOP");
    wait_for_blocked(0);
    assert_eq!(shard.connect_to_leader().call("LPUSH queue job; LLEN queue"), "1; 1");
    shard.cluster.nodes[shard.gateway].signal("-CONT");
    assert_eq!(client.read(1), "[queue job]");
}

#[test]
fn stopping_gateway_answers_every_command_that_it_executes() {
    let shard = &mut Shard::start(&[]);
    for node in [shard.gateway, shard.leader] {
        let key = format!("counter{node}");
        let mut client = shard.connect_to(node);
        let mut acknowledged = 0;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while let Ok(reply) = client.0.call(&["INCR", &key]) {
                    acknowledged = reply.as_integer().expect("there is no error");
                }
            });
            shard.connect_to(node).wait_for(&format!("EXISTS {key}"), "1");
            assert!(shard.cluster.nodes[node].terminate().expect("failed to stop").success());
        });
        shard.cluster.nodes[node].restart();
        shard.cluster.wait_until_healthy();
        assert_eq!(shard.connect().call(&format!("GET {key}")), acknowledged.to_string());
    }
}
