//! The number of requests in which a gateway forwards a pipeline. Each takes a round trip.

use std::time::Duration;

use quoris_resp::{Reply, encode_command};
use quoris_types::version::{NEWEST, OLDEST};

use super::{leader_and_followers, run_until, set_bus_latency, start_cluster_at};
use crate::client::connect_to_gateway;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::system_clock::SystemClock;

const FAR: Duration = Duration::from_millis(30);

/// Commands, and the replies that they must get.
#[derive(Default)]
struct Pipeline {
    commands: Vec<u8>,
    replies: Vec<Reply>,
}

impl Pipeline {
    fn add(&mut self, command: &str, reply: Reply) {
        encode_command(
            &mut self.commands,
            command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
        );
        self.replies.push(reply);
    }

    /// `count` reads of missing keys, each of `bytes`.
    fn of_reads(count: usize, bytes: usize) -> Self {
        let mut pipeline = Pipeline::default();
        let digits = bytes - 20;
        for number in 0..count {
            pipeline.add(&format!("GET {number:0digits$}"), Reply::Null);
        }
        pipeline
    }
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.into())
}

/// Starts one shard, and returns a follower.
fn start(clock: &SystemClock, version: u32, latency: Duration, limit: &str) -> (Harness, usize) {
    let mut harness = start_cluster_at(ClusterSpec::ONE_SHARD, version);
    for machine in harness.nodes.machines() {
        machine.settings.borrow_mut().set("maxmemory-clients", limit);
    }
    set_bus_latency(&harness, latency);
    let [_, gateway, _] = leader_and_followers(&mut harness, clock);
    (harness, gateway)
}

fn requests(harness: &mut Harness, clock: &SystemClock, gateway: usize, pipeline: Pipeline) -> u64 {
    let server = harness.nodes.machine(gateway).running_server().unwrap();
    let count = || server.gateway.forwarder.borrow().stats().requests;
    let before = count();
    harness.spawn_admin_task(async move |admin| {
        let mut client = connect_to_gateway(&admin.address(gateway)).await.unwrap();
        let replies = client.pipeline(&pipeline.commands, pipeline.replies.len()).await.unwrap();
        assert!(replies == pipeline.replies, "a reply is wrong");
    });
    run_until(harness, clock, Harness::admin_tasks_done);
    count() - before
}

#[test]
fn long_pipeline_takes_few_requests_to_a_distant_leader() {
    let clock = &SystemClock::simulate();
    let (mut harness, gateway) = start(clock, NEWEST, FAR, "0");
    // With 32 bytes, every read of the socket ends between two commands.
    for bytes in [32, 39] {
        let count = requests(&mut harness, clock, gateway, Pipeline::of_reads(30_000, bytes));
        assert!(count <= 7, "{count} requests");
    }
    let mut mixed = Pipeline::default();
    for number in 1..=5000 {
        mixed.add("INCR n", Reply::Integer(number));
        mixed.add("GET n", bulk(&number.to_string()));
        mixed.add(&format!("ECHO {number}"), bulk(&number.to_string()));
    }
    let count = requests(&mut harness, clock, gateway, mixed);
    assert!(count <= 10, "{count} requests");
}

#[test]
fn requests_stay_short_for_a_near_leader_or_with_little_memory() {
    for (latency, limit) in [(Duration::ZERO, "0"), (FAR, "1mb")] {
        let clock = &SystemClock::simulate();
        let (mut harness, gateway) = start(clock, NEWEST, latency, limit);
        requests(&mut harness, clock, gateway, Pipeline::of_reads(1, 32));
        let count = requests(&mut harness, clock, gateway, Pipeline::of_reads(10_000, 32));
        assert!(count >= 10, "{count} requests");
    }
}

#[test]
fn pops_share_a_request_only_if_every_leader_accepts_that() {
    for (version, expected) in [(OLDEST, 4), (NEWEST, 2)] {
        let clock = &SystemClock::simulate();
        let (mut harness, gateway) = start(clock, version, Duration::ZERO, "0");
        let mut pipeline = Pipeline::default();
        pipeline.add("RPUSH list 1 2 3", Reply::Integer(3));
        for element in ["1", "2", "3"] {
            pipeline.add("BLPOP list 0", Reply::Array(vec![bulk("list"), bulk(element)]));
        }
        assert_eq!(requests(&mut harness, clock, gateway, pipeline), expected);
    }
}
