//! Scripts that access keys without declaring them. The differential tests compare their replies with
//! those of Redis, and the simulation checks their isolation.
//!
//! With three shards, the keys `b`, `c` and `a` are on the first, the second and the third.

use std::sync::atomic::{AtomicBool, Ordering};

use quoris_tests::client::info;
use quoris_tests::wait;

use super::Client;
use super::colocation::{colocate, slot_of};
use super::moves::numbered;
use super::shards::{connect, start};

/// Encodes a script that declares `b`.
fn eval(script: &str) -> String {
    format!("EVAL \"{script}\" 1 b")
}

#[test]
fn a_script_that_leaves_its_shard_runs_once_and_in_order() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 1);
    client.call("SETRANGE {b}large 100000 x");
    let script = eval(
        "redis.call('RPUSH', 'b', 'script') redis.pcall('INCR', 'a') \
         return redis.call('APPEND', '{b}large', 'y')",
    );
    let replies =
        client.call(&format!("RPUSH b first; {script}; RPUSH b last; LRANGE b 0 -1; GET a"));
    assert_eq!(replies, "1; 100002; 3; [first script last]; 1");
    let read = "EVAL_RO \"return redis.call('GET', 'a')\" 1 b";
    assert_eq!(client.call(&format!("LLEN b; {read}; LLEN b")), "3; 1; 3");
    assert_eq!(client.call(&format!("MULTI; LLEN b; {read}; EXEC")), "OK; QUEUED; QUEUED; [3 1]");
    let stats = client.call("INFO errorstats");
    assert!(!stats.contains("errorstat_"), "{stats}");
}

#[test]
fn pipelined_scripts_lock_their_undeclared_keys_in_one_more_attempt() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    let script = eval("redis.call('INCR', 'b') return redis.call('INCRBY', ARGV[1], ARGV[2])");
    assert_eq!(client.call(&numbered(&format!("{script} key# #"), 16)), numbered("#", 16));
    assert_eq!(client.call(&numbered("GET key#", 16)), numbered("#", 16));
    assert_eq!(client.call("GET b"), "16");
    assert_eq!(info(cluster.nodes[0].address(), "quoris_transactions_aborted"), Some(1));
    // Only the first script is counted twice, because it starts before the gateway scouts.
    let stats = client.call("INFO commandstats errorstats");
    assert!(stats.contains("cmdstat_incrby:calls=17,") && !stats.contains("errorstat_"), "{stats}");
}

#[test]
fn a_script_that_depends_on_the_end_of_an_earlier_one_is_not_awaited_by_the_scout() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    let first = eval("redis.call('INCR', 'a') return redis.call('SET', 'b', 'a')");
    let waiting = eval("while not redis.call('GET', 'b') do end return 1");
    let following = eval("return redis.call('INCR', redis.call('GET', 'b') or 'c')");
    let replies = client.call(&format!("{first}; {waiting}; {following}; {following}; EXISTS c"));
    assert_eq!(replies, "OK; 1; 2; 3; 0");
}

#[test]
fn a_script_that_cannot_leave_its_shard_keeps_no_writes() {
    let cluster = start(3, 1, &[]);
    colocate(&cluster, "--db 1").success();
    // The shard reloads its data, which closes its own connections.
    let is_on_first_shard = slot_of(&cluster, "db 1").parse::<u16>().unwrap() <= 5460;
    let client =
        &mut connect(&cluster, cluster.leader_of(if is_on_first_shard { "a" } else { "b" }));
    client.wait_for("SELECT 1; SET kept 1", "OK; OK");
    let script =
        "redis.call('FLUSHDB') redis.call('SELECT', 0) return redis.call('MGET', 'a', 'b')";
    let reply = client.call(&format!("EVAL \"{script}\" 1 kept"));
    assert!(reply.contains("Declare the key"), "{reply}");
    client.wait_for("GET kept", "1");
}

#[test]
fn a_script_leaves_its_shard_after_changing_a_long_string() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    for (write, read, expected) in [
        ("'APPEND', 'b', 'y'", "STRLEN b", "100002"),
        ("'BITFIELD', 'b', 'INCRBY', 'u8', '#100000', 1", "GETRANGE b -1 -1", "y"),
        ("'EXPIRE', 'b', 1000", "PERSIST b", "1"),
        ("'RENAME', 'b', '{b}2'", "STRLEN {b}2", "100001"),
    ] {
        client.call("DEL a b; SETRANGE b 100000 x");
        let script = eval(&format!("redis.call({write}) return redis.call('INCR', 'a')"));
        assert_eq!(client.call(&format!("{script}; {read}")), format!("1; {expected}"), "{write}");
    }
    let transaction = "MULTI; APPEND {b}2 y; EVAL_RO \"return redis.call('GET', 'a')\" 1 b; EXEC";
    assert_eq!(client.call(transaction), "OK; QUEUED; QUEUED; [100002 1]");
}

