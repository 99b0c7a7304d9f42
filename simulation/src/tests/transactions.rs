//! The cost and the recovery time of a transaction across two shards, with default settings.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_commands::Server;
use quoris_resp::Reply;
use quoris_topology::Slot;
use tokio::time::{Instant, sleep, timeout};

use super::{address_of, call, run_for, run_until, set_bus_latency, start_cluster};
use crate::client::{connect, connect_to_gateway, query, send_pipeline};
use crate::faults::network::set_isolated;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::system_clock::SystemClock;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// The number of round trips of a write on two shards, including replication.
const ROUND_TRIPS: u32 = 7;

fn leader_of(harness: &Harness, key: &str) -> usize {
    let shard =
        harness.nodes.topology().unwrap().shard_of(Slot::of_key(key.as_bytes())).unwrap().id;
    let leaders = harness.nodes.leaders();
    let mut nodes = harness.nodes.members().filter(|(node, _)| leaders.contains(node));
    nodes.find(|(_, it)| it.shard.cluster().view.shard_id() == shard).unwrap().0
}

#[test]
fn locks_clear_within_two_seconds_of_losing_the_gateway() {
    isolate_at_every_step(|_, gateway| gateway);
}

#[test]
fn locks_clear_within_two_seconds_of_losing_the_leader_of_the_home() {
    isolate_at_every_step(|harness, _| leader_of(harness, "a"));
}

#[test]
fn locks_clear_within_two_seconds_of_losing_the_leader_of_another_writer() {
    isolate_at_every_step(|harness, _| leader_of(harness, "b"));
}

#[test]
fn pipelined_scripts_share_the_round_trip_for_their_undeclared_keys() {
    const SCRIPT: &str = "return redis.call('INCR', ARGV[1])";
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec { shards: 2, ..ClusterSpec::ONE_SHARD });
    set_bus_latency(harness, ROUND_TRIP / 2);
    run_until(harness, clock, Harness::admin_tasks_done);
    run_for(harness, clock, Duration::from_secs(1));
    let gateway = leader_of(harness, "b");
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        client.query(&["MSET", "a", "1", "b", "1"]).await.unwrap();
        let keys: Vec<_> = (0..100).map(|it| format!("{{a}}{it}")).collect();
        let scripts: Vec<_> = keys.iter().map(|key| vec!["EVAL", SCRIPT, "0", key]).collect();
        let started_at = Instant::now();
        let replies = send_pipeline(&mut client, &scripts).await.unwrap();
        assert_eq!(replies, vec![Reply::Integer(1); keys.len()]);
        assert!(started_at.elapsed() < 30 * ROUND_TRIP, "{:?}", started_at.elapsed());
    });
    run_until(harness, clock, Harness::admin_tasks_done);
}

/// Unlike a process that exits, an isolated node closes no connection.
fn isolate_at_every_step(choose_victim: fn(&Harness, usize) -> usize) {
    for step in 1..=ROUND_TRIPS {
        let clock = &SystemClock::simulate();
        let harness = &mut start_cluster(ClusterSpec { shards: 2, ..ClusterSpec::ONE_SHARD });
        set_bus_latency(harness, ROUND_TRIP / 2);
        run_until(harness, clock, Harness::admin_tasks_done);
        run_for(harness, clock, Duration::from_secs(1));
        let leaders = harness.nodes.leaders();
        let followers: Vec<_> = (0..6).filter(|node| !leaders.contains(node)).collect();
        let (gateway, observer) = (followers[0], followers[1]);
        let is_sent = Rc::new(Cell::new(false));
        let sender = Rc::clone(&is_sent);
        harness.spawn_admin_task(async move |admin| {
            let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
            client.query(&["MSET", "a", "old", "b", "old"]).await.unwrap();
            sender.set(true);
            let reply = client.query(&["MSET", "a", "new", "b", "new"]).await.unwrap();
            assert_eq!(reply.as_str(), Some("OK"));
        });
        run_until(harness, clock, |_| is_sent.get());
        run_for(harness, clock, ROUND_TRIP * (4 * step - 1) / 4);
        let (victim, isolated_at) = (choose_victim(harness, gateway), harness.sim.elapsed());
        set_isolated(harness, &[victim], true);

        let has_read = Rc::new(Cell::new(false));
        let reader = Rc::clone(&has_read);
        harness.spawn_admin_task(async move |admin| {
            let mut client = connect_to_gateway(&admin.address(observer)).await.unwrap();
            let reply = client.query(&["MGET", "a", "b"]).await.unwrap();
            assert!(matches!(reply.as_slice(), Some([a, b]) if a == b), "{reply:?}");
            reader.set(true);
        });
        run_until(harness, clock, |_| has_read.get());
        let outage = harness.sim.elapsed().saturating_sub(isolated_at);
        println!("step {step}: {outage:?}");
        assert!(outage <= Duration::from_secs(2));
        run_until(harness, clock, |it| victim == gateway || it.admin_tasks_done());
    }
}

