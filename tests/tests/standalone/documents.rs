//! JSON documents, Bloom filters and suggestions across shards, failures and copies of a cluster.
//!
//! With three shards, the keys `b`, `c` and `a` are on the first, the second and the third.

use std::fs;

use quoris_resp::Reply;
use quoris_tests::client::{query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;
use tempfile::TempDir;

use super::merging::cost_of;
use super::shards::{connect, migrate, start};
use super::{Client, Shard};
use crate::cluster::backup::{format_time, now_ms, wait_until_archived};

/// The exit code of `cluster-cli` if it has changed nothing.
const ABORTED: Option<i32> = Some(4);

fn call_ok(client: &mut Client, args: &[&str]) -> Reply {
    let reply = client.0.call(args).expect("the server replies");
    assert_eq!(reply.as_error(), None, "{:?}", &args[..2]);
    reply
}

/// A document of about 50 bytes per record.
fn document(record_count: usize) -> String {
    let record = |id| format!(r#"{{"id":{id},"name":"é \"{id}\"","scores":[0.5,1e21]}}"#);
    format!(
        r#"{{"n":0,"records":[{}]}}"#,
        (0..record_count).map(record).collect::<Vec<_>>().join(",")
    )
}

/// Creates a small and a large value of each type. The large ones take several migration chunks.
fn fill(client: &mut Client) {
    call_ok(client, &["JSON.MSET", "a", "$", &document(100_000), "b", "$", &document(1)]);
    assert_eq!(client.call("BF.RESERVE {a}f 0.001 2000000; BF.RESERVE c 0.01 2"), "OK; OK");
    assert_eq!(client.call("PEXPIREAT b 9000000000000"), "1");
    change(client, "first");
}

/// Changes each of the values of [`fill`].
fn change(client: &mut Client, round: &str) {
    let items: Vec<_> = (0..100).map(|number| format!("{round}{number}")).collect();
    for (document, filter) in [("a", "{a}f"), ("b", "c")] {
        call_ok(client, &["JSON.NUMINCRBY", document, "$.n", "1"]);
        call_ok(client, &["JSON.SET", document, &format!("$.records[0].{round}"), "[true]"]);
        let items = items.iter().map(String::as_str);
        call_ok(client, &["BF.MADD", filter].into_iter().chain(items).collect::<Vec<_>>());
    }
    for item in &items {
        call_ok(client, &["FT.SUGADD", "{a}s", item, "0.1", "PAYLOAD", &item.repeat(1000)]);
    }
    assert_eq!(client.call(&format!("FT.SUGDEL {{a}}s {round}7")), "1");
}

/// Everything about the values of [`fill`].
fn contents(client: &mut Client) -> Vec<Reply> {
    let reads = [
        ["JSON.GET", "a"],
        ["JSON.GET", "b"],
        ["PEXPIRETIME", "b"],
        ["DUMP", "{a}f"],
        ["DUMP", "c"],
        ["DUMP", "{a}s"],
    ];
    let replies = reads.map(|args| call_ok(client, &args));
    assert!(!replies.iter().any(Reply::is_null), "a key is missing");
    replies.into()
}

#[track_caller]
fn assert_contents(client: &mut Client, expected: &[Reply]) {
    // They are too large to print.
    assert!(contents(client) == expected, "the values differ");
}

fn address(cluster: &Cluster) -> String {
    cluster.nodes[0].address().to_string()
}

#[test]
fn values_survive_a_failover_and_a_restart() {
    let mut shard = Shard::start(&[]);
    let client = &mut shard.connect();
    fill(client);
    // A restart then reads both a snapshot and the log.
    assert_eq!(query_text(shard.cluster.nodes[shard.leader].address(), "SAVE"), "OK");
    change(client, "logged");
    let expected = contents(client);
    shard.kill_leader();
    assert_contents(client, &expected);
    change(client, "missed");
    let expected = contents(client);
    shard.cluster.nodes[shard.leader].restart();
    shard.cluster.assert_replicas_equal(3);
    shard.cluster.nodes.iter_mut().for_each(Node::kill);
    shard.cluster.nodes.iter_mut().for_each(Node::restart);
    shard.cluster.wait_until_healthy();
    assert_contents(&mut shard.connect(), &expected);
}

#[test]
fn large_values_move_with_their_slot() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    fill(client);
    let (expected, target) = (contents(client), cluster.leader_of("{b}absent"));
    let slot = query_text(cluster.nodes[0].address(), "CLUSTER KEYSLOT a");
    migrate(&cluster, &format!("{slot} {slot}"), target);
    assert_eq!(query_text(cluster.nodes[target].address(), "EXISTS a {a}f"), "2");
    assert_contents(client, &expected);
    change(client, "moved");
}

#[test]
fn backup_and_archive_restore_the_values() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (backup, archive) = (path("backup"), path("archive"));
    fs::create_dir(&archive).unwrap();
    let source = start(2, 1, &["--archive-dir", &archive, "--archive-timeout", "1"]);
    let client = &mut connect(&source, 0);
    fill(client);
    cli(&["backup", &backup, &address(&source)]).success();
    let backed_up = contents(client);
    change(client, "archived");
    call_ok(client, &["JSON.MSET", "a", "$.n", "7", "b", "$.n", "7"]);
    let (archived, until_ms) = (contents(client), now_ms(&source));
    wait::until("that time has passed", || (now_ms(&source) > until_ms + 10).then_some(()));
    change(client, "mistake");
    wait_until_archived(&source);
    drop(source);

    let point_in_time = ["--until", &format_time(until_ms), "--archive", &archive];
    for (options, expected) in [(&[][..], backed_up), (&point_in_time, archived)] {
        let target = start(3, 1, &[]);
        cli(&[&["restore", &backup, &address(&target)], options].concat()).success();
        assert_contents(&mut connect(&target, 0), &expected);
    }
}

