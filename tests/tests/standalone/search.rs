//! Search across shards, failures and changes of the topology.
//!
//! With three shards, the keys `b`, `c` and `a` are on the first, the second and the third.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use quoris_tests::client::{info, query_text, wait_for_field};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::wait;

use super::merging::cost_of;
use super::outages::{StopGuard, repeat};
use super::shards::{connect, migrate, start};
use super::{Client, Shard, wait_for_gateways};

pub(super) const NO_TIMEOUT: [&str; 4] = ["--search-timeout", "0", "--script-time-limit", "0"];
pub(super) const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT n NUMERIC g TAG";

/// Stores `d:0` to `d:<count - 1>`.
pub(super) fn fill(client: &mut Client, count: usize) {
    let write = |n| format!("HSET d:{n} t \"w{} w{} all\" n {n} g g{}", n % 7, n % 11, n % 3);
    for first in (0..count).step_by(1000) {
        let writes: Vec<_> = (first..count.min(first + 1000)).map(write).collect();
        assert!(client.call(&writes.join("; ")).split("; ").all(|reply| reply == "3"));
    }
}

pub(super) fn count(client: &mut Client, query: &str) -> String {
    client.call(&format!("FT.SEARCH i \"{query}\" LIMIT 0 0"))
}

#[test]
fn replies_do_not_depend_on_the_shards_or_the_port() {
    let queries = "FT.SEARCH i \"w1|w9\" WITHSCORES LIMIT 3 20; \
        FT.SEARCH i \"@g:{g1} -w2\" SORTBY n DESC RETURN 1 n; FT.TAGVALS i g; FT._LIST; \
        FT.SPELLCHECK i wx; FT.SEARCH i w1 HIGHLIGHT SUMMARIZE LEN 2; FT.EXPLAINCLI i w1; \
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE AVG 1 @n AS mean SORTBY 2 @mean DESC";
    let replies = [1, 3].map(|shards| {
        let cluster = start(shards, 1, &NO_TIMEOUT);
        let client = &mut connect(&cluster, 0);
        fill(client, 300);
        assert_eq!(client.call(CREATE), "OK");
        let reply = client.call(queries);
        assert_eq!(Client::connect(cluster.nodes[shards - 1].address()).call(queries), reply);
        reply
    });
    assert_eq!(replies[0], replies[1]);
    assert!(replies[0].starts_with("[90 d:"), "{}", replies[0]);
    assert!(replies[0].ends_with("[3 [g g2 mean 150.5] [g g1 mean 149.5] [g g0 mean 148.5]]"));
}

#[test]
fn hybrid_search_and_its_profile_cover_all_shards() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    let setup = "FT.CREATE i SCHEMA t TEXT v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2; \
        HSET a t red v a; HSET b t blue v b; HSET c t red v c";
    assert_eq!(client.call(setup), "OK; 2; 2; 2");
    let query = "SEARCH red VSIM @v $v COMBINE RRF 2 CONSTANT 0 PARAMS 2 v c";
    let results = "[total_results 3 results [[__key c __score 1.5] \
        [__key a __score 1.33333333333] [__key b __score 0.5]] warnings [] execution_time ";
    let reply = client.call(&format!("FT.HYBRID i {query}"));
    assert!(reply.starts_with(results), "{reply}");
    let profile = client.call(&format!("FT.PROFILE i HYBRID LIMITED QUERY {query}"));
    assert!(profile[1..].starts_with(results) && profile.contains("K=10 nearest"), "{profile}");
    assert_eq!(profile.matches("Total profile time").count(), 3);
    assert_eq!(
        client.call("FT.PROFILE i SEARCH LIMITED QUERY"),
        "The QUERY keyword and a query are expected"
    );
}

#[test]
fn synonyms_belong_to_their_index() {
    let mut cluster = start(3, 1, &NO_TIMEOUT);
    let [first, second] = &mut [0, 1].map(|node| connect(&cluster, node));
    let setup = "FT.CREATE i SCHEMA t TEXT; FT.ALIASADD j i; HSET a t sofa; HSET b t couch";
    assert_eq!(first.call(setup), "OK; OK; 1; 1");
    assert_eq!(
        second.call("FT.SYNUPDATE j 1 SOFA couch; FT.SYNUPDATE i 2 SKIPINITIALSCAN sofa"),
        "OK; OK"
    );
    let (check, expected) = (
        "FT.SYNDUMP i; FT.ALIASLIST i; FT.SEARCH i sofa NOCONTENT",
        "[couch [1] sofa [1 2]]; [j]; [2 a b]",
    );
    assert_eq!(first.call(check), expected);
    let refused = first.call(&format!("FT.SYNUPDATE i 1 bench {}", "x".repeat(5000)));
    assert!(refused.contains("must not exceed 4096 bytes"), "{refused}");
    assert_eq!(first.call("FT.ALTER i SCHEMA ADD n NUMERIC"), "OK");
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    connect(&cluster, 2).wait_for(check, expected);
    assert_eq!(first.call("FT.DROPINDEX i; FT.CREATE i SCHEMA t TEXT; FT.SYNDUMP i"), "OK; OK; []");
}

