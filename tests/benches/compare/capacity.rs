//! Capacity: the CPU time per request of the busiest thread, which limits the request rate when every
//! thread has a core. Unlike the rate, it can be measured on a machine with few cores.
//!
//! One shard of three nodes, with the clients spread over their standalone ports, is compared with a
//! Redis primary that has two asynchronous replicas. Both log with `appendfsync no`.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use quoris_tests::client::RespConnection;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;

use crate::load::{self, Load, RequestKind};
use crate::messages::{LIMITER, LIMITER_SCRIPT};
use crate::page::report;
use crate::servers::{self, Durability};
use crate::table::median;
use crate::{BenchOptions, plot};

const KEYS: u64 = 100_000;

/// The addresses of a deployment, and the processes that serve them.
struct Target {
    addresses: Vec<SocketAddr>,
    pids: Vec<u32>,
}

/// Runs the benchmark, prints its table and draws its chart.
pub fn run(options: BenchOptions) -> Result<()> {
    let cluster = Cluster::start_gateways(3, &servers::quoris_arguments(Durability::Log));
    let redis = servers::redis_replicated(Durability::Log)?;
    let targets = [
        Target {
            addresses: cluster.nodes.iter().map(Node::standalone_address).collect(),
            pids: cluster.nodes.iter().filter_map(Node::pid).collect(),
        },
        Target { addresses: vec![redis.address], pids: vec![redis.pid] },
    ];
    for target in &targets {
        load::populate(target.addresses[0], KEYS, 3)?;
        RespConnection::connect(target.addresses[0])?.call(&["SCRIPT", "LOAD", LIMITER_SCRIPT])?;
    }
    report!("| request | clients | Quoris req/s | Redis req/s | ratio |\n|---|---|---|---|---|");
    let mut bars = Vec::new();
    let kinds = [
        ("GET", RequestKind::Get),
        ("SET", RequestKind::Set),
        ("Rate limit script", RequestKind::Custom(&LIMITER)),
    ];
    for connections in [48, 600] {
        for (name, kind) in kinds {
            let load = Load { kind, connections, pipeline: 1, value_bytes: 3, keys: KEYS };
            let mut rounds = [Vec::new(), Vec::new()];
            for _ in 0..options.rounds {
                for (target, rounds) in targets.iter().zip(&mut rounds) {
                    rounds.push(target.capacity(&load, Duration::from_millis(options.round_ms))?);
                }
            }
            let [quoris, redis] = rounds.map(median);
            let ratio = quoris / redis;
            report!("| {name} | {connections} | {quoris:.0} | {redis:.0} | **{ratio:.2}×** |");
            bars.push((format!("{name}, {connections} clients"), [quoris, redis]));
        }
    }
    if !options.quick {
        let path = quoris_tests::binaries::root().join("docs/pictures/capacity.svg");
        std::fs::write(path, plot::relative_bars(&bars))?;
    }
    report!("\n![Capacity relative to Redis](../pictures/capacity.svg)");
    Ok(())
}

impl Target {
    /// Returns the requests per second of CPU time of the busiest thread.
    fn capacity(&self, load: &Load, round: Duration) -> Result<f64> {
        let times = || self.pids.iter().flat_map(|pid| servers::thread_cpu_times(*pid));
        let before: std::collections::BTreeMap<_, _> = times().collect();
        let requests = load::run_spread(&self.addresses, load, round)?.requests;
        let used = times().filter_map(|(thread, time)| time.checked_sub(*before.get(&thread)?));
        // The CPU time includes the warm-up, which adds a fifth to the round.
        Ok(requests as f64 * 1.2 / used.max().unwrap_or_default().as_secs_f64())
    }
}
