//! No job is popped for a blocked client that cannot receive it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use quoris_resp::Reply;
use quoris_tests::client::info;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::wait;

use super::outages::StopGuard;
use super::{ARGUMENTS, Client, Shard, shards};

/// Every blocking command that consumes. Each takes one job.
const POPS: [&str; 9] = [
    "BLPOP {a}list 0",
    "BRPOP {a}list 0",
    "BLMPOP 0 1 {a}list LEFT",
    "BLMOVE {a}list {a}taken LEFT LEFT 0",
    "BRPOPLPUSH {a}list {a}taken 0",
    "BZPOPMIN {a}zset 0",
    "BZPOPMAX {a}zset 0",
    "BZMPOP 0 1 {a}zset MIN",
    "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS {a}stream >",
];

/// Adds jobs to a list, a sorted set and a stream.
struct Producer {
    client: Client,
    pushed: usize,
}

impl Producer {
    fn start(address: SocketAddr) -> Producer {
        let mut client = Client::connect(address);
        assert_eq!(client.call("FLUSHALL; XGROUP CREATE {a}stream g 0 MKSTREAM"), "OK; OK");
        Producer { client, pushed: 0 }
    }

    /// Adds one job for each of [`POPS`].
    fn push_round(&mut self) {
        for pop in POPS {
            self.pushed += 1;
            let command = match pop {
                _ if pop.contains("list") => "RPUSH {a}list",
                _ if pop.contains("zset") => "ZADD {a}zset 0",
                _ => "XADD {a}stream * job",
            };
            let reply = self.client.call(&format!("{command} {}", self.pushed));
            assert!(reply.starts_with(char::is_numeric), "{reply}");
        }
    }

    /// The number of jobs that have been popped, or assigned to a consumer.
    fn consumed(&mut self) -> usize {
        let mut count = |command| -> usize {
            let reply = self.client.call(command);
            reply.trim_start_matches('[').split(' ').next().unwrap().parse().unwrap()
        };
        let stored = count("LLEN {a}list") + count("ZCARD {a}zset") + count("XLEN {a}stream");
        self.pushed + count("XPENDING {a}stream g") - stored
    }
}

fn start_workers(node: &Node, address: SocketAddr, count: usize) -> Vec<Client> {
    let blocked = || info::<usize>(node.address(), "blocked_clients").expect("the node is running");
    let expected = blocked() + count;
    let start = |pop: &&str| {
        let mut worker = Client::connect(address);
        worker.send(pop);
        worker
    };
    let workers = POPS.iter().cycle().take(count).map(start).collect();
    wait::until("the workers are blocked", || (blocked() == expected).then_some(()));
    workers
}

/// Waits until each worker has a reply or is closed, and counts the jobs.
fn received(workers: &mut [Client]) -> usize {
    let replies = workers.iter_mut().map(|worker| worker.0.reply());
    replies.filter(|reply| matches!(reply, Ok(Reply::Array(_) | Reply::Bulk(_)))).count()
}

/// `RESTART_ROUNDS=100` sets the number of restarts, which alternate between follower and leader.
#[test]
fn graceful_stop_loses_no_job() {
    let rounds = std::env::var("RESTART_ROUNDS").map_or(4, |it| it.parse().expect("a number"));
    let mut cluster = Cluster::start_gateways(3, &ARGUMENTS);
    for round in 0..rounds {
        let (members, is_leader) = (cluster.members_of("a"), round % 2 == 1);
        let mut producer = Producer::start(cluster.nodes[members[2]].standalone_address());
        let node = &mut cluster.nodes[members[usize::from(!is_leader)]];
        let mut workers =
            if is_leader { start_workers(node, node.address(), 200) } else { Vec::new() };
        workers.extend(start_workers(node, node.standalone_address(), 600));
        // The node stops at once if its clients have been idle for a second.
        sleep(Duration::from_secs(1));
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _guard = StopGuard(&stop);
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    producer.push_round();
                }
            });
            assert!(node.terminate().expect("failed to stop").success());
        });
        assert_eq!(received(&mut workers), producer.consumed(), "round {round}");
        node.restart();
        cluster.wait_until_healthy();
    }
}

