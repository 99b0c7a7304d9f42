//! Leaders move to their clients, and to the nodes with the best priority.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::{call, leader_and_followers, run_for, run_until, start_cluster};
use crate::client::connect_to_gateway;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::system_clock::SystemClock;

/// Fails unless `node` becomes the leader within `seconds`.
#[track_caller]
fn expect_leader(harness: &mut Harness, clock: &SystemClock, node: usize, seconds: u64) {
    let deadline = harness.sim.elapsed() + Duration::from_secs(seconds);
    run_until(harness, clock, |it| it.nodes.leaders() == [node] || it.sim.elapsed() >= deadline);
    assert_eq!(harness.nodes.leaders(), [node]);
}

fn pins_leader(harness: &Harness, node: usize) -> bool {
    harness.nodes.machine(node).running_server().unwrap().gateway.cluster.placement.pins_leader()
}

#[test]
fn a_leader_moves_to_the_gateway_of_its_clients_and_stays() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    let [leader, follower, _] = leader_and_followers(harness, clock);
    let is_done = Rc::new(Cell::new(false));
    let stop = Rc::clone(&is_done);
    harness.spawn_admin_task(async move |admin| {
        let mut connection = connect_to_gateway(&admin.address(follower)).await.unwrap();
        while !stop.get() {
            assert_eq!(connection.query(&["GET", "key"]).await.unwrap().as_error(), None);
            sleep(Duration::from_millis(50)).await;
        }
    });
    run_for(harness, clock, Duration::from_secs(45));
    assert_eq!(harness.nodes.leaders(), [leader], "less than a minute moves no leader");
    expect_leader(harness, clock, follower, 30);
    // The new leader serves these reads without a stream.
    run_for(harness, clock, Duration::from_secs(15));
    assert!(pins_leader(harness, follower) && pins_leader(harness, leader));
    is_done.set(true);
    run_until(harness, clock, Harness::admin_tasks_done);
}

#[test]
fn the_best_priority_leads_and_zero_only_without_an_alternative() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    let [first, second, third] = leader_and_followers(harness, clock);
    let set_priority = |harness: &mut Harness, node, priority| {
        call(harness, clock, node, &["CONFIG", "SET", "replica-priority", priority]);
    };
    set_priority(harness, second, "10");
    expect_leader(harness, clock, second, 30);

    set_priority(harness, first, "0");
    run_for(harness, clock, Duration::from_secs(3));
    set_priority(harness, second, "0");
    expect_leader(harness, clock, third, 3);

    harness.nodes.lose(&mut harness.sim, third);
    run_until(harness, clock, |it| it.nodes.leaders().iter().any(|node| *node != third));
    let leaders = harness.nodes.leaders();
    run_for(harness, clock, Duration::from_secs(5));
    assert_eq!(harness.nodes.leaders(), leaders);
}
