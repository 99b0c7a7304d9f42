//! The cost of clients that are blocked on keys of several shards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::transactions::start_three_shards;
use super::{address_of, run_for, run_until};
use crate::client::connect_to_gateway;
use crate::harness::Harness;
use crate::system_clock::SystemClock;

const WORKERS: u64 = 200;
const JOBS: u64 = 20;

fn attempts(harness: &Harness, gateway: usize) -> u64 {
    let server = harness.nodes.machine(gateway).running_server().unwrap();
    let stats = server.gateway.forwarder.borrow().transaction_stats();
    stats.committed + stats.conflicts + stats.aborted
}

/// Starts workers that repeat a command, with their number for `N`. Returns the count of replies
/// that are not null, and that of the others.
fn start_workers(harness: &Harness, gateway: usize, command: &str) -> Rc<[Cell<u64>; 2]> {
    let counts = Rc::new([Cell::new(0), Cell::new(0)]);
    for number in 0..WORKERS {
        let (address, counts) = (address_of(harness, gateway), Rc::clone(&counts));
        let command = format!("{}\r\n", command.replace(" N ", &format!(" {number} ")));
        harness.spawn_client(async move {
            sleep(Duration::from_millis(5 * number)).await;
            let mut client = connect_to_gateway(&address).await.unwrap();
            loop {
                let reply = &client.pipeline(command.as_bytes(), 1).await.unwrap()[0];
                assert_eq!(reply.as_error(), None);
                counts[usize::from(reply.is_null())].update(|count| count + 1);
            }
        });
    }
    counts
}

/// Sends commands, and waits until the workers have received `count` more replies and are idle.
/// Returns the attempts that this has taken.
fn produce(
    (harness, clock, gateway): (&mut Harness, &SystemClock, usize),
    commands: String,
    served: &Cell<u64>,
    count: u64,
) -> u64 {
    let (before, target) = (attempts(harness, gateway), served.get() + count);
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        client.pipeline(commands.as_bytes(), commands.lines().count()).await.unwrap();
    });
    run_until(harness, clock, |it| it.admin_tasks_done() && served.get() >= target);
    run_for(harness, clock, Duration::from_millis(100));
    assert_eq!(served.get(), target);
    attempts(harness, gateway) - before
}

#[test]
fn idle_workers_share_their_attempts() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    let counts = start_workers(&harness, gateway, "BRPOP a b c 1");
    run_for(&mut harness, clock, Duration::from_secs(6));
    let attempts = attempts(&harness, gateway);
    assert!(counts[1].get() >= 4 * WORKERS && attempts <= 20, "{attempts} attempts, {counts:?}");
}

#[test]
fn a_job_takes_two_transactions() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    let counts = start_workers(&harness, gateway, "BRPOP a b c {a}2 {b}2 {c}2 0");
    run_for(&mut harness, clock, Duration::from_secs(2));
    for key in ["a", "b", "c", "{b}2"].into_iter().cycle().take(JOBS as usize) {
        let push = format!("LPUSH {key} job\r\n");
        assert!(produce((&mut harness, clock, gateway), push, &counts[0], 1) <= 2);
    }
    let push = format!("LPUSH a{}\r\n", " job".repeat(WORKERS as usize));
    let attempts = produce((&mut harness, clock, gateway), push, &counts[0], WORKERS);
    assert!(attempts <= 20, "{attempts} attempts for a backlog");
}

#[test]
fn a_message_wakes_one_consumer_of_each_group() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, _) = start_three_shards(clock);
    let create =
        ["a g", "b g", "a h", "b h"].map(|it| format!("XGROUP CREATE {it} $ MKSTREAM\r\n"));
    produce((&mut harness, clock, gateway), create.concat(), &Cell::new(0), 0);
    let [first, second] = ["g", "h"].map(|group| {
        let command = format!("XREADGROUP GROUP {group} N COUNT 1 BLOCK 0 STREAMS a b > >");
        start_workers(&harness, gateway, &command)
    });
    run_for(&mut harness, clock, Duration::from_secs(2));
    for key in ["a", "b"].into_iter().cycle().take(JOBS as usize) {
        let add = format!("XADD {key} * f v\r\n");
        // The third is for the next commands of the consumers.
        assert!(produce((&mut harness, clock, gateway), add, &first[0], 1) <= 3);
    }
    assert_eq!(second[0].get(), JOBS);
}

#[test]
fn a_pop_that_has_parked_without_an_attempt_does_not_time_out_before_a_late_signal() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway, producer) = start_three_shards(clock);
    let names = [gateway, producer].map(|node| harness.nodes.machine(node).name.clone());
    harness.sim.set_link_latency(&*names[0], &*names[1], Duration::from_millis(50));
    harness.spawn_admin_task(async move |admin| {
        let address = admin.address(gateway);
        let mut earlier = connect_to_gateway(&address).await.unwrap();
        let mut later = connect_to_gateway(&address).await.unwrap();
        earlier.send(&["BLPOP", "a", "b", "0"]).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        admin.send_to(producer, &["RPUSH", "b", "1", "2"]).await.unwrap();
        assert!(!later.query(&["BLPOP", "a", "b", "0.001"]).await.unwrap().is_null());
    });
    run_until(&mut harness, clock, Harness::admin_tasks_done);
}