#[test]
fn a_watched_key_is_checked_again_when_its_script_leaves_the_shard() {
    let cluster = start(3, 1, &[]);
    let (client, other) = (&mut connect(&cluster, 0), &mut connect(&cluster, 1));
    let transaction = format!("MULTI; {}; EXEC", eval("return redis.call('INCR', 'a')"));
    client.call("WATCH b");
    assert_eq!(client.call(&transaction), "OK; QUEUED; [1]");
    other.call("SET b 1");
    assert_eq!(client.call(&transaction), "OK; QUEUED; [2]", "EXEC has ended the watch");
    client.call("WATCH b");
    other.call("SET b 2");
    assert_eq!(client.call(&transaction), "OK; QUEUED; nil");
}

#[test]
fn a_script_finds_and_deletes_many_keys() {
    let cluster = start(3, 1, &["--script-time-limit", "0"]);
    let client = &mut connect(&cluster, 0);
    let create = "for i = 1, 2000 do redis.call('SET', 'job:' .. i, string.rep('x', 2000)) end \
        return #redis.call('KEYS', 'job:*')";
    assert_eq!(client.call(&format!("SET job:0 1; EVAL \"{create}\" 0; DBSIZE")), "OK; 2001; 2001");
    let delete = "local page, count = {0}, 0 \
        repeat page = redis.call('SCAN', page[1], 'COUNT', 500) \
            if #page[2] > 0 then count = count + redis.call('DEL', unpack(page[2])) end \
        until page[1] == '0' return {count, redis.call('DBSIZE')}";
    assert_eq!(client.call(&format!("EVAL \"{delete}\" 0; DBSIZE")), "[2001 0]; 0");
}

#[test]
fn a_script_scans_a_large_value_by_the_type_that_has_replaced_it() {
    let cluster = start(3, 1, &["--script-time-limit", "0"]);
    let client = &mut connect(&cluster, 0);
    let large = "x".repeat(20_000);
    for overwrite in [
        "'SET', '{a}list', 1",
        "'SET', '{a}list', 1, 'KEEPTTL'",
        "'SETEX', '{a}list', 1000, 1",
        "'RENAME', '{a}string', '{a}list'",
    ] {
        client.call(&format!("FLUSHALL; RPUSH {{a}}list {large}; SET {{a}}string {large}"));
        let script = eval(&format!(
            "local function scan(type) local page, count = {{0}}, 0 \
                repeat page = redis.call('SCAN', page[1], 'MATCH', '*list', 'TYPE', type) \
                    count = count + #page[2] \
                until page[1] == '0' return count end \
            redis.call({overwrite}) return {{scan('list'), scan('string')}}"
        ));
        assert_eq!(client.call(&script), "[0 1]", "{overwrite}");
    }
}

/// Starts a script that continues with `rest` once the key `{c}go` exists, which it does not lock.
fn start_waiting_script(client: &mut Client, observer: &mut Client, rest: &str) {
    let started = observer.call("INFO commandstats");
    client.send(&eval(&format!("repeat until redis.call('KEYS', '{{c}}go')[1] {rest}")));
    wait::until("the script has started", || {
        let stats = observer.call("INFO commandstats");
        (stats.contains("cmdstat_keys") && stats != started).then_some(())
    });
}

#[test]
fn a_script_does_not_see_a_field_that_others_have_seen_expire() {
    let cluster = start(3, 1, &["--script-time-limit", "0"]);
    let (client, other) = (&mut connect(&cluster, 0), &mut connect(&cluster, 1));
    other.call("DEBUG SET-ACTIVE-EXPIRE 0; HSET {b}hash kept 1 field 1");
    start_waiting_script(client, other, "return redis.call('HGETALL', '{b}hash')");
    other.call("HPEXPIRE {b}hash 50 FIELDS 1 field");
    other.wait_for("HGET {b}hash field", "nil");
    other.call("SET {c}go 1");
    assert_eq!(client.read(1), "[kept 1]");
}

#[test]
fn a_script_that_waits_for_shards_can_be_killed() {
    let cluster = start(3, 1, &["--script-time-limit", "0"]);
    let (client, other) = (&mut connect(&cluster, 0), &mut connect(&cluster, 0));
    start_waiting_script(client, other, "");
    other.wait_for("SCRIPT KILL", "OK");
    let reply = client.read(1);
    assert!(reply.contains("killed"), "{reply}");
}