#[test]
fn search_sees_every_kind_of_write() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    assert_eq!(
        client.call("FT.CREATE i SCHEMA g TAG; CONFIG SET search-default-dialect 2"),
        "OK; OK"
    );
    let search = "FT.SEARCH i @g:{$g} PARAMS 2 g x NOCONTENT";
    for (writes, expected) in [
        ("HSET a g x; HSET b g x; HSET c g y", "[2 a b]"),
        ("MULTI; HSET a g y; HSET c g x; EXEC", "[2 b c]"),
        ("EVAL \"redis.call('rename', 'b', 'a')\" 2 a b", "[2 a c]"),
        ("SET a x; COPY c b", "[2 b c]"),
        ("HPEXPIRE b 1 FIELDS 1 g; PEXPIRE c 1; HSET d g x; BLPOP none 0.02", "[1 d]"),
    ] {
        let reply = client.call(&format!("{writes}; {search}"));
        assert!(reply.ends_with(&format!("; {expected}")), "{writes}: {reply}");
    }
    // The removal of expired keys has entries of its own.
    wait::until("a search adds no entry", || {
        (cost_of(&cluster, || client.call(search)).0.entries == 0).then_some(())
    });
    assert_eq!(client.call(&format!("FLUSHDB; {search}")), "OK; Index not found: i: no such index");
}

#[test]
fn index_follows_a_replacement_of_all_keys() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    fill(client, 10);
    assert_eq!(client.call(CREATE), "OK");
    for expected in ["[0]", "[10]"] {
        assert_eq!(client.call("SWAPDB 0 1; FT.SEARCH i * LIMIT 0 0"), format!("OK; {expected}"));
    }
}

#[test]
fn flush_in_a_transaction_drops_the_indexes_of_its_database() {
    let shard = Shard::start(&NO_TIMEOUT);
    for mut client in [shard.connect(), shard.connect_to_leader()] {
        for (commands, expected) in [
            ("MULTI; FLUSHDB; HSET d:1 n 1; EXEC", "[OK 1]; []; OK; [i]"),
            ("MULTI; PING; FLUSHALL; EXEC", "[PONG OK]; []; OK; []"),
            ("MULTI; SELECT 1; FLUSHDB; SELECT 0; EXEC", "[OK OK OK]; [i]; OK; []"),
            ("MULTI; SLOWLOG RESET; FLUSHDB; EXEC", "[OK OK]; []; OK; [i]"),
            ("MULTI; FLUSHDB now; EXEC", "[ERR syntax error]; [i]; OK; [i]"),
            ("WATCH a; SET a 1; MULTI; FLUSHALL; EXEC", "; [i]; OK; [i]"),
        ] {
            let setup = format!("FLUSHALL; SELECT 1; {CREATE}; SELECT 0; {CREATE}");
            assert_eq!(client.call(&setup), "OK; OK; OK; OK; OK");
            let replies = client.call(&format!("{commands}; FT._LIST; SELECT 1; FT._LIST"));
            assert!(replies.ends_with(expected), "{commands}: {replies}");
        }
    }
}

#[test]
fn flush_in_a_transaction_is_found_behind_a_command_with_several_replies() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let admin = &mut connect(&cluster, 0);
    for (permission, expected) in [("+flushall", "[]"), ("-flushall", "[i]")] {
        let setup = format!("{CREATE}; ACL SETUSER u on nopass ~* &* +@all");
        assert_eq!(admin.call(&setup), "OK; OK");
        let client = &mut Client::connect(cluster.nodes[0].address());
        let queued = client.call("AUTH u x; MULTI; SUBSCRIBE a b; SET a 1; FLUSHALL");
        assert_eq!(queued, "OK; OK; QUEUED; QUEUED; QUEUED");
        assert_eq!(admin.call(&format!("ACL SETUSER u {permission}")), "OK");
        assert!(client.call("EXEC").starts_with("[[subscribe a 1]"));
        assert_eq!(admin.call("FT._LIST"), expected);
    }
}