#[test]
fn deposed_leaders_serve_no_reads() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec { shards: 2, ..ClusterSpec::ONE_SHARD });
    run_until(harness, clock, Harness::admin_tasks_done);
    run_for(harness, clock, Duration::from_secs(1));
    let old = harness.nodes.leaders();
    set_isolated(harness, &old, true);
    harness.spawn_admin_task(async move |admin| {
        let follower = (0..6).find(|node| !old.contains(node)).unwrap();
        let mut writer = connect_to_gateway(&admin.address(follower)).await.unwrap();
        assert_eq!(writer.query(&["SET", "a", "new"]).await.unwrap().as_str(), Some("OK"));
        let mut reader = connect_to_gateway(&admin.address(old[0])).await.unwrap();
        timeout(Duration::from_secs(1), reader.query(&["MGET", "a", "b"])).await.unwrap_err();
    });
    run_until(harness, clock, Harness::admin_tasks_done);
}

/// Starts three shards of one node. Returns the gateway, which holds `c`, and the node of `b`.
pub(super) fn start_three_shards(clock: &SystemClock) -> (Harness, usize, usize) {
    start_three_shards_with(clock, &[])
}

fn start_three_shards_with(
    clock: &SystemClock,
    settings: &[(&'static str, u64)],
) -> (Harness, usize, usize) {
    let mut harness =
        start_cluster(ClusterSpec { shards: 3, nodes_per_shard: 1, ..ClusterSpec::ONE_SHARD });
    for machine in harness.nodes.machines() {
        settings.iter().for_each(|(name, value)| machine.settings.borrow_mut().set(name, value));
    }
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    run_for(&mut harness, clock, Duration::from_secs(2));
    let [gateway, node] = ["c", "b"].map(|key| leader_of(&harness, key));
    (harness, gateway, node)
}

fn start_with_a_stalled_shard(clock: &SystemClock) -> (Harness, usize, usize) {
    let (harness, gateway, stalled) = start_three_shards(clock);
    harness.nodes.machine(stalled).thread.set_stalled(true);
    (harness, gateway, stalled)
}

fn aborted_attempts(harness: &Harness, gateway: usize) -> u64 {
    let server = harness.nodes.machine(gateway).running_server().unwrap();
    server.gateway.forwarder.borrow().transaction_stats().aborted
}

#[test]
fn a_stopped_shard_fails_only_its_commands_of_a_pipeline() {
    assert_pipeline_survives("10000", |it, node| it.nodes.kill(&mut it.sim, node));
}

#[test]
fn a_silent_shard_fails_only_its_commands_of_a_pipeline() {
    // The gateway gives up after, or before, its stream has timed out.
    for timeout_ms in ["10000", "2000"] {
        assert_pipeline_survives(timeout_ms, |it, node| set_isolated(it, &[node], true));
    }
}

#[test]
fn a_transaction_that_times_out_does_not_fail_the_next_command() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, stopped) = start_three_shards(clock);
    harness.send_to(gateway, &["CONFIG", "SET", "standalone-timeout", "2000"]);
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    set_isolated(&mut harness, &[stopped], true);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let replies = client.pipeline(b"MSET b 1 c 1\r\nINCR a\r\n", 2).await.unwrap();
        assert!(replies[0].as_error().is_some(), "{replies:?}");
        assert_eq!(replies[1].as_integer(), Some(1), "{replies:?}");
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

fn assert_pipeline_survives(timeout_ms: &'static str, stop: fn(&mut Harness, usize)) {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, stopped) = start_three_shards(clock);
    harness.send_to(gateway, &["CONFIG", "SET", "standalone-timeout", timeout_ms]);
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    stop(&mut harness, stopped);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let pipeline = "INCR a\r\nINCR b\r\nINCR c\r\nMGET a b\r\n".repeat(4);
        for (index, reply) in
            client.pipeline(pipeline.as_bytes(), 16).await.unwrap().iter().enumerate()
        {
            if index % 2 == 1 {
                let error = reply.as_error().unwrap();
                assert!(error.starts_with("TRYAGAIN") || error.contains("unknown"), "{error}");
            } else {
                assert_eq!(reply.as_integer(), Some(1 + index as i64 / 4), "{reply:?}");
            }
        }
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

/// Sends a transaction that writes `a` and `b`, and runs until one shard has prepared its part.
/// Returns the key of that shard, and that of the home.
fn run_until_prepared(
    harness: &mut Harness,
    clock: &SystemClock,
    gateway: usize,
    commands: &'static str,
) -> [&'static str; 2] {
    set_bus_latency(harness, ROUND_TRIP / 2);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        client.pipeline(commands.as_bytes(), commands.lines().count()).await.unwrap();
    });
    let is_prepared = |harness: &Harness, key| {
        let server = harness.nodes.machine(leader_of(harness, key)).running_server().unwrap();
        server.service.lock_stats().prepared_parts > 0
    };
    run_until(harness, clock, |it| is_prepared(it, "a") || is_prepared(it, "b"));
    if is_prepared(harness, "a") { ["a", "b"] } else { ["b", "a"] }
}

