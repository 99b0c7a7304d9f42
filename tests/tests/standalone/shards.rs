//! The standalone port in a cluster with several shards.
//!
//! With three shards, the keys `b`, `c` and `a` are on the first, the second and the third.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use quoris_tests::client::{info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::migration::{moved_job, start_migration};
use quoris_tests::node::Node;
use quoris_tests::proxy::MUTE;
use quoris_tests::wait;

use super::outages::{StopGuard, repeat};
use super::{ARGUMENTS, Client, Shard, wait_for_gateways};

pub(super) fn start(shards: usize, nodes_per_shard: usize, arguments: &[&str]) -> Cluster {
    let arguments = [&ARGUMENTS[..], arguments].concat();
    let nodes = (0..shards * nodes_per_shard).map(|_| Node::start_gateway(&arguments));
    let cluster = Cluster::bootstrap(shards, nodes.collect());
    wait_for_gateways(&cluster);
    cluster
}

pub(super) fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::connect(cluster.nodes[node].standalone_address())
}

/// Migrates `slots` to the shard of `node`, and waits until every node knows the result.
pub(super) fn migrate(cluster: &Cluster, slots: &str, node: usize) {
    let id = start_migration(cluster, slots, node);
    for address in cluster.addresses() {
        wait::until("the node knows that the slots have moved", || moved_job(address, &id));
    }
}

/// Stores the keys `key:0` to `key:<count - 1>`.
pub(super) fn fill(client: &mut Client, count: usize) -> BTreeSet<String> {
    let keys: BTreeSet<_> = (0..count).map(|number| format!("key:{number}")).collect();
    let commands: Vec<_> = keys.iter().map(|key| format!("SET {key} {key}")).collect();
    assert!(client.call(&commands.join("; ")).split("; ").all(|reply| reply == "OK"));
    keys
}

fn words(reply: &str) -> Vec<String> {
    reply.split(['[', ']', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Returns the sorted keys of a complete `SCAN`, including duplicates.
pub(super) fn scan(client: &mut Client, options: &str) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let mut reply = words(&client.call(&format!("SCAN {cursor} {options}")));
        cursor = reply.remove(0);
        keys.append(&mut reply);
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
}

#[test]
fn revoked_users_cannot_load_functions_through_a_lagging_node() {
    let cluster = start(3, 1, &[]);
    let library = "#!lua name=intruder\nredis.register_function('f', function() end)";
    for lagging in 0..3 {
        let mut admin = connect(&cluster, (lagging + 1) % 3);
        admin.wait_for("ACL SETUSER app on >secret ~* +@all", "OK");
        let mut client = connect(&cluster, lagging);
        client.wait_for("AUTH app secret", "OK");
        cluster.nodes[lagging].signal("-STOP");
        admin.revoke("ACL SETUSER app -function");
        client.send(&format!("FUNCTION LOAD {library:?}"));
        cluster.nodes[lagging].signal("-CONT");
        let reply = client.read(1);
        assert!(reply.starts_with("NOPERM"), "{reply}");
    }
}

#[test]
fn commands_are_routed_by_key_and_keep_their_order() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    for (commands, replies) in [
        ("SET a 1; INCR b; GET a; PING; INCR c; INCR a; GET b", "OK; 1; 1; PONG; 1; 2; 1"),
        ("MGET a x b a c", "[2 nil 1 2 1]"),
        ("EXISTS a b x a; TOUCH a b c", "3; 3"),
        (
            "MULTI; INCR {a}1; SELECT 2; INCR {a}2; EXEC; GET {a}2",
            "OK; QUEUED; QUEUED; QUEUED; [1 OK 1]; 1",
        ),
        ("SELECT 0; WATCH a; GET b; MULTI; INCR a; EXEC", "OK; OK; 1; OK; QUEUED; [3]"),
        ("WATCH a; INCR a; MULTI; INCR a; EXEC", "OK; 4; OK; QUEUED; nil"),
        ("RPUSH {a}list 1; BLPOP {a}list 0; BLPOP {c}list 0.01", "1; [{a}list 1]; nil"),
        ("EVAL \"return redis.call('GET', KEYS[1])\" 1 c; EVAL \"return 7\" 0", "1; 7"),
        ("MEMORY USAGE {a}x; OBJECT ENCODING a; MOVE c 1", "nil; int; 1"),
    ] {
        assert_eq!(client.call(commands), replies, "{commands}");
    }
    client.call("HELLO 3");
    assert_eq!(client.call("MGET a x"), "[4 nil]");
    assert_eq!(query_text(cluster.nodes[cluster.leader_of("a")].address(), "GET a"), "4");
}

#[test]
fn requests_with_unnamed_keys_are_refused_with_their_rule() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 1);
    for (commands, rule) in [
        ("MULTI; SET a 1; DBSIZE; EXEC", "--db 0"),
        ("MULTI; SET job:{a} 1; SCRIPT FLUSH; DEL job:{b}; EXEC", "--prefix job:"),
        ("EVAL \"redis.call('MEMORY', 'USAGE', 'job:3')\" 2 job:{a} job:{b}", "--prefix job:"),
        ("XREADGROUP GROUP g c BLOCK 0 CLAIM 9 STREAMS a b > >", "--db 0"),
        // These keys are on one shard.
        ("EVAL \"redis.call('SORT', 'b', 'GET', '{b}*')\" 2 b f", "--db 0"),
        ("SELECT 3; SORT a BY weight:* STORE b", "--db 3"),
    ] {
        let replies = client.call(commands);
        let advice = format!("; to colocate them, run: cluster-cli colocate {rule}");
        assert!(
            replies.contains("CROSSSLOT") && replies.contains(&advice),
            "{commands}: {replies}"
        );
    }
    assert_eq!(client.call("SELECT 0; DBSIZE"), "OK; 0");
}