#[test]
fn flush_keeps_an_index_that_is_created_after_it_has_begun() {
    let cluster = start(3, 1, &[&NO_TIMEOUT[..], &["--standalone-timeout", "100000"]].concat());
    let (first_shard, last_shard) = (cluster.leader_of("b"), cluster.leader_of("a"));
    let [flusher, other] = &mut [(); 2].map(|()| connect(&cluster, first_shard));
    let last_shard = &mut Client::connect(cluster.nodes[last_shard].address());
    assert_eq!(other.call(&format!("{CREATE}; SET b 1")), "OK; OK");
    assert_eq!(last_shard.call("CLIENT PAUSE 1000000 WRITE"), "OK");
    flusher.send("FLUSHDB");
    other.wait_for("EXISTS b", "0");
    assert_eq!(other.call("FT.CREATE j SCHEMA g TAG"), "OK");
    assert_eq!(last_shard.call("CLIENT UNPAUSE"), "OK");
    assert_eq!(flusher.read(1), "OK");
    assert_eq!(other.call("FT._LIST"), "[j]");
}

#[test]
fn flush_of_one_shard_among_several_keeps_the_indexes() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    let shard = &mut Client::connect(cluster.nodes[cluster.leader_of("a")].address());
    assert_eq!(client.call("FT.CREATE i SCHEMA g TAG; HSET b g x"), "OK; 1");
    for flush in ["FLUSHDB", "MULTI; FLUSHALL; EXEC", "EVAL \"return redis.call('flushdb')\" 0"] {
        let replies = shard.call(&format!("HSET a g x; {flush}; FT.SEARCH i * NOCONTENT"));
        assert!(replies.ends_with("; [1 b]"), "{flush}: {replies}");
    }
}

#[test]
fn script_flushes_only_databases_without_indexes() {
    let shard = Shard::start(&NO_TIMEOUT);
    let flush = |name| format!("EVAL \"return redis.call('{name}')\" 0");
    for mut client in [shard.connect(), shard.connect_to_leader()] {
        assert_eq!(client.call(&format!("FLUSHALL; {CREATE}; HSET d:1 n 1")), "OK; OK; 1");
        for (db, name) in [(0, "flushdb"), (1, "flushall")] {
            let reply = client.call(&format!("SELECT {db}; {}", flush(name)));
            assert!(reply.starts_with("OK; ERR A script cannot flush a database"), "{reply}");
        }
        assert_eq!(client.call(&format!("{}; SELECT 0; DBSIZE", flush("flushdb"))), "OK; OK; 1");
    }
}

#[test]
fn flush_drops_the_indexes_although_its_client_is_killed() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let (node, other) = (&cluster.nodes[0], &mut connect(&cluster, 0));
    let client = &mut Client::connect(node.address());
    assert_eq!(other.call(&format!("{CREATE}; HSET d:1 n 1")), "OK; 1");
    let (id, killer) = (client.call("CLIENT ID"), &mut Client::connect(node.address()));
    assert_eq!(killer.call("PING"), "PONG");
    // The node then reads both commands before it commits the flush.
    node.signal("-STOP");
    client.send("FLUSHDB");
    killer.send(&format!("CLIENT KILL ID {id}"));
    node.signal("-CONT");
    assert_eq!(killer.read(1), "1");
    let is_flushed = other.call("SET a 1; EXISTS d:1") == "OK; 0";
    other.wait_for("FT._LIST", if is_flushed { "[]" } else { "[i]" });
}

#[test]
fn flush_of_indexes_changes_nothing_without_a_quorum_of_the_topology() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let leader = cluster.leader_of("a");
    let client = &mut connect(&cluster, leader);
    assert_eq!(client.call(&format!("{CREATE}; SET a 1")), "OK; OK");
    let others = cluster.nodes.iter().enumerate().filter(|(index, _)| *index != leader);
    others.clone().for_each(|(_, node)| node.signal("-STOP"));
    let reply = client.call("FLUSHDB");
    assert!(reply.contains("CLUSTERDOWN"), "{reply}");
    others.for_each(|(_, node)| node.signal("-CONT"));
    client.wait_for("GET a; FT._LIST", "1; [i]");
}

#[test]
fn definitions_are_visible_on_every_node_at_once() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let [first, second, third] = &mut [0, 1, 2].map(|node| connect(&cluster, node));
    fill(first, 4000);
    assert_eq!(first.call("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT; HSET other t all"), "OK; 1");
    assert_eq!(second.call(&format!("{CREATE}; FT.ALIASADD j i")), "Index already exists; OK");
    assert_eq!(third.call("FT.ALTER j SCHEMA ADD n NUMERIC"), "OK");
    assert_eq!(count(first, "@n:[10 19]"), "[10]");
    assert_eq!(
        first.call("SELECT 1; FT._LIST; FT.INFO j"),
        "OK; []; Index not found: j: no such index"
    );
    assert_eq!(second.call("FT.DROPINDEX j DD; KEYS *"), "OK; [other]");
    assert_eq!(third.call("FT.INFO j; FT._LIST"), "Index not found: j: no such index; []");
    assert_eq!(third.call("FT.DROPINDEX i"), "Unknown Index name");
    assert_eq!(third.call(&format!("{CREATE}; FT.DROPINDEX i ''")), "OK; OK");
    for address in cluster.addresses() {
        wait_for_field(address, "search_used_memory_indexes", 0);
    }
}