#[test]
fn a_stuck_lock_fails_only_its_commands_of_a_pipeline() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    let [locked, home] = run_until_prepared(&mut harness, clock, gateway, "MSET a 1 b 1\r\n");
    let home_node = leader_of(&harness, home);
    set_isolated(&mut harness, &[home_node], true);
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let commands =
            format!("INCR {locked}\r\nINCR {{{locked}}}free\r\nINCR {home}\r\n").repeat(20);
        let replies = timeout(Duration::from_secs(15), client.pipeline(commands.as_bytes(), 60));
        for (round, replies) in (1..).zip(replies.await.unwrap().unwrap().chunks(3)) {
            let is_refused =
                |it: &Reply| it.as_error().is_some_and(|it| it.starts_with("TRYAGAIN"));
            assert!(is_refused(&replies[0]) && is_refused(&replies[2]), "{replies:?}");
            assert_eq!(replies[1].as_integer(), Some(round), "{replies:?}");
        }
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_lost_home_keeps_only_the_locks_of_atomic_requests() {
    let pipeline = "INCR a\r\nINCR b\r\nINCR a\r\nINCR b\r\nINCR a\r\n";
    let with_mset = "INCR a\r\nINCR b\r\nINCR a\r\nINCR b\r\nMSET a 1 b 1\r\n";
    for (commands, is_released) in [(pipeline, true), (with_mset, false)] {
        let clock = &SystemClock::simulate();
        let (mut harness, gateway, _) = start_three_shards(clock);
        let [locked, home] = run_until_prepared(&mut harness, clock, gateway, commands);
        let [writer, home] = [locked, home].map(|key| leader_of(&harness, key));
        set_isolated(&mut harness, &[home], true);
        let server = harness.nodes.machine(writer).running_server().unwrap();
        for (seconds, is_locked) in [(9, true), (5, !is_released)] {
            run_for(&mut harness, clock, Duration::from_secs(seconds));
            assert_eq!(server.service.lock_stats().prepared_parts, usize::from(is_locked));
        }
        if is_released {
            assert!(call(&mut harness, clock, writer, &["GET", locked]).is_null());
        }
    }
}