#[test]
fn values_are_imported_exported_and_compared() {
    let [first, second, third] = [2, 1, 2].map(|shards| start(shards, 1, &[]));
    let client = &mut connect(&first, 0);
    fill(client);
    let expected = contents(client);
    cli(&["export", "--once", &address(&second), "--node", &address(&first)]).success();
    assert_contents(&mut connect(&second, 0), &expected);

    let compare =
        || cli(&["compare", "--rounds", "1", &address(&first), "--node", &address(&second)]);
    compare().success();
    // The order of members is not a difference, but a value of the same type is.
    assert_eq!(client.call("JSON.DEL b $.n; JSON.SET b $.n 1"), "1; OK");
    compare().success();
    assert_eq!(client.call("JSON.SET b $.n 2; BF.ADD c new"), "OK; 1");
    let output = compare();
    for line in
        [r#"b (database 0): $["n"] is "2" on the source and "1""#, "c (database 0): the value"]
    {
        assert!(output.stdout.contains(line), "{output:?}");
    }
    assert_eq!(client.call("FT.SUGADD {a}s first1 0.1 PAYLOAD new"), "99");
    let output = compare();
    assert!(output.stdout.contains("{a}s (database 0): the payload of first1"), "{output:?}");
    // So are the bits of a filter with an equal header, and a missing filter.
    assert_eq!(client.call("DEL b c; BF.ADD b x; BF.ADD c x"), "2; 1; 1");
    assert_eq!(connect(&second, 0).call("DEL b c; BF.ADD c y"), "2; 1");
    let output = compare();
    for line in ["b (database 0): only the source", "c (database 0): the filter"] {
        assert!(output.stdout.contains(line), "{output:?}");
    }
    let expected = {
        let client = &mut connect(&second, 0);
        assert_eq!(client.call("JSON.SET b $ 1"), "OK");
        contents(client)
    };

    // A Quoris source is only paused, which the command reports as unfinished.
    let output = cli(&["import", "--cutover", &address(&second), "--node", &address(&third)]);
    assert!(output.stderr.contains("the cluster has all data"), "{output:?}");
    assert_contents(&mut connect(&third, 0), &expected);
}

#[test]
fn export_copies_nothing_to_a_server_without_the_modules() {
    let (cluster, redis) = (start(2, 1, &[]), Redis::start_newest(&[]));
    let client = &mut connect(&cluster, 0);
    assert_eq!(client.call("SET text 1; JSON.SET a $ 1; SELECT 1; BF.ADD b x"), "OK; OK; OK; 1");
    let (source, target) = (address(&cluster), redis.address().to_string());
    let export = |options: &[&str]| {
        cli(&[&["export", "--once", &target, "--node", &source], options].concat())
    };
    for (options, mention) in [
        (&[][..], "ReJSON-RL, such as a (database 0)"),
        (&["--exclude", "a"], "MBbloom--, such as b (database 1)"),
    ] {
        let output = export(options);
        assert!(output.code == ABORTED && output.stderr.contains(mention), "{output:?}");
        assert_eq!(query_text(redis.address(), "DBSIZE"), "0");
    }
    export(&["--exclude", "[ab]"]).success();
    let output = export(&["--allow-omissions", "--replace", "--yes"]).success();
    assert!(output.contains("omitted 2 keys"), "{output}");
    assert_eq!(query_text(redis.address(), "GET text"), "1");
}

#[test]
fn mset_across_shards_changes_all_large_documents_or_none() {
    let cluster = start(3, 1, &[]);
    let (client, large) = (&mut connect(&cluster, 0), document(1000));
    call_ok(client, &["JSON.MSET", "a", "$", &large, "b", "$", &large, "c", "$", "{}"]);
    assert_eq!(client.call("JSON.MSET a $.n 1 c $.n 2 b $.n 3 a $.n 4"), "OK");
    for invalid in ["b $.missing.n 5", "b $.n {", "absent $.n 5"] {
        let request = format!("JSON.MSET a $.n 5 c $.n 5 {invalid}");
        let script = "EVAL \"return redis.pcall(unpack(ARGV))\" 3 a b c";
        for request in [format!("{script} {request}"), request] {
            client.send(&request);
            assert!(client.0.reply().unwrap().as_error().is_some(), "{request}");
            assert_eq!(client.call("JSON.MGET a b c $.n"), "[[4] [3] [2]]", "{request}");
        }
    }
}

#[test]
fn pipeline_of_documents_takes_few_log_entries() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    let commands: Vec<_> =
        (0..1000).map(|number| format!("JSON.SET d:{number} $ [{number}]")).collect();
    assert_eq!(client.call("PING"), "PONG");
    let (cost, replies) = cost_of(&cluster, || {
        // The gateway then finds the whole pipeline at once.
        cluster.nodes[0].signal("-STOP");
        client.send(&commands.join("; "));
        cluster.nodes[0].signal("-CONT");
        client.read(commands.len())
    });
    assert!(replies.split("; ").all(|reply| reply == "OK"), "{replies}");
    assert!(cost.entries <= 15, "{cost:?}");
}