#[test]
fn deletion_of_documents_does_not_follow_an_alias_that_moves() {
    let cluster = start(3, 1, &[&NO_TIMEOUT[..], &["--standalone-timeout", "100000"]].concat());
    let [first, second] = &mut [0, 1].map(|node| connect(&cluster, node));
    let last_shard = &mut Client::connect(cluster.nodes[cluster.leader_of("a")].address());
    let setup = "FT.CREATE i PREFIX 2 a b SCHEMA g TAG; FT.CREATE j PREFIX 1 c SCHEMA g TAG; \
        FT.ALIASADD alias i; HSET a g x; HSET b g x; HSET c g x";
    assert_eq!(first.call(setup), "OK; OK; OK; 1; 1; 1");
    assert_eq!(last_shard.call("CLIENT PAUSE 1000000 WRITE"), "OK");
    first.send("FT.DROPINDEX alias DD");
    second.wait_for("EXISTS b", "0");
    assert_eq!(second.call("FT.ALIASUPDATE alias j"), "OK");
    assert_eq!(last_shard.call("CLIENT UNPAUSE"), "OK");
    assert_eq!(first.read(1), "OK");
    assert_eq!(first.call("KEYS *; FT._LIST"), "[c]; [j]");
}

#[test]
fn deletion_of_documents_keeps_the_keys_that_leave_the_index() {
    const KEYS: usize = 3000;
    let shard = Shard::start(&[&NO_TIMEOUT[..], &["--standalone-timeout", "100000"]].concat());
    let [deleter, writer] = &mut [(); 2].map(|()| shard.connect_to_leader());
    for write in ["SET d:# text", "HSET d:# n -1"] {
        assert_eq!(deleter.call("FLUSHALL; FT.CREATE i FILTER @n>=0 SCHEMA n NUMERIC"), "OK; OK");
        fill(deleter, KEYS);
        deleter.send("FT.DROPINDEX i DD");
        // Each round has keys of every batch of the deletion.
        for round in 0..100 {
            let batch = (round..KEYS).step_by(100).map(|n| write.replace('#', &n.to_string()));
            writer.call(&batch.collect::<Vec<_>>().join("; "));
        }
        assert_eq!(deleter.read(1), "OK");
        assert_eq!(deleter.call("DBSIZE"), KEYS.to_string());
    }
}

#[test]
fn gateway_that_lags_does_not_use_outdated_definitions() {
    let shard = Shard::start(&[&NO_TIMEOUT[..], &["--standalone-timeout", "100000"]].concat());
    let (leader, client) = (&mut shard.connect_to(shard.leader), &mut shard.connect());
    for name in ["a", "b"] {
        let setup = format!("FT.CREATE {name} PREFIX 1 {name} SCHEMA g TAG; HSET {name} g x");
        assert_eq!(leader.call(&setup), "OK; 1");
    }
    for name in ["a", "b", "a"] {
        shard.cluster.nodes[shard.gateway].signal("-STOP");
        assert_eq!(leader.call(&format!("FT.ALIASUPDATE alias {name}")), "OK");
        client.send("FT.SEARCH alias * NOCONTENT");
        shard.cluster.nodes[shard.gateway].signal("-CONT");
        assert_eq!(client.read(1), format!("[1 {name}]"));
    }
    for (change, command, reply) in [
        ("FT.ALTER a SCHEMA ADD new TAG", "FT.SEARCH a @new:{x}", "[0]"),
        ("FT.ALTER a SCHEMA ADD g AS t TEXT", "FT.SEARCH a y", "[0]"),
        ("FT.SYNUPDATE a group x y", "FT.SEARCH a y NOCONTENT", "[1 a]"),
        ("FLUSHDB", "FT.SEARCH a *", "Index not found: a: no such index"),
        (CREATE, "FLUSHDB", "OK"),
    ] {
        shard.cluster.nodes[shard.gateway].signal("-STOP");
        assert_eq!(leader.call(change), "OK");
        client.send(command);
        shard.cluster.nodes[shard.gateway].signal("-CONT");
        assert_eq!(client.read(1), reply);
    }
    assert_eq!(leader.call("FT._LIST"), "[]");
}