#[test]
fn a_home_that_runs_a_long_script_is_not_lost() {
    let clock = &SystemClock::simulate();
    let timeouts =
        [("standalone-timeout", 100), ("cluster-node-timeout", 100), ("script-time-limit", 0)];
    let (mut harness, gateway, _) = start_three_shards_with(clock, &timeouts);
    let pipeline = "INCR a\r\nINCR b\r\nINCR a\r\nINCR b\r\nINCR a\r\n";
    let (home, writer) = (leader_of(&harness, "a"), leader_of(&harness, "b"));
    assert_eq!(run_until_prepared(&mut harness, clock, gateway, pipeline), ["b", "a"]);
    let address = address_of(&harness, home);
    harness.spawn_client(async move {
        // The key is in another slot of the home.
        let script = ["EVAL_RO", "while true do end", "1", "foo"];
        let reply = query(&address, &script, Duration::from_mins(1)).await;
        panic!("the script has ended: {reply:?}");
    });
    run_for(&mut harness, clock, Duration::from_millis(800));
    let server = harness.nodes.machine(writer).running_server().unwrap();
    assert_eq!(server.service.lock_stats().prepared_parts, 1);
}

#[test]
fn a_lock_of_a_script_keeps_its_ttl_under_clock_skew() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    harness.nodes.set_clock_offset(leader_of(&harness, "a"), 1500);
    run_for(&mut harness, clock, Duration::from_secs(1));
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let script = "redis.call('SET', KEYS[1], 1, 'NX', 'PX', 1000) \
            return redis.call('PTTL', KEYS[1])";
        for [lock, other] in [["a", "b"], ["b", "a"]] {
            let reply = client.query(&["EVAL", script, "2", lock, other]).await.unwrap();
            assert_eq!(reply.as_integer(), Some(1000));
            let read = ["EVAL_RO", "return redis.call('PTTL', KEYS[1])", "2", lock, other];
            for command in [&["PTTL", lock][..], &read] {
                let ttl_ms = client.query(command).await.unwrap().as_integer().unwrap();
                assert!((900..=1000).contains(&ttl_ms), "{command:?}: {ttl_ms}");
            }
        }
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_function_on_other_shards_needs_no_quorum_in_the_shard_of_its_gateway() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec { shards: 3, ..ClusterSpec::ONE_SHARD });
    run_until(harness, clock, Harness::admin_tasks_done);
    run_for(harness, clock, Duration::from_secs(2));
    let leader = leader_of(harness, "c");
    let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    call(harness, clock, leader, &["FUNCTION", "LOAD", library]);
    run_for(harness, clock, Duration::from_secs(1));
    let shard_of = |server: &Server| server.shard.cluster().view.shard_id();
    let shard = shard_of(&harness.nodes.machine(leader).running_server().unwrap());
    let members = harness.nodes.members().filter(|(_, it)| shard_of(it) == shard);
    let mut members: Vec<_> = members.map(|(node, _)| node).collect();
    let gateway = members.remove(members.iter().position(|node| *node != leader).unwrap());
    set_isolated(harness, &members, true);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let reply = client.query(&["FCALL", "f", "2", "a", "b"]).await.unwrap();
        assert_eq!(reply.as_integer(), Some(1), "{reply:?}");
    });
    run_until(harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_large_request_for_a_hung_shard_delays_no_other_large_request() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_with_a_stalled_shard(clock);
    harness.spawn_admin_task(async move |admin| {
        let (address, value) = (admin.address(gateway), "x".repeat(2 << 20));
        let mut first = connect_to_gateway(&address).await.unwrap();
        let mut second = connect_to_gateway(&address).await.unwrap();
        first.send(&["MSET", "{a}1", "1", "b", &value]).await.unwrap();
        sleep(Duration::from_millis(200)).await;
        let command = ["MSET", "{a}2", "1", "c", &value];
        let reply = timeout(Duration::from_secs(1), second.query(&command)).await;
        assert_eq!(reply.unwrap().unwrap().as_str(), Some("OK"));
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn scripts_that_wait_for_a_hung_shard_delay_no_other_script() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, hung) = start_three_shards_with(clock, &[("script-time-limit", 0)]);
    set_bus_latency(&harness, ROUND_TRIP / 2);
    let has_started = Rc::new(Cell::new(false));
    let starter = Rc::clone(&has_started);
    harness.spawn_admin_task(async move |admin| {
        let script = "for i = 1, ARGV[1] do redis.call('STRLEN', KEYS[1]) end return 1";
        let (address, mut clients) = (admin.address(gateway), Vec::new());
        let mut client = connect_to_gateway(&address).await.unwrap();
        for key in ["a", "b"] {
            client.query(&["SETRANGE", key, "20000", "x"]).await.unwrap();
        }
        for _ in 0..4 {
            clients.push(connect_to_gateway(&address).await.unwrap());
            clients
                .last_mut()
                .unwrap()
                .send(&["EVAL_RO", script, "2", "b", "c", "50"])
                .await
                .unwrap();
            sleep(2 * ROUND_TRIP).await;
        }
        starter.set(true);
        let command = ["EVAL_RO", script, "2", "a", "c", "1"];
        let reply = timeout(20 * ROUND_TRIP, client.query(&command)).await;
        assert_eq!(reply.unwrap().unwrap().as_integer(), Some(1));
    });
    run_until(&mut harness, clock, |_| has_started.get());
    harness.nodes.machine(hung).thread.set_stalled(true);
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_flush_that_waits_for_a_script_delays_no_other_transaction() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, other) = start_three_shards_with(clock, &[("script-time-limit", 0)]);
    harness.spawn_admin_task(async move |admin| {
        let mut script = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let mut flush = connect(&admin.address(other)).await.unwrap();
        let mut client = connect_to_gateway(&admin.address(other)).await.unwrap();
        script.send(&["EVAL", "while true do end", "2", "a", "b"]).await.unwrap();
        sleep(Duration::from_millis(50)).await;
        flush.send(&["FLUSHALL"]).await.unwrap();
        sleep(Duration::from_millis(50)).await;
        let reply = timeout(Duration::from_millis(500), client.query(&["MGET", "{a}1", "{b}1"]));
        assert_eq!(reply.await.unwrap().unwrap().as_error(), None);
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_failed_watch_aborts_its_transaction() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, stopped) = start_three_shards(clock);
    set_isolated(&mut harness, &[stopped], true);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let transaction = "MULTI\r\nINCR a\r\nEXEC\r\n";
        for (watch, count) in [("WATCH b", 1), ("WATCH a b", 2)] {
            let commands = format!("{watch}\r\n{transaction}{transaction}");
            let replies = client.pipeline(commands.as_bytes(), 7).await.unwrap();
            assert!(replies[0].as_error().is_some(), "{replies:?}");
            assert!(replies[3].is_null(), "{replies:?}");
            assert_eq!(replies[6].as_slice().unwrap()[0].as_integer(), Some(count), "{replies:?}");
        }
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_prepared_part_is_executed_although_memory_has_become_full() {
    assert_part_is_executed_without_memory(|_, _, _| {});
}

#[test]
fn an_inherited_part_is_executed_although_memory_has_become_full() {
    assert_part_is_executed_without_memory(|harness, clock, node| {
        // The gateway has the vote by then, but has not sent the commit.
        run_for(harness, clock, ROUND_TRIP * 3 / 4);
        set_isolated(harness, &[node], true);
        harness.nodes.kill(&mut harness.sim, node);
        harness.nodes.restart(&mut harness.sim, node);
        run_until(harness, clock, |it| {
            let server = it.nodes.machine(node).running_server();
            server.is_some_and(|it| it.service.lock_stats().prepared_parts > 0)
        });
    });
}

fn assert_part_is_executed_without_memory(after_prepare: fn(&mut Harness, &SystemClock, usize)) {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    let commands = "MULTI\r\nSETRANGE a 3999999 x\r\nSETRANGE b 3999999 x\r\nEXEC\r\n";
    let [key, _] = run_until_prepared(&mut harness, clock, gateway, commands);
    let node = leader_of(&harness, key);
    let set_capacity = |harness: &Harness, bytes| {
        let machine = harness.nodes.machine(node);
        machine.memory.capacity_bytes.set(bytes);
        machine.running_server().unwrap().gateway.service.note_allocation(usize::MAX);
    };
    after_prepare(&mut harness, clock, node);
    set_capacity(&harness, Some(1 << 20));
    set_isolated(&mut harness, &[node], false);
    run_until(&mut harness, clock, |it| {
        let server = it.nodes.machine(node).running_server().unwrap();
        it.admin_tasks_done() && server.service.lock_stats().prepared_parts == 0
    });
    set_capacity(&harness, None);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        for key in ["a", "b"] {
            assert_eq!(client.query(&["STRLEN", key]).await.unwrap().as_integer(), Some(4_000_000));
        }
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn a_pause_outlasts_the_timeout_of_the_gateway() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, paused) = start_three_shards(clock);
    harness.spawn_admin_task(async move |admin| {
        admin.send_to(paused, &["CLIENT", "PAUSE", "12000", "WRITE"]).await.unwrap();
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let reply = client.query(&["MSET", "a", "1", "b", "1"]).await.unwrap();
        assert_eq!(reply.as_str(), Some("OK"));
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

/// Each home finds its memory reserved by the prepared part of the other transaction.
#[test]
fn transactions_do_not_wait_for_each_others_memory_forever() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    set_bus_latency(&harness, ROUND_TRIP / 2);
    (0..3).for_each(|node| harness.send_to(node, &["CONFIG", "SET", "maxmemory", "150kb"]));
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    // With a key on the third shard, the second one is not merged with the first.
    for (first, second, read) in [("{a}1", "{b}1", "{a}1"), ("{b}2", "{a}2", "c")] {
        harness.spawn_admin_task(async move |admin| {
            let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
            let commands = format!(
                "MULTI\r\nSETRANGE {first} 200000 x\r\nSETRANGE {second} 200000 x\r\n\
                 EXISTS {read}\r\nEXEC\r\n"
            );
            let replies = timeout(Duration::from_secs(2), client.pipeline(commands.as_bytes(), 5));
            let reply = &replies.await.unwrap().unwrap()[4];
            assert!(reply.as_error().is_none_or(|error| error.contains("OOM")), "{reply:?}");
        });
    }
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

/// A gateway renews no grant while it copies or encodes large values.
#[test]
fn a_large_request_keeps_its_locks_while_its_gateway_is_busy() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, writer) = start_three_shards(clock);
    set_bus_latency(&harness, ROUND_TRIP / 2);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let reply = client.query(&["MSET", "a", "1", "b", &"x".repeat(2 << 20)]).await.unwrap();
        assert_eq!(reply.as_str(), Some("OK"));
    });
    let server = harness.nodes.machine(writer).running_server().unwrap();
    run_until(&mut harness, clock, |_| server.gateway.service.state(Instant::now()).has_locks);
    harness.nodes.machine(gateway).thread.set_stalled(true);
    run_for(&mut harness, clock, Duration::from_secs(3));
    harness.nodes.machine(gateway).thread.set_stalled(false);
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    assert_eq!(aborted_attempts(&harness, gateway), 0);
}

