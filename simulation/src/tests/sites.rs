//! A standby site at a round trip of 80 ms.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::SlotState;
use quoris_resp::Reply;
use quoris_shard::testing;
use quoris_topology::Slot;
use tokio::time::{Instant, sleep};

use super::{call, run_for, run_until, start_cluster};
use crate::client::{connect, connect_to_gateway};
use crate::faults::network::set_isolated;
use crate::faults::sites;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::system_clock::SystemClock;

const ROUND_TRIP: Duration = Duration::from_millis(80);

/// Starts a cluster whose last `standbys` nodes are in the site `dr`.
fn start(clock: &SystemClock, shards: usize, nodes_per_shard: usize, standbys: usize) -> Harness {
    let spec = ClusterSpec { shards, nodes_per_shard, spares: standbys, ..ClusterSpec::ONE_SHARD };
    let mut harness = start_cluster(spec);
    let machines = harness.nodes.machines();
    let (primary, standby) = machines.split_at(shards * nodes_per_shard);
    for (from, to) in primary.iter().flat_map(|from| standby.iter().map(move |to| (from, to))) {
        harness.sim.set_link_latency(from.name.as_str(), to.name.as_str(), ROUND_TRIP / 2);
    }
    run_until(&mut harness, clock, Harness::admin_tasks_done);
    sites::add_site(&harness);
    run_until(&mut harness, clock, |it| it.admin_tasks_done() && sites::is_established(&it.nodes));
    run_for(&mut harness, clock, Duration::from_secs(2));
    harness
}

/// Sends each command to the standalone port of `node`, and returns the replies with their times.
fn time_commands(
    harness: &mut Harness,
    clock: &SystemClock,
    node: usize,
    commands: &'static [&'static str],
) -> Vec<(Reply, Duration)> {
    let results = Rc::new(RefCell::new(Vec::new()));
    let output = Rc::clone(&results);
    harness.spawn_admin_task(async move |admin| {
        let mut connection = connect_to_gateway(&admin.address(node)).await.unwrap();
        for command in commands {
            let (args, start) = (command.split(' ').collect::<Vec<_>>(), Instant::now());
            let reply = connection.query(&args).await.unwrap();
            output.borrow_mut().push((reply, start.elapsed()));
        }
    });
    run_until(harness, clock, Harness::admin_tasks_done);
    results.take()
}

fn mentions(reply: &Reply, text: &str) -> bool {
    match reply {
        Reply::Array(items) => items.iter().any(|item| mentions(item, text)),
        reply => reply.as_str().is_some_and(|it| it.contains(text)),
    }
}

#[test]
fn primary_site_waits_for_no_standby() {
    const COMMANDS: &[&str] = &[
        "SET key value",
        "WAIT 1 0",
        "PUBLISH channel message",
        "EVAL return(redis.call('publish','channel','message')) 0",
        "CONFIG SET maxmemory-policy noeviction",
        "CONFIG SET slowlog-max-len 77",
        "ACL SETUSER reader on nopass +get",
        "ACL DELUSER reader",
        "CLIENT LIST",
        "SCRIPT FLUSH",
        "INFO",
        "SUBSCRIBE other",
    ];
    let clock = &SystemClock::simulate();
    let harness = &mut start(clock, 1, 3, 3);
    harness.spawn_client({
        let address = super::address_of(harness, 3);
        async move {
            let mut subscriber = connect_to_gateway(&address).await.unwrap();
            subscriber.query(&["SUBSCRIBE", "channel"]).await.unwrap();
            std::future::pending::<()>().await;
        }
    });
    run_for(harness, clock, Duration::from_secs(1));
    for is_cut in [false, true] {
        set_isolated(harness, &[3, 4, 5], is_cut);
        for (command, (reply, time)) in
            COMMANDS.iter().zip(time_commands(harness, clock, 1, COMMANDS))
        {
            assert_eq!(reply.as_error(), None, "{command}");
            assert!(time < ROUND_TRIP / 2, "{command} took {time:?}; the link is cut: {is_cut}");
        }
    }
}

#[test]
fn subscriber_of_the_primary_site_outlasts_an_outage_of_the_link() {
    let clock = &SystemClock::simulate();
    let harness = &mut start(clock, 1, 1, 3);
    set_isolated(harness, &[1, 2, 3], true);
    harness.spawn_admin_task(async |admin| {
        let mut subscriber = connect_to_gateway(&admin.address(0)).await.unwrap();
        subscriber.query(&["SUBSCRIBE", "channel"]).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        subscriber.query(&["PING"]).await.expect("the connection is still open");
    });
    run_until(harness, clock, Harness::admin_tasks_done);
}