#[test]
fn flush_that_its_shard_cannot_commit_keeps_the_indexes() {
    let cluster = start(3, 3, &NO_TIMEOUT);
    let (leader, other) = (cluster.leader_of("a"), &mut connect(&cluster, cluster.leader_of("b")));
    assert_eq!(other.call(CREATE), "OK");
    let client = &mut Client::connect(cluster.nodes[leader].address());
    let shard_id = |node: &Node| query_text(node.address(), "CLUSTER MYSHARDID");
    let id = shard_id(&cluster.nodes[leader]);
    let is_follower = |(index, node): &(usize, &Node)| *index != leader && shard_id(node) == id;
    let followers: Vec<_> = cluster.nodes.iter().enumerate().filter(is_follower).collect();
    followers.iter().for_each(|(_, node)| node.signal("-STOP"));
    assert_ne!(client.call("FLUSHDB"), "OK");
    followers.iter().for_each(|(_, node)| node.signal("-CONT"));
    wait::until("the topology can be read", || {
        Some(other.call("FT._LIST")).filter(|it| it.starts_with('['))
    });
    assert_eq!(other.call("FT._LIST"), "[i]");
}

#[test]
fn refused_deletion_keeps_the_index_and_its_documents() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let refused = "NOREPLICAS Not enough good replicas to write.";
    for mut client in [connect(&cluster, 0), Client::connect(cluster.nodes[0].address())] {
        let setup = format!("{CREATE}; HSET d:1 n 1; CONFIG SET min-replicas-to-write 1");
        assert_eq!(client.call(&setup), "OK; 1; OK");
        for command in ["FLUSHALL", "FLUSHDB", "FT.DROPINDEX i DD"] {
            assert_eq!(client.call(command), refused);
            assert_eq!(count(&mut client, "*"), "[1]");
        }
        let flush = "CONFIG SET min-replicas-to-write 0; HSET d:2 n 2; FLUSHALL; FT._LIST; DBSIZE";
        assert_eq!(client.call(flush), "OK; 1; OK; []; 0");
    }
}

#[test]
fn cursor_is_read_through_any_node_by_its_user() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let [first, second] = &mut [0, 1].map(|node| connect(&cluster, node));
    fill(first, 3);
    assert_eq!(first.call(&format!("{CREATE}; ACL SETUSER u on nopass ~* +@all")), "OK; OK");
    let reply = first.call("FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 1");
    let id = reply.strip_prefix("[[3 [n 0]] ").and_then(|it| it.strip_suffix(']')).expect(&reply);
    let read = format!("FT.CURSOR READ i {id}");
    assert_eq!(second.call(&read), format!("[[3 [n 1]] {id}]"));
    assert_eq!(second.call(&format!("AUTH u x; {read}")), "OK; Cursor not found");
    assert_eq!(first.call(&format!("{read}; {read}")), "[[3 [n 2]] 0]; Cursor not found");
}

#[test]
fn search_needs_access_to_all_keys_of_its_index() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    let users = "ACL SETUSER some on nopass ~d:1* +@all; ACL SETUSER reader on nopass %R~d:* +@all";
    assert_eq!(client.call(&format!("{CREATE}; {users}")), "OK; OK; OK");
    let denied = "NOPERM User does not have the required permissions to query the index";
    assert_eq!(client.call("AUTH some x; FT.SEARCH i *; FT._LIST"), format!("OK; {denied}; []"));
    let replies = client.call("AUTH reader x; FT.SEARCH i *; FT.DROPINDEX i DD");
    assert_eq!(replies, format!("OK; [0]; {denied}"));
}

#[test]
fn index_is_neither_shown_nor_dropped_without_read_access() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    let user = "ACL SETUSER writer on nopass %W~d:* ~own:* +@all";
    let setup = format!("{CREATE}; FT.CREATE j PREFIX 1 own: SCHEMA g TAG; HSET d:1 n 1; {user}");
    assert_eq!(client.call(&setup), "OK; OK; 1; OK");
    let writer = &mut connect(&cluster, 0);
    let replies = writer.call("AUTH writer x; FT.DROPINDEX i DD");
    assert!(replies.starts_with("OK; NOPERM"), "{replies}");
    assert_eq!(client.call("FT.SEARCH i * NOCONTENT"), "[1 d:1]");
    let definitions = writer.call("FT._DEFINITIONS");
    assert!(definitions.contains("own:") && !definitions.contains("d:"), "{definitions}");
}