#[test]
fn keyspace_commands_cover_all_shards() {
    let cluster = start(3, 1, &[]);
    // The first shard then has two ranges of slots.
    migrate(&cluster, "12000 14000", cluster.leader_of("b"));
    let client = &mut connect(&cluster, 2);
    assert_eq!(client.call("RANDOMKEY; SET b 1; RANDOMKEY; DEL b"), "nil; OK; b; 1");
    let keys = Vec::from_iter(fill(client, 500));
    assert_eq!(client.call("DBSIZE"), "500");
    assert_eq!(
        BTreeSet::from_iter(words(&client.call("KEYS key:*"))),
        keys.iter().cloned().collect()
    );
    assert_eq!(scan(client, "COUNT 37"), keys);
    assert_eq!(scan(client, "MATCH key:499 COUNT 1000"), ["key:499"]);
    assert_eq!(client.call("SCAN x"), "ERR invalid cursor");
    let shards = (0..100).map(|_| cluster.leader_of(&client.call("RANDOMKEY")));
    assert_eq!(shards.collect::<BTreeSet<_>>().len(), 3);
    assert_eq!(client.call("SELECT 1; SET a 1; SET b 1; FLUSHDB; DBSIZE"), "OK; OK; OK; OK; 0");
    assert_eq!(client.call("SELECT 0; DBSIZE; FLUSHALL; DBSIZE"), "OK; 500; OK; 0");

    let sha = client.call("SCRIPT LOAD \"return KEYS[1]\"");
    let calls = format!("EVALSHA {sha} 1 a; EVALSHA {sha} 1 b; EVALSHA {sha} 1 c");
    assert_eq!(client.call(&calls), "a; b; c");
    assert_eq!(client.call(&format!("SCRIPT EXISTS {sha} 0; SCRIPT FLUSH")), "[1 0]; OK");
    assert_eq!(client.call(&calls).matches("NOSCRIPT").count(), 3);
    assert!(client.call("SCRIPT KILL").starts_with("NOTBUSY"));
    let library =
        "\"#!lua name=l\\nredis.register_function('f', function(keys) return keys[1] end)\"";
    assert_eq!(
        client.call(&format!("FUNCTION LOAD {library}; FCALL f 1 a; FCALL f 1 b")),
        "l; a; b"
    );
    client.wait_for("CONFIG SET list-max-listpack-size 7", "OK");
    for address in cluster.addresses() {
        assert!(
            Client::connect(address).call("CONFIG GET list-max-listpack-size").ends_with(" 7]")
        );
    }
}

#[test]
fn subscribers_get_messages_and_notifications_from_all_shards() {
    let cluster = start(3, 1, &[]);
    let [subscriber, client, tracker] = &mut [0, 1, 0].map(|node| connect(&cluster, node));
    subscriber.wait_for("CONFIG SET notify-keyspace-events E$", "OK");
    subscriber.call("SUBSCRIBE news; SSUBSCRIBE a; PSUBSCRIBE __keyevent@0__:*");
    tracker.call("HELLO 3; CLIENT TRACKING ON BCAST; MGET a b c");
    for key in ["a", "b", "c"] {
        client.call(&format!("EVAL \"redis.call('PUBLISH', 'news', KEYS[1])\" 1 {key}"));
        assert_eq!(subscriber.read(1), format!("[message news {key}]"));
        client.call(&format!("SET {key} 1"));
        let expected = format!("[pmessage __keyevent@0__:* __keyevent@0__:set {key}]");
        assert_eq!(subscriber.read(1), expected);
        assert_eq!(tracker.read(1), format!("[invalidate [{key}]]"));
    }
    assert_eq!(client.call("PUBLISH news 1; SPUBLISH a 2"), "1; 1");
    assert_eq!(subscriber.read(2), "[message news 1]; [smessage a 2]");
    assert_eq!(
        client.call("PUBSUB CHANNELS; PUBSUB SHARDCHANNELS; PUBSUB NUMPAT"),
        "[news]; [a]; 1"
    );
    tracker.call("SUBSCRIBE news");
    client.wait_for("PUBSUB NUMSUB news", "[news 2]");
}