#[test]
fn scripts_that_meet_each_others_keys_all_complete() {
    let cluster = start(3, 1, &["--standalone-timeout", "100000"]);
    std::thread::scope(|scope| {
        for node in 0..6 {
            let (mut client, keys) = (connect(&cluster, node % 3), ["a b", "b c", "c a"][node % 3]);
            let script = "redis.call('INCR', ARGV[1]) return redis.call('INCR', ARGV[2])";
            let request = format!("EVAL \"{script}\" 0 {keys}");
            scope.spawn(move || (0..100).for_each(|_| drop(client.call(&request))));
        }
    });
    assert_eq!(connect(&cluster, 0).call("MGET a b c"), "[400 400 400]");
    let committed: Option<u64> = info(cluster.nodes[0].address(), "quoris_transactions_committed");
    assert!(committed > Some(0));
}

/// Each call replaces the only key that matches, so it must see what the call before it has written.
#[test]
fn scripts_that_share_a_key_list_each_others_writes() {
    let cluster = start(3, 1, &["--standalone-timeout", "100000"]);
    let script = "local held = redis.call('KEYS', 'holder:*') \
                  for _, key in ipairs(held) do redis.call('DEL', key) end \
                  redis.call('SET', 'holder:' .. ARGV[1], 1) return #held";
    connect(&cluster, 0).call("SET holder:first 1");
    std::thread::scope(|scope| {
        for node in 0..6 {
            let mut client = connect(&cluster, node % 3);
            let call =
                move |n| assert_eq!(client.call(&format!("{} {node}:{n}", eval(script))), "1");
            scope.spawn(move || (0..50).for_each(call));
        }
    });
}

/// The gateway also leads the shard of the short script, which must wait instead of running in between.
#[test]
fn an_endless_script_is_stopped_while_its_node_runs_others() {
    let cluster = start(3, 1, &["--script-time-limit", "20"]);
    let node = cluster.leader_of("b");
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for number in 0..4 {
            let mut client = connect(&cluster, node);
            let script = format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {{b}}{number}");
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    client.call(&script);
                }
            });
        }
        let (mut client, script) =
            (connect(&cluster, node), "redis.call('INCR', '{a}x') while true do end");
        let request = format!("EVAL \"{script}\" 2 a c");
        let endless =
            scope.spawn(move || (0..40).map(|_| client.call(&request)).collect::<Vec<_>>());
        let replies = endless.join();
        is_done.store(true, Ordering::Relaxed);
        assert!(replies.unwrap().iter().all(|reply| reply.contains("script-time-limit")));
    });
}

#[test]
fn the_names_of_undeclared_keys_count_towards_the_size_limit() {
    let cluster = start(3, 1, &["--script-time-limit", "0"]);
    let script = "for i = 1, 20 do redis.call('EXISTS', string.rep('x', 1e6) .. i) end";
    let reply = connect(&cluster, 0).call(&eval(script));
    assert!(reply.contains("too much data"), "{reply}");
}

#[test]
fn a_script_does_not_take_the_key_of_another_shard_for_missing() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    client.call("SET a 1");
    for keys in ["0", "1 b", "2 a b"] {
        let reply =
            client.call(&format!("EVAL \"return redis.call('MEMORY', 'USAGE', 'a')\" {keys}"));
        assert!(reply.contains("cluster-cli colocate"), "{reply}");
    }
    let script = "#!lua flags=no-cluster\\nreturn redis.call('GET', 'a')";
    assert_eq!(client.call(&eval(script)), "1");
}

/// The gateway has only a placeholder for a large value.
#[test]
fn a_script_across_shards_reports_whether_it_changes_the_type_of_a_large_value() {
    let cluster = start(3, 1, &["--notify-keyspace-events", "Kocg"]);
    let (client, events) = (&mut connect(&cluster, 0), &mut connect(&cluster, 0));
    let on_key = |event| format!("[message __keyspace@0__:b {event}]");
    events.call("SUBSCRIBE __keyspace@0__:b");
    for (write, expected) in [
        ("'SUNIONSTORE', 'b', 'a'", &["overwritten", "del"][..]),
        ("'MSET', 'b', 1, 'c', 1", &["overwritten", "type_changed", "del"]),
    ] {
        client.call(&format!("SADD a x; SADD b {}", "x".repeat(20_000)));
        let script = format!("EVAL \"redis.call({write}) return redis.call('DEL', 'b')\" 3 a b c");
        assert_eq!(client.call(&script), "1");
        let expected: Vec<_> = expected.iter().map(on_key).collect();
        assert_eq!(events.read(expected.len()), expected.join("; "), "{write}");
    }
}