#[test]
fn transaction_has_only_search_commands_or_none() {
    let shard = Shard::start(&NO_TIMEOUT);
    for mut client in [shard.connect(), shard.connect_to_leader()] {
        let replies = client.call(&format!(
            "FLUSHALL; HSET d:1 n 1; MULTI; {CREATE}; FT.INFO j; FT.SEARCH i *; EXEC; PING"
        ));
        assert!(
            replies.ends_with("[OK Index not found: j: no such index [1 d:1 [n 1]]]; PONG"),
            "{replies}"
        );
        for start in ["MULTI; DEL d:1", "WATCH d:1; MULTI"] {
            let replies = client.call(&format!("{start}; FT.SEARCH i *; EXEC; EXISTS d:1"));
            assert!(replies.ends_with("use a pipeline without MULTI; 1"), "{replies}");
        }
        let reply = client.call("EVAL \"return redis.call('ft.search', 'i', '*')\" 0");
        assert!(reply.contains("not allowed from script"), "{reply}");
    }
}

#[test]
fn search_fails_rather_than_omitting_a_shard() {
    let mut cluster = start(3, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    fill(client, 100);
    assert_eq!(client.call(&format!("{CREATE}; CONFIG SET standalone-timeout 100")), "OK; OK");
    cluster.nodes[2].kill();
    assert!(count(client, "*").starts_with("TRYAGAIN"));
    cluster.nodes[2].restart();
    client.wait_for("FT.SEARCH i * LIMIT 0 0", "[100]");
}

#[test]
fn index_that_does_not_fit_fails_alone_and_recovers() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let (client, address) = (&mut connect(&cluster, 0), cluster.nodes[0].address());
    fill(client, 20_000);
    let data_bytes: u64 = info(address, "used_memory_dataset").expect("the field exists");
    let limit = format!("CONFIG SET maxmemory {}", data_bytes + data_bytes / 10);
    assert_eq!(client.call(&format!("{limit}; {CREATE}")), "OK; OK");
    assert!(count(client, "*").starts_with("OOM The index does not fit"));
    let report = client.call("FT.INFO i");
    assert!(report.contains("OOM failure") && report.contains(" indexing 0 "), "{report}");
    assert!(client.call("FT.DROPINDEX i DD").contains("drop it without DD"));
    client.wait_for("HSET d:new n 1", "1");
    assert_eq!(client.call("CONFIG SET maxmemory 0"), "OK");
    client.wait_for("FT.SEARCH i * LIMIT 0 0", "[20001]");
}

#[test]
fn new_index_that_would_stop_the_writes_fails() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let (client, address) = (&mut connect(&cluster, 0), cluster.nodes[0].address());
    fill(client, 20_000);
    assert_eq!(client.call(CREATE), "OK");
    client.wait_for("FT.SEARCH i * LIMIT 0 0", "[20000]");
    let bytes: u64 = info(address, "used_memory_dataset").expect("the field exists");
    let limit = format!("CONFIG SET maxmemory {}", bytes - bytes / 16);
    assert_eq!(client.call(&format!("FT.DROPINDEX i; {limit}; {CREATE}")), "OK; OK; OK");
    assert!(count(client, "*").starts_with("OOM The index does not fit"));
    client.wait_for("HSET d:new n 1", "1");
}

/// Stores `count` hashes of `words` words each, none of which repeats, with one script.
fn fill_with_unique_words(client: &mut Client, count: usize, words: usize) {
    let script = "for i = 1, ARGV[1] do local t = {} for j = 1, ARGV[2] do t[j] = i .. 'x' .. j end \
        redis.call('hset', 'd:' .. i, 't', table.concat(t, ' ')) end return 1";
    assert_eq!(client.call(&format!("EVAL \"{script}\" 0 {count} {words}")), "1");
}

/// Creates an index that is many times as large as its keys, because it has each field eight times.
fn create_costly() -> String {
    let fields = (0..8).map(|copy| format!(" t AS t{copy} TEXT g AS g{copy} TAG"));
    format!("FT.CREATE i PREFIX 1 d: SCHEMA{}", fields.collect::<String>())
}

#[test]
fn index_of_keys_that_cannot_be_evicted_fails() {
    let arguments = ["--maxmemory", "5mb", "--maxmemory-policy", "volatile-lru"];
    let cluster = start(1, 1, &[&NO_TIMEOUT[..], &arguments].concat());
    let client = &mut connect(&cluster, 0);
    fill_with_unique_words(client, 4000, 20);
    assert_eq!(client.call(&format!("SET volatile 1 EX 100000; {}", create_costly())), "OK; OK");
    assert!(count(client, "*").starts_with("OOM The index does not fit"));
    client.wait_for("SET a b", "OK");
}

#[test]
fn backlog_that_far_exceeds_maxmemory_fails_its_index() {
    let cluster = start(1, 1, &[&NO_TIMEOUT[..], &["--maxmemory", "8mb"]].concat());
    let client = &mut connect(&cluster, 0);
    assert_eq!(client.call(&format!("{}; FT.SEARCH i *", create_costly())), "OK; [0]");
    fill_with_unique_words(client, 250, 1500);
    assert!(count(client, "*").starts_with("OOM The index does not fit"));
    client.wait_for("SET a b", "OK");
}

