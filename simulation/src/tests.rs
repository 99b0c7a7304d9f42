//! Directed scenarios. Each step waits for a condition, so none depends on the schedule of a seed.

mod blocked_clients;
mod lost_nodes;
mod message_order;
mod old_versions;
mod pipelines;
mod placement;
mod round_trips;
mod sites;
mod slow_commands;
mod small_disks;
mod speculation;
mod subscribers;
mod timeouts;
mod transactions;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::SlotState;
use quoris_resp::Reply;
use quoris_shard::testing;
use quoris_topology::{Migration, Slot};
use quoris_types::version::NEWEST;

use crate::client::connect;
use crate::faults::network::set_dropping;
use crate::harness::Harness;
use crate::nodes::{PORT, STANDALONE_PORT};
use crate::profile::ClusterSpec;
use crate::system_clock::SystemClock;

fn start_cluster(spec: ClusterSpec) -> Harness {
    start_cluster_at(spec, NEWEST)
}

fn start_cluster_at(spec: ClusterSpec, version: u32) -> Harness {
    let sim = turmoil::Builder::new()
        .rng_seed(1)
        .simulation_duration(Duration::from_mins(2))
        .max_message_latency(Duration::from_millis(1))
        .tcp_capacity(4096)
        .build();
    let harness = Harness::with_default_cluster(sim, spec, version);
    for machine in harness.nodes.machines() {
        machine.settings.borrow_mut().set("standalone-port", STANDALONE_PORT);
    }
    harness
}

fn address_of(harness: &Harness, node: usize) -> String {
    format!("{}:{PORT}", harness.nodes.machine(node).ip)
}

fn set_bus_latency(harness: &Harness, latency: Duration) {
    let machines = harness.nodes.machines();
    for (index, from) in machines.iter().enumerate() {
        for to in &machines[..index] {
            harness.sim.set_link_latency(from.name.as_str(), to.name.as_str(), latency);
        }
    }
}

#[track_caller]
fn run_until(harness: &mut Harness, clock: &SystemClock, condition: impl Fn(&Harness) -> bool) {
    while !condition(harness) {
        if let Err(failure) = harness.step(clock) {
            panic!("{failure}");
        }
    }
}

#[track_caller]
fn run_for(harness: &mut Harness, clock: &SystemClock, duration: Duration) {
    let end = harness.sim.elapsed() + duration;
    run_until(harness, clock, |it| it.sim.elapsed() >= end);
}

/// Sends a command to `node`, with retries, and runs the simulation until it has succeeded.
#[track_caller]
fn call(harness: &mut Harness, clock: &SystemClock, node: usize, args: &[&str]) -> Reply {
    let args: Vec<String> = args.iter().map(ToString::to_string).collect();
    let reply = Rc::new(Cell::new(None));
    let result = Rc::clone(&reply);
    harness.spawn_admin_task(async move |admin| {
        result.set(admin.send_to(node, &args.iter().map(String::as_str).collect::<Vec<_>>()).await);
    });
    run_until(harness, clock, Harness::admin_tasks_done);
    reply.take().expect("the command succeeds")
}

/// Waits for the bootstrap of one shard of three nodes, and returns them, the leader first.
fn leader_and_followers(harness: &mut Harness, clock: &SystemClock) -> [usize; 3] {
    run_until(harness, clock, |it| it.admin_tasks_done() && it.nodes.leaders().len() == 1);
    run_for(harness, clock, Duration::from_secs(1));
    [0, 1, 2].map(|offset| (harness.nodes.leaders()[0] + offset) % 3)
}

#[test]
#[should_panic(expected = "DEBUG ABORT-ON-APPLY")]
fn panic_in_a_node_fails_the_test() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec { nodes_per_shard: 1, ..ClusterSpec::ONE_SHARD });
    harness.nodes.machine(0).settings.borrow_mut().set("enable-debug-command", "yes");
    run_until(harness, clock, |it| it.admin_tasks_done() && it.nodes.leaders().len() == 1);
    harness.send_to(0, &["DEBUG", "ABORT-ON-APPLY"]);
    run_until(harness, clock, Harness::admin_tasks_done);
}

#[test]
#[should_panic(expected = "a destructor fails")]
fn panic_after_the_last_step_fails_the_test() {
    let harness = start_cluster(ClusterSpec::ONE_SHARD);
    harness.panics.allow_injected("other panics must still be detected");
    let _ = std::panic::catch_unwind(|| panic!("a destructor fails"));
}

#[test]
fn restarted_follower_repeats_no_notifications() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    for machine in harness.nodes.machines() {
        machine.settings.borrow_mut().set("notify-keyspace-events", "E$");
    }
    let write = |harness: &mut Harness, key: &'static str| {
        run_until(harness, clock, |it| it.nodes.leaders().len() == 1);
        run_for(harness, clock, Duration::from_secs(3));
        harness.spawn_admin_task(async move |admin| {
            admin.send_to_any(&["SET", key, "1"]).await.unwrap();
        });
        run_until(harness, clock, Harness::admin_tasks_done);
    };
    run_until(harness, clock, Harness::admin_tasks_done);
    write(harness, "old");
    run_for(harness, clock, Duration::from_millis(50));
    let follower = (harness.nodes.leaders()[0] + 1) % 3;
    (0..3).for_each(|node| harness.nodes.kill(&mut harness.sim, node));

    // Without a leader, it cannot replay its log.
    harness.nodes.restart(&mut harness.sim, follower);
    run_for(harness, clock, Duration::from_secs(1));
    harness.spawn_admin_task(async move |admin| {
        let mut subscriber = connect(&admin.address(follower)).await.unwrap();
        subscriber.query(&["SUBSCRIBE", "__keyevent@0__:set"]).await.unwrap();
        let message = subscriber.receive().await.unwrap();
        assert_eq!(message.as_slice().unwrap()[2].as_str(), Some("new"));
    });
    run_for(harness, clock, Duration::from_millis(500));
    harness.nodes.restart_stopped(&mut harness.sim);
    write(harness, "new");
}

