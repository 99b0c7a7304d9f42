//! Pub/sub, keyspace notifications and cache invalidation across nodes.

use quoris_engine::Slot;

use crate::connection::Connection;
use crate::{TestCluster, until};

/// Connects to node `at`, sends a subscribe command and checks the confirmation.
fn subscriber(cluster: &TestCluster, at: usize, args: &[&str]) -> Connection {
    let mut conn = cluster.machines[at].connect();
    let confirmed = conn.query(args);
    let expected = format!("[{} {} 1]", args[0].to_lowercase(), args[1]);
    assert_eq!(confirmed, expected, "on node {at}");
    conn
}

#[test]
fn publish_reaches_subscribers_on_all_nodes() {
    let cluster = TestCluster::bootstrapped(6, 1);
    let mut listeners: Vec<_> =
        (0..6).map(|at| subscriber(&cluster, at, &["SUBSCRIBE", "news"])).collect();
    let mut patterns = subscriber(&cluster, 4, &["PSUBSCRIBE", "n*"]);
    let mut deaf = subscriber(&cluster, 2, &["SUBSCRIBE", "other"]);
    for at in 0..6 {
        let mut publisher = cluster.machines[at].connect();
        // As in Redis Cluster, the reply counts only subscribers on the publisher's node.
        let here = if at == 4 { "2" } else { "1" };
        for n in 0..20 {
            assert_eq!(publisher.query(&["PUBLISH", "news", &format!("{at}.{n}")]), here);
        }
        for n in 0..20 {
            for listener in &mut listeners {
                assert_eq!(listener.next(), format!("[message news {at}.{n}]"));
            }
            assert_eq!(patterns.next(), format!("[pmessage n* news {at}.{n}]"));
        }
    }
    assert_eq!(cluster.machines[3].query(&["PUBLISH", "other", "x"]), "0");
    assert_eq!(deaf.next(), "[message other x]");
}

#[test]
fn confirmed_subscription_is_visible_to_all_nodes() {
    let cluster = TestCluster::bootstrapped(3, 2);
    // Wait until the pub/sub streams between the nodes are established.
    let mut first = subscriber(&cluster, 0, &["SUBSCRIBE", "ready"]);
    for at in 1..3 {
        until("the nodes have met", || {
            cluster.machines[at].query(&["PUBLISH", "ready", "x"]);
            first.set_read_timeout(std::time::Duration::from_millis(100));
            first.try_next().ok()
        });
    }
    let mut publishers: Vec<_> = (1..3).map(|at| cluster.machines[at].connect()).collect();
    for n in 0..50 {
        let channel = format!("c{n}");
        let mut conn = subscriber(&cluster, 0, &["SUBSCRIBE", &channel]);
        for (at, publisher) in publishers.iter_mut().enumerate() {
            assert_eq!(publisher.query(&["PUBLISH", &channel, &at.to_string()]), "0");
            assert_eq!(conn.next(), format!("[message {channel} {at}]"));
        }
    }
}

#[test]
fn shard_channels_stay_within_their_shard() {
    let cluster = TestCluster::bootstrapped(6, 2);
    let shard_of = |channel: &str| {
        let slot = Slot::of_key(channel.as_bytes()).number();
        let slots = cluster.query_with_retries(0, &["CLUSTER", "SLOTS"]);
        let ends = slots.trim_matches(['[', ']']).split("] [").next().map(str::to_owned);
        let end: u16 = ends.and_then(|it| it.split(' ').nth(1)?.parse().ok()).expect("a range");
        usize::from(slot > end)
    };
    let (here, there): (Vec<_>, Vec<_>) =
        (0..6).partition(|at| cluster.members(shard_of("a")).any(|member| member == *at));
    let leader = cluster.wait_for_leader(shard_of("a"));
    // Followers also accept SSUBSCRIBE and SPUBLISH.
    let mut listeners: Vec<_> =
        here.iter().map(|at| subscriber(&cluster, *at, &["SSUBSCRIBE", "a"])).collect();
    for at in &here {
        let publisher = &cluster.machines[*at];
        assert_eq!(publisher.query(&["SPUBLISH", "a", &at.to_string()]), "1");
        for listener in &mut listeners {
            assert_eq!(listener.next(), format!("[smessage a {at}]"));
        }
    }
    let moved = format!("-MOVED 15495 127.0.0.1:{}", cluster.machines[leader].port);
    for at in there {
        assert_eq!(cluster.machines[at].query(&["SSUBSCRIBE", "a"]), moved);
        assert_eq!(cluster.machines[at].query(&["SPUBLISH", "a", "x"]), moved);
    }
}