#[test]
fn eviction_counts_the_share_of_a_key_in_the_index() {
    let arguments = ["--maxmemory-policy", "allkeys-lru", "--standalone-timeout", "100000"];
    let cluster = start(1, 1, &[&NO_TIMEOUT[..], &arguments].concat());
    let client = &mut connect(&cluster, 0);
    fill_with_unique_words(client, 1000, 80);
    assert_eq!(client.call(&format!("{CREATE}; FT.SEARCH i * LIMIT 0 0")), "OK; [1000]");
    let bytes = || info::<u64>(cluster.nodes[0].address(), "used_memory_dataset");
    let limit = bytes().expect("the field exists") / 10 * 9;
    assert_eq!(client.call(&format!("CONFIG SET maxmemory {limit}")), "OK");
    wait::until("the data fits", || bytes().filter(|bytes| *bytes <= limit));
    let keys: usize = client.call("DBSIZE").parse().expect("a number");
    assert!(keys > 700, "{keys}");
}

#[test]
fn document_whose_terms_exceed_maxmemory_fails_only_its_index() {
    let tags: Vec<_> = (0..200_000).map(|number| number.to_string()).collect();
    for policy in ["noeviction", "allkeys-lru"] {
        let arguments = ["--maxmemory", "8mb", "--maxmemory-policy", policy];
        let cluster = start(1, 1, &[&NO_TIMEOUT[..], &arguments].concat());
        let client = &mut connect(&cluster, 0);
        assert_eq!(client.call(&create_costly()), "OK");
        fill(client, 1000);
        client.0.call(&["HSET", "d:large", "g", &tags.join(",")]).expect("the server replies");
        assert!(count(client, "*").starts_with("OOM The index does not fit"));
        assert_eq!(client.call("SET a b; DBSIZE; CONFIG SET maxmemory 0"), "OK; 1002; OK");
        client.wait_for("FT.SEARCH i * LIMIT 0 0", "[1001]");
    }
}

#[test]
fn eviction_counts_the_index_and_removes_its_documents() {
    let arguments = ["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-random"];
    let cluster = start(1, 1, &[&NO_TIMEOUT[..], &arguments].concat());
    let client = &mut connect(&cluster, 0);
    assert_eq!(client.call(CREATE), "OK");
    fill(client, 30_000);
    let keys: usize = wait::until("the eviction has ended", || {
        let (before, found, after) =
            (client.call("DBSIZE"), count(client, "*"), client.call("DBSIZE"));
        (before == after).then(|| {
            assert_eq!(found, format!("[{after}]"));
            after.parse().expect("a number")
        })
    });
    assert!((5000..25_000).contains(&keys), "{keys}");
}

#[test]
fn eviction_does_not_make_up_for_the_vacant_memory_of_an_index() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    let tags: Vec<_> = (0..100_000).map(|number| number.to_string()).collect();
    assert_eq!(client.call(CREATE), "OK");
    fill(client, 1000);
    client.0.call(&["HSET", "d:large", "g", &tags.join(",")]).expect("the server replies");
    assert_eq!(count(client, "@g:{99999}"), "[1]");
    let bytes = || info::<u64>(cluster.nodes[0].address(), "search_used_memory_indexes");
    let before = bytes().expect("the field exists");
    assert_eq!(client.call("DEL d:large; CONFIG SET maxmemory-policy allkeys-random"), "1; OK");
    assert_eq!(count(client, "*"), "[1000]");
    client.call(&format!("CONFIG SET maxmemory {before}; HSET d:0 n 1"));
    wait::until("the index shrinks", || bytes().filter(|bytes| *bytes < before / 4));
    assert_eq!(client.call("DBSIZE"), "1000");
}

#[test]
fn document_that_does_not_fit_fails_its_index_until_it_is_deleted() {
    let node = Node::start_with_launcher(&["prlimit", "--data=1000000000"], &NO_TIMEOUT);
    let client = &mut Client::connect(node.address());
    let fields: Vec<_> = (0..250).map(|number| format!("t AS t{number} TAG")).collect();
    let tags: Vec<_> = (0..10_000).map(|number| number.to_string()).collect();
    let setup = format!("FT.CREATE i SCHEMA {}; HSET small t x", fields.join(" "));
    assert_eq!(client.call(&format!("{setup}; HSET large t {}", tags.join(","))), "OK; 1; 1");
    assert!(count(client, "*").starts_with("OOM The index does not fit"));
    assert_eq!(client.call("DEL large"), "1");
    client.wait_for("FT.SEARCH i * LIMIT 0 0", "[1]");
}