/// The leader has skipped entries, so it does not know whether slots are staged.
#[test]
fn leader_with_an_invalid_state_does_not_settle_a_migration() {
    let clock = &SystemClock::simulate();
    let spec = ClusterSpec { shards: 2, nodes_per_shard: 1, ..ClusterSpec::ONE_SHARD };
    let harness = &mut start_cluster(spec);
    run_until(harness, clock, |it| it.admin_tasks_done() && it.nodes.leaders().len() == 2);
    let source = harness.nodes.topology().unwrap().shard_of(Slot::new(0).unwrap()).unwrap().id;
    let (target, node) = harness
        .nodes
        .members()
        .find(|(_, it)| it.shard.cluster().view.shard_id() != source)
        .unwrap();
    assert!(testing::invalidate_state(&node.shard));
    drop(node);

    let id = harness.nodes.member_id(target).unwrap();
    harness.spawn_admin_task(async move |admin| {
        let start = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "9", "NODE", &id];
        admin.send_to(1 - target, &start).await;
        admin.send_to(1 - target, &["CLUSTER", "CANCELSLOTMIGRATIONS"]).await;
    });
    let job = |harness: &Harness| -> Option<Migration> {
        let topology = harness.nodes.topology()?;
        topology.migrations().first().or(topology.finished_migrations().first()).cloned()
    };
    run_until(harness, clock, |it| job(it).is_some_and(|job| job.source_settled));
    let end = harness.sim.elapsed() + Duration::from_secs(2);
    run_until(harness, clock, |it| it.sim.elapsed() > end);
    assert!(harness.nodes.leaders().contains(&target));
    assert!(!job(harness).unwrap().target_settled);

    harness.nodes.kill(&mut harness.sim, target);
    harness.nodes.restart(&mut harness.sim, target);
    run_until(harness, clock, |it| job(it).is_some_and(|job| job.is_settled()));
}

/// The deposed leader has the keys of the first attempt when it learns that a later one has won.
#[test]
fn deposed_target_leader_tolerates_the_decision_of_a_later_attempt() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec { shards: 2, ..ClusterSpec::ONE_SHARD });
    run_until(harness, clock, Harness::admin_tasks_done);
    run_for(harness, clock, Duration::from_secs(1));
    // The leader of the topology group must still reach the deposed leader.
    let topology_leader = harness.nodes.members().find(|(_, it)| {
        it.shard.cluster().groups.topology_group().is_some_and(|group| group.is_leader())
    });
    let source_shard = topology_leader.unwrap().1.shard.cluster().view.shard_id();
    let topology = harness.nodes.topology().unwrap();
    let keys = ["a", "b"].map(|key| (key, Slot::of_key(key.as_bytes())));
    let is_on_source = |slot| topology.shard_of(slot).unwrap().id == source_shard;
    let (key, slot) = keys.into_iter().find(|(_, slot)| is_on_source(*slot)).unwrap();
    let (sources, targets): (Vec<_>, Vec<_>) = (0..6).partition(|node| {
        let server = harness.nodes.machine(*node).running_server().unwrap();
        server.shard.cluster().view.shard_id() == source_shard
    });
    let leaders = harness.nodes.leaders();
    let [source, deposed] =
        [&sources, &targets].map(|nodes| *nodes.iter().find(|it| leaders.contains(it)).unwrap());
    let (id, number) = (harness.nodes.member_id(deposed).unwrap(), slot.number().to_string());
    harness.spawn_admin_task(async move |admin| {
        admin.send_to(source, &["SET", key, "value"]).await;
        let start = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &number, &number, "NODE", &id];
        admin.send_to(source, &start).await;
    });

    let server = harness.nodes.machine(deposed).running_server().unwrap();
    let engine = testing::engine(&server.shard).unchecked();
    let state = || engine.borrow().keyspace().slots().state(slot);
    let set_deposed = |harness: &Harness, is_dropping| {
        for follower in targets.iter().filter(|node| **node != deposed) {
            set_dropping(harness, (deposed, *follower), is_dropping);
            set_dropping(harness, (*follower, deposed), is_dropping);
        }
    };
    run_until(harness, clock, |_| state() == SlotState::Staged);
    set_deposed(harness, true);
    let view = &server.shard.cluster().view;
    run_until(harness, clock, |_| view.topology().shard_of(slot).unwrap().id != source_shard);
    run_for(harness, clock, Duration::from_millis(200));
    assert_eq!(state(), SlotState::Staged);

    set_deposed(harness, false);
    run_until(harness, clock, |_| state() == SlotState::Served);
    assert_eq!(engine.borrow().keyspace().database(0).slot_len(slot), 1);
}
