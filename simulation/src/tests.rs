//! Directed scenarios. Each step waits for a condition, so none depends on the schedule of a seed.

mod lost_nodes;
mod message_order;
mod round_trips;
mod subscribers;
mod transactions;

use std::time::Duration;

use quoris_shard::testing;
use quoris_topology::{Migration, Slot};

use crate::bootstrap;
use crate::client::connect;
use crate::harness::Harness;
use crate::nodes::{Nodes, STANDALONE_PORT};
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::settings::NodeSettings;
use crate::system_clock::SystemClock;

fn start_cluster(spec: ClusterSpec) -> Harness {
    let mut sim = turmoil::Builder::new()
        .rng_seed(1)
        .simulation_duration(Duration::from_mins(1))
        .max_message_latency(Duration::from_millis(1))
        .tcp_capacity(4096)
        .build();
    let nodes = Nodes::start(&mut sim, spec, 1);
    for machine in nodes.machines() {
        let mut settings = NodeSettings::defaults();
        settings.set("standalone-port", STANDALONE_PORT);
        machine.settings.replace(settings);
    }
    let (hosts, harness) = (nodes.seeds().all(), Harness::new(sim, nodes));
    harness.spawn_admin_task(async move |_| {
        bootstrap::create_cluster(&hosts, spec.nodes_per_shard - 1, Random::new(1)).await;
    });
    harness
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
        clock.advance_to(harness.sim.elapsed());
        harness.sim.step().expect("the condition is met in time");
    }
}

#[track_caller]
fn run_for(harness: &mut Harness, clock: &SystemClock, duration: Duration) {
    let end = harness.sim.elapsed() + duration;
    run_until(harness, clock, |it| it.sim.elapsed() >= end);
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