#[test]
fn index_is_not_built_again_while_its_document_cannot_fit() {
    let node = Node::start_with_launcher(&["prlimit", "--data=600000000"], &NO_TIMEOUT);
    let client = &mut Client::connect(node.address());
    assert_eq!(client.call("FT.CREATE i SCHEMA t TEXT"), "OK");
    // It grows in small steps, so that it is only a little too large.
    let mut words = 200_000;
    while !count(client, "*").starts_with("OOM") {
        words += words / 4;
        client.0.call(&["HSET", "large", "t", &"the ".repeat(words)]).expect("the server replies");
    }
    (0..100).for_each(|_| assert!(count(client, "*").starts_with("OOM")));
    assert_eq!(node.log().matches("discarded a search index").count(), 1);
}

#[test]
fn search_that_has_waited_for_others_gets_its_whole_timeout() {
    let cluster = start(1, 1, &["--standalone-timeout", "2000"]);
    let client = &mut connect(&cluster, 0);
    fill(client, 100_000);
    assert_eq!(client.call(CREATE), "OK");
    client.wait_for("FT.SEARCH i * LIMIT 0 0", "[100000]");
    // To end within its timeout, this query would have to read several index entries per nanosecond.
    let query: Vec<_> = (0..3000).map(|number| format!("@n:[-{number} inf]")).collect();
    let mut searchers = [0; 120].map(|node| connect(&cluster, node));
    for searcher in &mut searchers {
        searcher.send(&format!("FT.SEARCH i '{}' TIMEOUT 100", query.join(" ")));
    }
    let replies: BTreeSet<_> = searchers.iter_mut().map(|searcher| searcher.read(1)).collect();
    let expected =
        ["TRYAGAIN Too many searches are waiting for a shard", "Timeout limit was reached"];
    assert_eq!(Vec::from_iter(replies), expected);
    assert!(client.call("SLOWLOG GET 1").contains("TIMEOUT 100"));
    let log = client.call("CONFIG SET slowlog-log-slower-than 0; FT.TAGVALS i g; SLOWLOG GET 3");
    assert_eq!(log.matches("FT.TAGVALS").count(), 1);
}

/// `SEARCH_DOCUMENTS=100000 SEARCH_KILLS=50` is the full test, with the default settings.
#[test]
fn written_document_is_found_once_through_kills_and_resharding() {
    let setting = |name| std::env::var(name).ok().map(|it| it.parse::<usize>().expect("a number"));
    let (documents, kills) = (setting("SEARCH_DOCUMENTS"), setting("SEARCH_KILLS").unwrap_or(2));
    let patient = [&NO_TIMEOUT[..], &["--standalone-timeout", "100000"]].concat();
    let (arguments, shards) = if documents.is_some() { (&[][..], 3) } else { (&patient[..], 2) };
    let documents = documents.unwrap_or(2000);
    let nodes = (0..3 * shards).map(|_| Node::start_gateway(arguments));
    let mut cluster = Cluster::bootstrap(shards, nodes.collect());
    wait_for_gateways(&cluster);
    let mut client = connect(&cluster, 0);
    assert_eq!(client.call(CREATE), "OK");
    fill(&mut client, documents);
    let write_and_search = move |round: u64| {
        let n = documents as u64 + round;
        assert_eq!(client.call(&format!("HSET d:{n} n {n}")), "1");
        let found = client.call(&format!("FT.SEARCH i \"@n:[{n} +inf]\" NOCONTENT"));
        assert_eq!(found, format!("[1 d:{n}]"));
        assert_eq!(count(&mut client, "*"), format!("[{n}]"));
    };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (stop, guard) = (&stop, StopGuard(&stop));
        let searcher = scope.spawn(move || repeat(stop, write_and_search));
        for round in (0..kills).take_while(|_| !searcher.is_finished()) {
            if round == kills / 2 {
                migrate(&cluster, "0 2000", cluster.leader_of("a"));
                println!("moved the slots 0 to 2000");
            }
            let leaders: Vec<_> = cluster.leaders().into_iter().filter(|it| *it != 0).collect();
            let victim = leaders[round % leaders.len()];
            cluster.nodes[victim].kill();
            cluster.wait_until_healthy();
            cluster.nodes[victim].restart();
            cluster.wait_until_healthy();
            wait_for_field(cluster.nodes[victim].address(), "quoris_search_building_indexes", 0);
            let keys = query_text(cluster.nodes[0].standalone_address(), "DBSIZE");
            println!("kill {}: node {victim}, {keys} documents", round + 1);
        }
        drop(guard);
        let (rounds, slowest) = searcher.join().expect("every search has the right result");
        println!("{rounds} documents were written and found once; the slowest took {slowest:?}");
    });
}
