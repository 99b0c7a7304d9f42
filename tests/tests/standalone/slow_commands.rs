//! A busy node is not a failed node. The simulation covers every kind of waiting client; these tests
//! block real threads.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use quoris_tests::client::query_text;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::subprocess::cli;
use quoris_tests::{http, wait};

use super::sentinel::{master_of, start_sentinels};
use super::{Client, shards, wait_for_gateways};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

/// Longer than `engine-stall-timeout`, the keepalive timeouts and the wait for a quorum.
const ENTRY_SECONDS: u64 = 12;

fn delay_entry(node: &Node, seconds: u64) {
    let command = format!("DEBUG SLEEP-ON-APPLY {seconds} slow-key");
    assert_eq!(query_text(node.address(), &command), "OK");
}

fn terms(cluster: &Cluster) -> Vec<String> {
    let terms_of = |node: &Node| {
        let health = query_text(node.address(), "CLUSTER HEALTH");
        let health: serde_json::Value = serde_json::from_str(&health).expect("it is JSON");
        format!("{} {}", health["shard"]["term"], health["topology"]["term"])
    };
    cluster.nodes.iter().map(terms_of).collect()
}

#[test]
fn slow_entry_only_pauses_the_other_clients() {
    let admin_ports = [(); 3].map(|()| free_port());
    let start = |port: u16| {
        let timeout = ["--cluster-node-timeout", "2000"];
        Node::start_gateway(&[&DEBUG[..], &timeout, &["--admin-port", &port.to_string()]].concat())
    };
    let cluster = Cluster::bootstrap(1, admin_ports.map(start).into());
    wait_for_gateways(&cluster);
    let is_ready = |port, path| http::get(port, path, "").starts_with("HTTP/1.1 200");
    for port in admin_ports {
        wait::until("the node is ready", || is_ready(port, "/readyz/standalone").then_some(()));
    }
    let connect = |node| shards::connect(&cluster, node);
    let [mut subscribers, mut writers] = [(); 2].map(|()| [0, 1, 2].map(connect));
    subscribers.iter_mut().for_each(|it| drop(it.call("SUBSCRIBE news")));
    let (before, mut slow) = (terms(&cluster), connect(cluster.leader_of("key")));

    cluster.nodes.iter().for_each(|node| delay_entry(node, ENTRY_SECONDS));
    slow.send("SET slow-key 1");
    for (node, port) in cluster.nodes.iter().zip(admin_ports) {
        node.wait_for_log("a slow command is blocking this node");
        assert!(is_ready(port, "/readyz/standalone") && is_ready(port, "/healthz"));
    }
    assert!(cluster.nodes[0].log().contains("(SET)"));
    writers.iter_mut().for_each(|it| it.send("INCR n; GET slow-key"));
    assert_eq!(slow.read(1), "OK");
    let mut replies = writers.each_mut().map(|it| it.read(2));
    replies.sort();
    assert_eq!(replies, ["1; 1", "2; 1", "3; 1"]);
    assert_eq!(slow.call("PUBLISH news hello"), "3");
    subscribers.iter_mut().for_each(|it| assert_eq!(it.read(1), "[message news hello]"));
    assert_eq!(terms(&cluster), before);
}

#[test]
fn slow_read_on_the_sentinel_master_causes_no_switch() {
    let arguments = [&DEBUG[..], &["--engine-stall-timeout", "60000"]].concat();
    let (cluster, sentinels) = start_sentinels(&arguments);
    let master = master_of(&cluster, sentinels[0]);
    let mut subscriber = Client::connect(sentinels[(master + 1) % 3]);
    subscriber.call("SUBSCRIBE +switch-master");
    assert_eq!(query_text(cluster.nodes[master].address(), "DEBUG SLEEP 6"), "OK");
    // The votes for a successor travel with the next pings.
    thread::sleep(Duration::from_secs(2));
    assert_eq!(subscriber.call("PING"), "[pong ]");
    assert_eq!(sentinels.map(|it| master_of(&cluster, it)), [master; 3]);
}

#[test]
fn doctor_names_the_command_of_a_busy_shard() {
    let mut cluster = shards::start(3, 1, &DEBUG);
    let busy = cluster.leader_of("slow-key");
    delay_entry(&cluster.nodes[busy], 60);
    let mut client = shards::connect(&cluster, busy);
    client.send("RPUSH slow-key job");
    let other = cluster.nodes[(busy + 1) % 3].address().to_string();
    let doctor = || cli(&["doctor", "--node", &other]).stdout;
    let output = wait::until("doctor finds the busy node", || {
        Some(doctor()).filter(|it| it.contains("has been busy"))
    });
    assert!(output.contains("(RPUSH)") && !output.contains("recover"), "{output}");
    cluster.nodes[(busy + 2) % 3].kill();
    let output = doctor();
    assert!(output.contains("has lost its quorum"), "{output}");
}

#[test]
fn client_that_repeats_a_slow_read_lets_the_others_commit() {
    const READS_MAX: usize = 20;
    let cluster = shards::start(1, 3, &DEBUG);
    let leader = cluster.nodes[cluster.leader_of("key")].address();
    let (mut writer, has_written) = (Client::connect(leader), AtomicBool::new(false));
    let mut reader = Client::connect(leader);
    assert_eq!(reader.call("DEBUG SLEEP 0.5"), "OK");
    thread::scope(|scope| {
        scope.spawn(|| {
            (1..=5).for_each(|count| assert_eq!(writer.call("INCR key"), count.to_string()));
            has_written.store(true, Relaxed);
        });
        let reads = (0..READS_MAX).take_while(|_| !has_written.load(Relaxed));
        assert!(reads.map(|_| reader.call("DEBUG SLEEP 0.5")).count() < READS_MAX);
    });
}