#[test]
fn standby_reads_locally_and_is_hidden_from_clients_of_the_primary_site() {
    let clock = &SystemClock::simulate();
    let harness = &mut start(clock, 1, 1, 1);
    call(harness, clock, 0, &["SET", "key", "value"]);
    run_for(harness, clock, ROUND_TRIP * 2);
    harness.spawn_admin_task(async |admin| {
        let mut connection = connect(&admin.address(1)).await.unwrap();
        connection.query(&["READONLY"]).await.unwrap();
        let start = Instant::now();
        assert_eq!(connection.query(&["GET", "key"]).await.unwrap().as_str(), Some("value"));
        assert!(start.elapsed() < ROUND_TRIP / 2);
    });
    let standby = harness.nodes.member_id(1).unwrap();
    for (node, is_listed) in [(0, false), (1, true)] {
        for view in ["SLOTS", "NODES"] {
            let reply = call(harness, clock, node, &["CLUSTER", view]);
            assert_eq!(mentions(&reply, &standby), is_listed, "CLUSTER {view} on node{node}");
        }
    }
}

#[test]
fn switch_and_back_pause_clients_briefly_and_fail_none() {
    let clock = &SystemClock::simulate();
    let harness = &mut start(clock, 2, 3, 6);
    let (is_done, total) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
    for (node, key) in [(0, "bar"), (1, "foo"), (6, "bar"), (7, "foo")] {
        let (is_done, total, address) =
            (Rc::clone(&is_done), Rc::clone(&total), super::address_of(harness, node));
        harness.spawn_client(async move {
            let mut connection = connect_to_gateway(&address).await.unwrap();
            while !is_done.get() {
                let start = Instant::now();
                assert_eq!(connection.query(&["INCR", key]).await.unwrap().as_error(), None);
                assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
                total.update(|total| total + 1);
                sleep(Duration::from_millis(10)).await;
            }
        });
    }
    for (site, nodes) in [("dr", 6..12), ("main", 0..6)] {
        call(harness, clock, 0, &["CLUSTER", "SITE", "SWITCH", site]);
        run_until(harness, clock, |it| {
            it.nodes.members().all(|(index, node)| {
                let groups = &node.shard.cluster().groups;
                let votes = groups.voters().contains(&node.shard.cluster().view.raft_id());
                votes == nodes.contains(&index)
            })
        });
        run_for(harness, clock, Duration::from_secs(1));
    }
    is_done.set(true);
    run_for(harness, clock, Duration::from_secs(1));
    let counters = time_commands(harness, clock, 6, &["INCRBY foo 0", "INCRBY bar 0"]);
    let sum: i64 = counters.iter().filter_map(|(reply, _)| reply.as_integer()).sum();
    assert_eq!(sum, total.get());
}

#[test]
fn source_hides_migrated_keys_until_the_standby_has_them() {
    let clock = &SystemClock::simulate();
    let harness = &mut start(clock, 2, 1, 2);
    let (slot, target) = (Slot::of_key(b"bar"), harness.nodes.member_id(1).unwrap());
    let state = |harness: &Harness| {
        let source = harness.nodes.machine(0).running_server().unwrap();
        testing::engine(&source.shard).unchecked().borrow().keyspace().slots().state(slot)
    };
    call(harness, clock, 0, &["SET", "bar", "1"]);
    set_isolated(harness, &[2, 3], true);
    let number = slot.number().to_string();
    call(
        harness,
        clock,
        0,
        &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &number, &number, "NODE", &target],
    );
    run_until(harness, clock, |it| state(it) == SlotState::Retained);
    run_for(harness, clock, Duration::from_secs(10));
    assert_eq!(state(harness), SlotState::Retained);
    let replies = time_commands(harness, clock, 0, &["INCR bar", "DBSIZE", "KEYS *"]);
    let replies: Vec<_> = replies.into_iter().map(|(reply, _)| reply).collect();
    let keys = Reply::Array(vec![Reply::Bulk("bar".into())]);
    assert_eq!(replies, [Reply::Integer(2), Reply::Integer(1), keys]);
    set_isolated(harness, &[2, 3], false);
    run_until(harness, clock, |it| {
        state(it) == SlotState::Dropped && it.nodes.migrations_finished()
    });
}

#[test]
fn switch_to_a_drained_node_leaves_a_leader() {
    let clock = &SystemClock::simulate();
    let harness = &mut start(clock, 1, 1, 1);
    harness.nodes.machine(1).running_server().unwrap().shard.cluster().gossip.set_drained(true);
    for round in 0..30 {
        let (site, node) = [("dr", 1), ("main", 0)][round % 2];
        // The node looks at its fitness periodically, so the switches start at different phases.
        run_for(harness, clock, Duration::from_millis(7 * round as u64));
        call(harness, clock, 0, &["CLUSTER", "SITE", "SWITCH", site]);
        run_for(harness, clock, Duration::from_secs(3));
        let reply = call(harness, clock, node, &["INCR", "key"]);
        assert_eq!(reply, Reply::Integer(round as i64 + 1));
    }
}