#[test]
fn attempts_do_not_accumulate_on_a_slow_shard() {
    for (pause_ms, aborted) in [("0", 0), ("1000", 1)] {
        let clock = &SystemClock::simulate();
        let (mut harness, gateway, stalled) = start_with_a_stalled_shard(clock);
        let other = leader_of(&harness, "a");
        harness.spawn_admin_task(async move |admin| {
            admin.send_to(other, &["CLIENT", "PAUSE", pause_ms, "WRITE"]).await.unwrap();
            let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
            let write = async {
                sleep(10 * ROUND_TRIP).await;
                admin.send_to(other, &["SET", "a", "1"]).await
            };
            let (reply, _) = tokio::join!(client.query(&["MSETNX", "a", "2", "b", "2"]), write);
            assert_eq!(reply.unwrap().as_integer(), Some(0), "the later write must overtake it");
        });
        run_for(&mut harness, clock, Duration::from_secs(2));
        harness.nodes.machine(stalled).thread.set_stalled(false);
        run_until(&mut harness, clock, Harness::admin_tasks_done);
        assert_eq!(aborted_attempts(&harness, gateway), aborted);
    }
}

#[test]
fn a_client_that_has_left_pops_nothing_after_a_delay() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, stalled) = start_with_a_stalled_shard(clock);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        timeout(ROUND_TRIP, client.query(&["BLPOP", "a", "b", "0"])).await.unwrap_err();
        client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        client.query(&["RPUSH", "a", "x"]).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(client.query(&["LLEN", "a"]).await.unwrap().as_integer(), Some(1));
    });
    run_for(&mut harness, clock, Duration::from_secs(2));
    harness.nodes.machine(stalled).thread.set_stalled(false);
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}

