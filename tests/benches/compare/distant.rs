//! The round trips that a long pipeline takes through a gateway that is far from the leader, against
//! a Redis that is equally far from its client.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quoris_tests::delay;

use crate::BenchOptions;
use crate::page::report;
use crate::pipeline::{Connection, Pipeline};
use crate::servers::{self, Durability};
use crate::table::median;

const REQUESTS: usize = 30_000;
/// Long enough that the CPU time of the pipeline is a small part of it.
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Runs the benchmark and reports its result.
pub fn run(options: BenchOptions) -> Result<()> {
    let arguments = servers::stable_leader_arguments(Durability::Memory);
    let cluster = servers::shard_in_zones(&arguments, ROUND_TRIP)?;
    let members = cluster.members_of("key");
    populate(cluster.nodes[members[0]].address())?;
    let quoris = count_round_trips(cluster.nodes[members[1]].standalone_address(), options)?;
    ensure!(cluster.leaders() == members[..1], "the leader has changed");

    let server = servers::redis_unpinned()?;
    populate(server.address)?;
    let relay_port = delay::relay(server.address.port(), ROUND_TRIP)?;
    let redis = count_round_trips(SocketAddr::new(server.address.ip(), relay_port), options)?;
    report!(
        "With {} ms to the leader, a pipeline of {REQUESTS} `GET` through a follower takes \
         **{quoris:.1}** round trips, and {redis:.1} with an equally distant Redis.",
        ROUND_TRIP.as_millis()
    );
    Ok(())
}

fn key(number: usize) -> String {
    format!("key:{number:012}")
}

fn value(number: usize) -> String {
    format!("value:{number:026}")
}

fn populate(address: SocketAddr) -> Result<()> {
    let mut writes = Pipeline::default();
    (0..REQUESTS).for_each(|number| writes.push(&["SET", &key(number), &value(number)]));
    Connection::open(address)?.send(&writes)
}

/// Returns the median over the rounds.
fn count_round_trips(address: SocketAddr, options: BenchOptions) -> Result<f64> {
    let mut reads = Pipeline::default();
    (0..REQUESTS).for_each(|number| reads.push(&["GET", &key(number)]));
    let values = (0..REQUESTS).map(value);
    let replies: Vec<_> = values.map(|value| format!("${}\r\n{value}\r\n", value.len())).collect();
    let mut connection = Connection::open(address)?;
    let round = |_| {
        let (started, mut expected) = (Instant::now(), replies.iter().map(String::as_bytes));
        connection.exchange(&reads, |reply| {
            ensure!(Some(reply) == expected.next(), "GET replied {}", reply.escape_ascii());
            Ok(())
        })?;
        Ok(started.elapsed().div_duration_f64(ROUND_TRIP))
    };
    (0..options.rounds).map(round).collect::<Result<_>>().map(median)
}
