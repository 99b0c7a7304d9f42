//! Pub/sub between gateways: a subscriber gets every message, or is disconnected.

use std::time::Duration;

use quoris_tests::client::RespConnection;
use quoris_tests::node::Node;
use quoris_tests::wait;
use tokio::time::Instant;

use super::{Client, Shard};

/// Subscribes on the follower, and waits until `publisher` counts the subscription.
fn subscribe(shard: &Shard, publisher: &mut Client, channel: &str) -> Client {
    let mut subscriber = shard.connect();
    subscriber.call(&format!("SUBSCRIBE {channel}"));
    publisher.wait_for(&format!("PUBSUB NUMSUB {channel}"), &format!("[{channel} 1]"));
    subscriber
}

#[test]
fn replies_wait_for_other_gateways_but_commands_do_not() {
    let shard = Shard::start(&[]);
    let mut publisher = shard.connect_to(shard.leader);
    let mut subscriber = subscribe(&shard, &mut publisher, "news");

    shard.cluster.nodes[shard.gateway].signal("-STOP");
    let started_at = Instant::now();
    let replies = publisher.call("PUBLISH news 1; MULTI; PUBLISH news 2; EXEC; QUIT");
    assert_eq!(replies, "1; OK; QUEUED; [1]; OK");
    assert!(started_at.elapsed() >= Duration::from_millis(250));
    publisher.assert_closed();
    shard.cluster.nodes[shard.gateway].signal("-CONT");
    assert_eq!(subscriber.read(2), "[message news 1]; [message news 2]");

    // A message from the log does not overtake an earlier one of its pipeline.
    let [mut publisher, mut local] = [shard.leader; 2].map(|node| shard.connect_to(node));
    local.call("SUBSCRIBE own");
    for logged in
        ["EVAL \"redis.call('PUBLISH', 'own', 2)\" 0", "MULTI; SET a 2; PUBLISH own 2; EXEC"]
    {
        publisher.call(&format!("SET a 1; PUBLISH own 1; {logged}"));
        assert_eq!(local.read(2), "[message own 1]; [message own 2]");
    }

    // Replies are released in parts while the pipeline continues.
    let filler = "x".repeat(3000);
    let pipeline = vec![format!("PUBLISH news 0; ECHO {filler}"); 1000].join("; ");
    assert_eq!(publisher.call(&pipeline), vec![format!("1; {filler}"); 1000].join("; "));

    assert_eq!(publisher.call("EVAL \"return redis.call('PUBLISH', 'news', 0)\" 0"), "1");
}

#[test]
fn own_message_precedes_the_end_of_its_subscription() {
    let node = Node::start_gateway(&[]);
    for mut client in [node.address(), node.standalone_address()].map(Client::connect) {
        client.call("HELLO 3; SUBSCRIBE news");
        client.send("MULTI; PUBLISH news 1; EXEC; UNSUBSCRIBE news");
        assert_eq!(client.read(5), "OK; QUEUED; [1]; [message news 1]; [unsubscribe news 0]");

        client.call("SUBSCRIBE news");
        client.send("CLIENT REPLY SKIP; PUBLISH news 2; RESET");
        assert_eq!(client.read(2), "[message news 2]; RESET");
    }
}

#[test]
fn broken_stream_is_replayed_or_closes_the_subscribers_with_a_gap() {
    let shard = Shard::start(&["--cluster-node-timeout", "10000"]);
    let mut publisher = shard.connect_to(shard.leader);
    let [mut news, mut bulk] = ["news", "bulk"].map(|it| subscribe(&shard, &mut publisher, it));
    shard.proxies[shard.gateway].set_blocked(true);
    publisher.wait_for("PUBSUB NUMSUB news", "[news 0]");
    let megabyte = "x".repeat(1 << 20);
    for channel in ["bulk"].into_iter().chain(["unused"; 34]) {
        publisher.0.call(&["PUBLISH", channel, &megabyte]).expect("the server replies");
    }
    let mut late = shard.connect();
    late.call("SUBSCRIBE late");
    publisher.call("PUBLISH news 1; PUBLISH late 2; PUBLISH news 3");
    shard.proxies[shard.gateway].set_blocked(false);
    assert_eq!(news.read(2), "[message news 1]; [message news 3]");
    assert_eq!(late.read(1), "[message late 2]");
    bulk.assert_closed();
}

#[test]
fn a_node_that_has_just_started_counts_subscribers_and_is_counted() {
    let mut shard = Shard::start(&[]);
    let mut other = shard.connect_to(shard.leader);
    let mut old_subscriber = shard.connect_to(shard.leader);
    old_subscriber.call("SUBSCRIBE old");
    let node = &mut shard.cluster.nodes[shard.gateway];
    for round in 0..4 {
        node.kill();
        node.spawn();
        let address = node.standalone_address();
        let mut client =
            Client(wait::until("the port is open", || RespConnection::connect(address).ok()));
        if round % 2 == 0 {
            assert_eq!(client.call("PUBLISH old hello"), "1");
            assert_eq!(old_subscriber.read(1), "[message old hello]");
        } else {
            client.wait_for("SUBSCRIBE new", "[subscribe new 1]");
            assert_eq!(other.call("PUBLISH new hello"), "1");
        }
    }
}