#[test]
fn restarted_node_resynchronizes_subscriptions() {
    let mut cluster = TestCluster::bootstrapped(3, 2);
    let mut listener = subscriber(&cluster, 0, &["SUBSCRIBE", "news"]);
    let leader = cluster.wait_for_leader(0);
    let dead = if leader == 0 { 1 } else { leader };
    cluster.machines[dead].crash();
    let alive = 3 - dead;
    assert_eq!(cluster.machines[alive].query(&["PUBLISH", "news", "without it"]), "0");
    assert_eq!(listener.next(), "[message news without it]");
    cluster.machines[dead].power_on();
    cluster.wait_until_healthy(&[0, 1, 2]);
    listener.set_read_timeout(std::time::Duration::from_millis(200));
    let mut count = 0;
    until("a message of the node that was away arrives", || {
        count += 1;
        cluster.machines[dead].query(&["PUBLISH", "news", &count.to_string()]);
        listener.try_next().ok()
    });
    let mut other = subscriber(&cluster, dead, &["SUBSCRIBE", "back"]);
    other.set_read_timeout(std::time::Duration::from_millis(200));
    until("a message to the node that was away arrives", || {
        cluster.machines[0].query(&["PUBLISH", "back", "x"]);
        other.try_next().ok()
    });
}

#[test]
fn followers_send_notifications_and_invalidations() {
    let cluster = TestCluster::bootstrapped(3, 2);
    assert_eq!(cluster.query_with_retries(0, &["SET", "a", "1"]), "OK");
    let leader = cluster.wait_for_leader(0);
    let follower = &cluster.machines[(leader + 1) % 3];
    assert_eq!(follower.query(&["CONFIG", "SET", "notify-keyspace-events", "EA"]), "OK");
    let mut reader = follower.connect();
    reader.query(&["HELLO", "3"]);
    assert_eq!(reader.query(&["READONLY"]), "OK");
    assert_eq!(reader.query(&["CLIENT", "TRACKING", "ON"]), "OK");
    until("the follower has the key", || (reader.query(&["GET", "a"]) == "1").then_some(()));
    let mut listener = follower.connect();
    let channel = "__keyevent@0__:*";
    assert_eq!(listener.query(&["PSUBSCRIBE", channel]), format!("[psubscribe {channel} 1]"));
    assert_eq!(cluster.query_with_retries(leader, &["DEL", "a"]), "1");
    assert_eq!(listener.next(), format!("[pmessage {channel} __keyevent@0__:del a]"));
    assert_eq!(reader.next(), "[invalidate [a]]");
}

#[test]
fn losing_leadership_flushes_client_caches() {
    let cluster = TestCluster::bootstrapped(3, 2);
    assert_eq!(cluster.query_with_retries(0, &["SET", "a", "1"]), "OK");
    let leader = cluster.wait_for_leader(0);
    let mut reader = cluster.machines[leader].connect();
    reader.query(&["HELLO", "3"]);
    assert_eq!(reader.query(&["CLIENT", "TRACKING", "ON"]), "OK");
    assert_eq!(reader.query(&["GET", "a"]), "1");
    assert_eq!(cluster.machines[(leader + 1) % 3].query(&["CLUSTER", "FAILOVER"]), "OK");
    assert_eq!(reader.next(), "[invalidate nil]");
}
