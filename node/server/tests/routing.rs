//! Slot routing: `MOVED` and `CROSSSLOT` errors, and requests that wait for a leader.

use std::rc::Rc;

use crate::support::{Client, SplitRoutes, with_node};

#[test]
fn remote_slots_get_moved_and_mixed_slots_get_crossslot() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("MSET foo 1 bar 2", "+OK\r\n").await;
        // foo is in slot 12182, bar in 5061.
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: true }));
        client.assert_reply("GET bar", "$1\r\n2\r\n").await;
        client.assert_reply("GET foo", "-MOVED 12182 10.0.0.9:7009\r\n").await;
        client.assert_reply("SET foo 1", "-MOVED 12182 10.0.0.9:7009\r\n").await;
        client.assert_reply("MGET {foo}a {foo}b", "-MOVED 12182 10.0.0.9:7009\r\n").await;
        client.assert_reply("MGET {bar}a bar", "*2\r\n$-1\r\n$1\r\n2\r\n").await;
        let cross_slot = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
        client.assert_reply("MGET bar foo", cross_slot).await;
        client.assert_reply("MSET bar 1 foo 2", cross_slot).await;
        client.assert_reply("PING", "+PONG\r\n").await;
        client.assert_reply("DBSIZE", ":2\r\n").await;
        // A redirect keeps its position in the pipeline.
        client.send(b"SET bar 3\r\nGET foo\r\nGET bar\r\n").await;
        client.expect("+OK\r\n-MOVED 12182 10.0.0.9:7009\r\n$1\r\n3\r\n").await;
    });
}

#[test]
fn migrate_is_routed_by_its_keys() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("EXISTS bar foo", ":0\r\n").await;
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: true }));
        let cross_slot = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
        client.assert_reply("MIGRATE h 1 foo 0 9", "-MOVED 12182 10.0.0.9:7009\r\n").await;
        client
            .assert_reply("MIGRATE h 1 \"\" 0 9 KEYS foo", "-MOVED 12182 10.0.0.9:7009\r\n")
            .await;
        client.assert_reply("MIGRATE h 1 \"\" 0 9 KEYS bar foo", cross_slot).await;
        client.assert_reply("MIGRATE h 1 \"\" 0 9 KEYS bar {bar}2", "+NOKEY\r\n").await;
    });
}

#[test]
fn sort_patterns_must_stay_in_slot() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SORT missing BY w_* GET *", "*0\r\n").await;
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: true }));
        client.assert_reply("RPUSH bar 2 1", ":2\r\n").await;
        client.assert_reply("SORT bar", "*2\r\n$1\r\n1\r\n$1\r\n2\r\n").await;
        client.assert_reply("SORT bar BY {bar}w_* GET # STORE {bar}d", ":2\r\n").await;
        let denied = |option: &str| {
            format!(
                "-ERR {option} option of SORT denied in cluster mode when keys formed by the \
                 pattern may be in different slots.\r\n"
            )
        };
        client.assert_reply("SORT bar BY w_*", &denied("BY")).await;
        client.assert_reply("SORT_RO bar GET # GET {foo}*", &denied("GET")).await;
        let cross_slot = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
        client.assert_reply("SORT bar STORE foo", cross_slot).await;
        client.assert_reply("SORT foo BY {foo}w_*", "-MOVED 12182 10.0.0.9:7009\r\n").await;
    });
}

#[test]
fn request_waits_for_leader() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET bar 1", "+OK\r\n").await;
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: false }));
        client.send(b"INCR bar\r\nGET bar\r\n").await;
        let mut other = Client::connect(&server).await;
        other.assert_reply("GET foo", "-MOVED 12182 10.0.0.9:7009\r\n").await;
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: true }));
        client.expect(":2\r\n$1\r\n2\r\n").await;
    });
}

#[test]
fn request_without_leader_times_out_with_clusterdown() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("PING", "+PONG\r\n").await;
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: false }));
        client.assert_reply("GET bar", "-CLUSTERDOWN The cluster is down\r\n").await;
    });
}
