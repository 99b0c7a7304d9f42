//! Capacity: the CPU time per request of the busiest thread, which limits the request rate when every
//! thread has a core. Unlike the rate, it can be measured on a machine with few cores.
//!
//! One shard of three nodes, with the clients spread over their standalone ports, is compared with a
//! Redis primary that has two asynchronous replicas. Redis logs with `appendfsync no`. Quoris runs with
//! that, and with its default of `always`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use quoris_tests::client::{RespConnection, query};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port_range;
use quoris_tests::subprocess::cli;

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
    let clusters = [Durability::Always, Durability::Log]
        .map(|durability| Cluster::start_gateways(3, &servers::quoris_arguments(durability)));
    let redis = servers::redis_replicated(Durability::Log)?;
    let [always, no] = clusters.each_ref().map(|cluster| Target {
        addresses: cluster.nodes.iter().map(Node::standalone_address).collect(),
        pids: cluster.nodes.iter().filter_map(Node::pid).collect(),
    });
    let targets = [always, no, Target { addresses: vec![redis.address], pids: vec![redis.pid] }];
    for target in &targets {
        load::populate(target.addresses[0], KEYS, 3)?;
        RespConnection::connect(target.addresses[0])?.call(&["SCRIPT", "LOAD", LIMITER_SCRIPT])?;
    }
    report!("| request | clients | Redis req/s | Quoris, `appendfsync always` | Quoris, `no` |");
    report!("|---|---|---|---|---|");
    let mut bars = Vec::new();
    let kinds = [
        ("GET", RequestKind::Get),
        ("SET", RequestKind::Set),
        ("Rate limit script", RequestKind::Custom(&LIMITER)),
    ];
    for connections in [48, 600] {
        for (name, kind) in kinds {
            let load = Load { kind, connections, pipeline: 1, value_bytes: 3, keys: KEYS };
            let mut rounds = [Vec::new(), Vec::new(), Vec::new()];
            for _ in 0..options.rounds {
                for (target, rounds) in targets.iter().zip(&mut rounds) {
                    rounds.push(target.capacity(&load, Duration::from_millis(options.round_ms))?);
                }
            }
            let [always, no, redis] = rounds.map(median);
            let [always_ratio, no_ratio] = [always / redis, no / redis];
            report!(
                "| {name} | {connections} | {redis:.0} | **{always_ratio:.2}×** | {no_ratio:.2}× |"
            );
            bars.push((format!("{name}, {connections} clients"), [always, redis]));
        }
    }
    if !options.quick {
        let path = quoris_tests::binaries::root().join("docs/pictures/capacity.svg");
        std::fs::write(path, plot::relative_bars(&bars))?;
    }
    report!("\n![Capacity relative to Redis](../pictures/capacity.svg)");
    Ok(())
}

/// Measures `standalone-spread` with three processes of four nodes, and prints the table.
pub fn run_spread(options: BenchOptions) -> Result<()> {
    const NODES: u16 = 4;
    let [port, bus_port, standalone_port] = [NODES; 3].map(free_port_range);
    let standalone = standalone_port.to_string();
    // Leaders would otherwise follow the clients of one host.
    let flags = ["--standalone-port", &standalone, "--cluster-balance-leaders", "no"];
    let flags = [&flags[..], &servers::quoris_arguments(Durability::Log)].concat();
    let mut hosts = [1, 2, 3].map(|host| Node::prepare_host(host, [port, bus_port], NODES, &flags));
    hosts.iter_mut().for_each(Node::restart);
    let [a, b, c] = hosts.each_ref().map(|host| host.address().to_string());
    cli(&["create", "--yes", &a, &b, &c]).success();
    let ports = (standalone_port..standalone_port + NODES)
        .flat_map(|port| hosts.iter().map(move |host| SocketAddr::new(host.address().ip(), port)));
    let ports: Vec<_> = ports.collect();
    load::populate(ports[0], KEYS, 3)?;
    report!("| ports | `standalone-spread` | GET req/s | SET req/s |\n|---|---|---|---|");
    for (count, spread) in [(1, "no"), (1, "connection"), (3, "no"), (3, "connection"), (12, "no")]
    {
        let reply = query(ports[0], &format!("CONFIG SET standalone-spread {spread}"))?;
        ensure!(reply.as_str() == Some("OK"), "CONFIG SET: {reply:?}");
        let pids = hosts.iter().filter_map(Node::pid).collect();
        let target = Target { addresses: ports[..count].to_vec(), pids };
        let measure = |kind| {
            let load = Load { kind, connections: 600, pipeline: 1, value_bytes: 3, keys: KEYS };
            let round = |_| target.capacity(&load, Duration::from_millis(options.round_ms));
            (0..options.rounds).map(round).collect::<Result<_>>().map(median)
        };
        let (get, set) = (measure(RequestKind::Get)?, measure(RequestKind::Set)?);
        report!("| {count} | `{spread}` | {get:.0} | {set:.0} |");
    }
    Ok(())
}

impl Target {
    /// Returns the requests per second of CPU time of the busiest thread.
    fn capacity(&self, load: &Load, round: Duration) -> Result<f64> {
        let times = || self.pids.iter().flat_map(|pid| servers::thread_cpu_times(*pid));
        let before: BTreeMap<_, _> = times().collect();
        let requests = load::run_spread(&self.addresses, load, round)?.requests;
        let used = times().filter_map(|(thread, time)| time.checked_sub(*before.get(&thread)?));
        // The CPU time includes the warm-up, which adds a fifth to the round.
        Ok(requests as f64 * 1.2 / used.max().unwrap_or_default().as_secs_f64())
    }
}