#[test]
fn directives_set_the_defaults_of_filters_on_all_shards() {
    let cluster = start(3, 1, &["--bf-initial-size", "1000"]);
    let client = &mut connect(&cluster, 0);
    assert_eq!(client.call("CONFIG SET bf-error-rate 1e-1 bf-expansion-factor 3"), "OK");
    assert_eq!(client.call("CONFIG GET bf-error-rate"), "[bf-error-rate 0.1]");
    assert!(client.call("CONFIG SET bf-error-rate 1").contains("between 0 and 1"));
    for key in ["a", "b", "c"] {
        assert_eq!(client.call(&format!("BF.ADD {key} x; BF.INFO {key} EXPANSION")), "1; [3]");
        let layers = call_ok(client, &["BF.DEBUG", key]);
        let layer = text(&layers.as_slice().unwrap()[1]);
        assert!(layer.ends_with("capacity:1000 size:1 ratio:0.05"), "{layer}");
    }
}

#[test]
fn write_with_many_matches_is_tried_before_it_joins_a_transaction() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    call_ok(client, &["JSON.SET", "a", "$", &format!("[{}]", vec!["{}"; 200_000].join(","))]);
    let members: Vec<_> = (0..12).map(|number| format!("\"m{number}\":0")).collect();
    let merge = format!("JSON.MERGE a $[*] '{{{}}}'", members.join(","));
    let reply = client.call(&format!("MULTI; SET c 1; {merge}; EXEC"));
    assert!(reply.contains("OOM"), "{reply}");

    let writes = "JSON.SET b $ [1,2]; JSON.NUMINCRBY b $[*] 1; JSON.SET a $[0:2] 7";
    let reply = client.call(&format!("MULTI; {writes}; EXEC"));
    assert_eq!(reply, "OK; QUEUED; QUEUED; QUEUED; [OK [2,3] OK]");
    assert_eq!(client.call("JSON.GET a $[1:3]; JSON.GET b"), "[7,{}]; [2,3]");
}