/// A shard of three nodes, and a gateway in a second shard without slots.
fn start_with_foreign_gateway() -> Shard {
    let mut shard = Shard::start(&[]);
    shard.cluster.invite(
        Node::start_gateway(&[&ARGUMENTS[..], &["--tls-cluster", "no"]].concat()),
        "NEWSHARD",
    );
    shard.gateway = 3;
    let address = shard.cluster.nodes[3].address();
    wait::until("the node has joined", || {
        let nodes = text(&query(address, "CLUSTER NODES").ok()?);
        (nodes.lines().count() == 4 && info(address, "quoris_forwarding_connected") == Some(1))
            .then_some(())
    });
    shard
}

#[test]
fn replies_and_messages_survive_the_failover_of_another_shard() {
    let shard = &mut start_with_foreign_gateway();
    let (mut client, mut subscriber) = (shard.connect(), shard.connect());
    subscriber.call("SUBSCRIBE news");
    let script = "EVAL \"redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1])) return 1\" 1";
    assert_eq!(client.call(&format!("{script} first")), "1");
    assert_eq!(subscriber.read(1), "[message news 1]");
    client.send(&format!("INCRBY {MUTE} 10; {script} {MUTE}"));
    shard.connect_to_leader().wait_for(&format!("GET {MUTE}"), "11");
    shard.kill_leader();
    assert_eq!(client.read(2), "10; 1");
    shard.assert_one_request_recovered();
    client.call(&format!("{script} {MUTE}"));
    assert_eq!(subscriber.read(2), "[message news 11]; [message news 12]");
}

#[test]
fn subscribers_of_notifications_are_disconnected_after_the_failover_of_another_shard() {
    let shard = &mut start_with_foreign_gateway();
    let (mut events, mut news) = (shard.connect(), shard.connect());
    events.call("CONFIG SET notify-keyspace-events KA; PSUBSCRIBE __key*");
    news.call("PSUBSCRIBE news*");
    shard.connect().call("SET a 1");
    assert_eq!(events.read(1), "[pmessage __key* __keyspace@0__:a set]");
    shard.kill_leader();
    events.assert_closed();
    assert_eq!(news.call("PING"), "[pong ]");
}

#[test]
fn a_failed_shard_does_not_affect_the_keys_of_the_others() {
    let mut cluster = start(3, 1, &["--standalone-timeout", "100000"]);
    let (gateway, failed) = (cluster.leader_of("b"), cluster.leader_of("a"));
    let [waiting, client] = &mut [gateway; 2].map(|node| connect(&cluster, node));
    cluster.nodes[failed].kill();
    waiting.send("INCR a; MGET b a");
    assert_eq!(client.call("INCR b; INCR c; MGET b c"), "1; 1; [1 1]");
    cluster.nodes[failed].restart();
    assert_eq!(waiting.read(2), "1; [1 1]");
}

#[test]
fn resharding_is_invisible() {
    let cluster = start(3, 1, &[]);
    let [counter, reader, scanner, producer, consumer, watcher] =
        &mut [0, 1, 2, 0, 1, 2].map(|node| connect(&cluster, node));
    let keys = Vec::from_iter(fill(reader, 300));
    // Only the first shard of `a` sees the source of this script.
    counter.call("SELECT 1; EVAL \"return redis.call('INCR', KEYS[1])\" 1 {a}unused");
    let sha = counter
        .call("EVAL \"return redis.sha1hex(ARGV[1])\" 0 \"return redis.call('INCR', KEYS[1])\"");
    for client in [&mut *producer, consumer, watcher] {
        client.call("SELECT 1");
    }
    let stop = &AtomicBool::new(false);
    let counts = std::thread::scope(|scope| {
        let guard = StopGuard(stop);
        let count = |n: u64| {
            let commands = format!("EVALSHA {sha} 1 a; INCR b; MGET a b");
            assert_eq!(counter.call(&commands), format!("{n}; {n}; [{n} {n}]"));
        };
        let read = |_| {
            assert_eq!(reader.call("DBSIZE"), "300");
            assert_eq!(words(&reader.call(&format!("MGET {}", keys.join(" ")))), keys);
        };
        let scan = |_| assert_eq!(scan(scanner, "COUNT 50"), keys);
        let queue = |n: u64| {
            consumer.send("BRPOP {a}queue 0");
            assert_eq!(producer.call(&format!("LPUSH {{a}}queue {n}")), "1");
            assert_eq!(consumer.read(1), format!("[{{a}}queue {n}]"));
        };
        let watch = |n: u64| loop {
            match watcher
                .call("WATCH {a}w; MULTI; INCR {a}w; EXEC")
                .strip_prefix("OK; OK; QUEUED; ")
            {
                Some("nil") => {}
                result => return assert_eq!(result, Some(&*format!("[{n}]"))),
            }
        };
        let threads = [
            scope.spawn(|| repeat(stop, count)),
            scope.spawn(|| repeat(stop, read)),
            scope.spawn(|| repeat(stop, scan)),
            scope.spawn(|| repeat(stop, queue)),
            scope.spawn(|| repeat(stop, watch)),
        ];
        let first = cluster.leader_of("a");
        for round in 1..=6 {
            migrate(&cluster, "13000 16383", (first + round) % 3);
        }
        drop(guard);
        threads.map(|thread| thread.join().expect("a client has failed").0)
    });
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}