#[test]
fn messages_do_not_grow_with_the_number_of_shards() {
    let [few, many] = [3, 30].map(messages_per_transaction);
    println!("{few} messages with 3 shards, {many} with 30");
    assert!(few >= 10.0 && many < 1.2 * few);
}

/// Counts the messages between nodes without replicas, less those of an equally long idle period.
fn messages_per_transaction(shards: usize) -> f64 {
    const TRANSACTIONS: u32 = 150;
    let clock = &SystemClock::simulate();
    let spec = ClusterSpec { shards, nodes_per_shard: 1, ..ClusterSpec::ONE_SHARD };
    let harness = &mut start_cluster(spec);
    // Every message is then in flight at the end of exactly one step.
    set_bus_latency(harness, Duration::from_micros(500));
    run_until(harness, clock, |it| it.admin_tasks_done() && it.nodes.leaders().len() == shards);
    let (gateway, clients) = (leader_of(harness, "c"), harness.sim.lookup("clients"));
    let mut count_messages = |transactions| {
        harness.spawn_admin_task(async move |admin| {
            let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
            for _ in 0..transactions {
                let reply = client.query(&["MSET", "a", "1", "b", "1"]).await.unwrap();
                assert_eq!(reply.as_str(), Some("OK"));
            }
        });
        let (count, end) = (Cell::new(0), harness.sim.elapsed() + Duration::from_secs(4));
        run_until(harness, clock, |it| {
            it.sim.links(|links| {
                let bus = links.filter(|link| link.pair().0 != clients && link.pair().1 != clients);
                count.set(count.get() + bus.flatten().count() as u32);
            });
            it.sim.elapsed() >= end
        });
        assert!(harness.admin_tasks_done());
        f64::from(count.get())
    };
    let [_warm_up, idle, busy] = [1, 0, TRANSACTIONS].map(&mut count_messages);
    (busy - idle) / f64::from(TRANSACTIONS)
}
