//! Follower catch-up: how long a restarted follower takes to get in sync, and the effect on client
//! latency at the leader.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use quoris_tests::client::{info, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::wait;

use crate::BenchOptions;
use crate::load;
use crate::servers::{Durability, quoris_arguments};
use crate::steady::{SteadyLoad, percentile};

const VALUE_BYTES: usize = 100;
/// The number of writers. Each sends 1,000 writes per second.
const CONNECTIONS: usize = 5;

/// Writes every key once, using several connections.
fn fill(address: SocketAddr, keys: u64) -> Result<()> {
    const FILLERS: u64 = 4;
    thread::scope(|scope| {
        let fillers: Vec<_> = (0..FILLERS)
            .map(|filler| {
                scope.spawn(move || {
                    load::fill(address, keys / FILLERS, |out, number| {
                        let key = format!("key:{:012}", number * FILLERS + filler);
                        let args = [b"SET", key.as_bytes(), &[b'x'; VALUE_BYTES]];
                        quoris_resp::encode_command(out, args.into_iter());
                    })
                })
            })
            .collect();
        fillers.into_iter().try_for_each(|filler| filler.join().expect("the thread does not panic"))
    })
}

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    let keys = if options.quick { 2_000_000 } else { 20_000_000 };
    let mut cluster = Cluster::start(1, 3, &quoris_arguments(Durability::Memory));
    let leader = cluster.leaders()[0];
    let (address, follower) = (cluster.nodes[leader].address(), (leader + 1) % 3);
    cluster.nodes[follower].kill();
    let fill_started_at = Instant::now();
    fill(address, keys)?;
    let load_seconds = fill_started_at.elapsed().as_secs_f64();
    println!("### Catch-up of a follower that missed {keys} keys of {VALUE_BYTES} bytes\n");
    println!("Loading them through the other two nodes took {load_seconds:.1} s.\n");
    wait::until("the other nodes have written their snapshots", || {
        let is_idle = |node: &Node| {
            query(node.address(), "INFO persistence")
                .is_ok_and(|info| text(&info).contains("rdb_bgsave_in_progress:0"))
        };
        let mut others =
            (0..3).filter(|index| *index != follower).map(|index| &cluster.nodes[index]);
        others.all(is_idle).then_some(())
    });
    let load = SteadyLoad::start(address, CONNECTIONS, keys);
    thread::sleep(Duration::from_secs(2));
    let baseline_start = Instant::now();
    thread::sleep(Duration::from_secs(8));
    let restarted_at = Instant::now();
    cluster.nodes[follower].restart();
    wait::until("the follower has caught up", || {
        let leader_index: u64 = info(address, "quoris_applied_index")?;
        (info::<u64>(cluster.nodes[follower].address(), "quoris_applied_index")? >= leader_index)
            .then_some(())
    });
    let caught_up_at = Instant::now();
    let samples = load.finish()?;
    let latency_ms = |range, quantile| percentile(&samples, range, quantile).as_secs_f64() * 1000.0;
    println!(
        "| catch-up time | write latency | p50 | p99 | p99.9 | max |\n|---|---|---|---|---|---|"
    );
    for (name, range) in
        [("before", [baseline_start, restarted_at]), ("during", [restarted_at, caught_up_at])]
    {
        let elapsed = (range[1] - range[0]).as_secs_f64();
        let elapsed = if name == "before" { String::new() } else { format!("{elapsed:.1} s") };
        let cells = [0.5, 0.99, 0.999, 1.0]
            .map(|quantile| format!("{:.2} ms", latency_ms(range, quantile)));
        println!("| {elapsed} | {name} | {} |", cells.join(" | "));
    }
    println!();
    Ok(())
}