#[test]
fn stopping_gateway_delivers_a_job_whose_reply_was_lost_on_the_bus() {
    let shard = &mut Shard::start(&[]);
    let node = &shard.cluster.nodes[shard.gateway];
    let mut workers = start_workers(node, node.standalone_address(), 1);
    let (mut muting, mut producer) = (shard.connect(), shard.connect_to_leader());
    let id = muting.call("CLIENT ID");
    muting.send(&format!("INCR {}", quoris_tests::proxy::MUTE));
    producer.wait_for("DBSIZE", "1");
    assert_eq!(shard.connect().call(&format!("CLIENT KILL ID {id}")), "1");
    assert_eq!(producer.call("RPUSH {a}list job"), "1");
    shard.cluster.nodes[shard.gateway].signal("-TERM");
    sleep(Duration::from_secs(2));
    shard.proxies[shard.leader].set_blocked(true);
    shard.proxies[shard.leader].set_blocked(false);
    let left = 1 - received(&mut workers);
    assert_eq!(shard.connect_to(shard.leader).call("LLEN {a}list"), left.to_string());
}

#[test]
fn stopping_node_finishes_sending_a_large_job() {
    let node = Node::start(&["--appendfsync", "no"]);
    let mut workers = start_workers(&node, node.address(), 1);
    let job = "j".repeat(16 << 20);
    Client::connect(node.address()).0.call(&["RPUSH", "{a}list", &job]).expect("the node replies");
    node.signal("-TERM");
    sleep(Duration::from_millis(500));
    assert_eq!(received(&mut workers), 1);
}

/// Freezes `gateway` while it has blocked clients, and pushes jobs a second later.
fn assert_pops_are_suspended(gateway: &Node, other: &Node) {
    let mut producer = Producer::start(other.standalone_address());
    let mut workers = start_workers(gateway, gateway.standalone_address(), POPS.len());
    let mut later_workers = start_workers(other, other.standalone_address(), POPS.len());
    gateway.signal("-STOP");
    sleep(Duration::from_secs(1));
    producer.push_round();
    producer.push_round();
    assert_eq!(received(&mut later_workers), POPS.len());
    assert_eq!(producer.consumed(), POPS.len());
    gateway.signal("-CONT");
    assert_eq!(received(&mut workers), POPS.len());
}

#[test]
fn nothing_is_popped_for_a_silent_follower_until_it_returns() {
    let cluster = Cluster::start_gateways(3, &ARGUMENTS);
    let followers = cluster.followers_of("a");
    assert_pops_are_suspended(&cluster.nodes[followers[0]], &cluster.nodes[followers[1]]);
}

#[test]
fn nothing_is_popped_for_a_silent_gateway_of_another_shard() {
    let cluster = shards::start(2, 1, &[]);
    let leader = cluster.leader_of("a");
    let (leader, gateway) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    assert_pops_are_suspended(gateway, leader);

    // This pop has had no first attempt when its gateway goes silent.
    let mut operator = Client::connect(leader.address());
    assert_eq!(operator.call("RPUSH {a}list job; CLIENT PAUSE 1000000 WRITE"), "1; OK");
    let [mut worker, mut reader] = [gateway.standalone_address(); 2].map(Client::connect);
    assert_eq!(worker.call("PING"), "PONG");
    worker.send(POPS[0]);
    assert_eq!(reader.call("LLEN {a}list; PING; LLEN {a}list"), "1; PONG; 1");
    gateway.signal("-STOP");
    sleep(Duration::from_secs(1));
    assert_eq!(operator.call("CLIENT UNPAUSE"), "OK");
    assert_eq!(operator.call("RPUSH {a}list other"), "2");
    gateway.signal("-CONT");
    assert_eq!(worker.read(1), "[{a}list job]");
}
