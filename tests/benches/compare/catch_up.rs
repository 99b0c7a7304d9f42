//! Follower catch-up: how long a restarted follower takes to get in sync, and the effect on client
//! latency at the leader. The baseline is a full resync of a Redis replica.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use quoris_tests::client::{info, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::wait;

use crate::BenchOptions;
use crate::load;
use crate::page::report;
use crate::servers::{self, Durability, quoris_arguments};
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
    let keys = if options.quick { 2_000_000 } else { 10_000_000 };
    report!("### Catch-up of a replica that missed {keys} keys of {VALUE_BYTES} bytes\n");
    report!("Write latencies are before → during the catch-up.\n");
    report!(
        "| server | loading | slowest write while loading | catch-up | p50 | p99 | p99.9 | max |\n\
         |---|---|---|---|---|---|---|---|"
    );
    for (name, durability) in [("no persistence", Durability::Memory), ("AOF", Durability::Log)] {
        measure_quoris(&format!("Quoris, {name}"), durability, keys)?;
        measure_redis(&format!("Redis, {name}"), durability, keys)?;
    }
    report!();
    Ok(())
}

fn measure_quoris(name: &str, durability: Durability, keys: u64) -> Result<()> {
    let mut cluster = Cluster::start(1, 3, &quoris_arguments(durability));
    let leader = cluster.leaders()[0];
    let addresses = [0, 1, 2].map(|step| cluster.nodes[(leader + step) % 3].address());
    let follower = &mut cluster.nodes[(leader + 2) % 3];
    follower.kill();
    measure(name, keys, &addresses[..2], || {
        follower.restart();
        wait::until("the follower has caught up", || {
            let applied = |address| info::<u64>(address, "quoris_applied_index");
            (applied(addresses[0])? <= applied(addresses[2])?).then_some(())
        });
    })
}

fn measure_redis(name: &str, durability: Durability, keys: u64) -> Result<()> {
    let redis = servers::redis_replicated(durability)?;
    let replicas = text(&query(redis.address, "INFO replication")?);
    let ports =
        replicas.split(",port=").skip(1).filter_map(|it| it.split(',').next()?.parse().ok());
    let replicas: Vec<_> = ports.map(|port| SocketAddr::new(redis.address.ip(), port)).collect();
    query(replicas[1], "REPLICAOF NO ONE")?;
    measure(name, keys, &[redis.address, replicas[0]], || {
        let request = format!("REPLICAOF 127.0.0.1 {}", redis.address.port());
        query(replicas[1], &request).expect("the replica replies");
        wait::until("the replica has caught up", || {
            let offset = |address| info::<u64>(address, "master_repl_offset");
            let is_up = info::<String>(replicas[1], "master_link_status")? == "up";
            (is_up && offset(redis.address)? <= offset(replicas[1])?).then_some(())
        });
    })
}

/// Loads the keys through the first of `running`, calls `catch_up` under a steady load, and prints
/// the table row.
fn measure(name: &str, keys: u64, running: &[SocketAddr], catch_up: impl FnOnce()) -> Result<()> {
    let load = SteadyLoad::start(running[0], CONNECTIONS, keys);
    let fill_started_at = Instant::now();
    fill(running[0], keys)?;
    let filling = [fill_started_at, Instant::now()];
    wait::until("the servers have written their snapshots", || {
        let is_idle = |address: &SocketAddr| {
            let fields = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress"];
            fields.iter().all(|field| info(*address, field) == Some(0))
        };
        running.iter().all(is_idle).then_some(())
    });
    thread::sleep(Duration::from_secs(2));
    let baseline_start = Instant::now();
    thread::sleep(Duration::from_secs(4));
    let restarted_at = Instant::now();
    catch_up();
    let ranges = [[baseline_start, restarted_at], [restarted_at, Instant::now()]];
    let samples = load.finish()?;
    let latency_ms = |range, quantile| percentile(&samples, range, quantile).as_secs_f64() * 1000.0;
    let seconds = |[start, end]: [Instant; 2]| (end - start).as_secs_f64();
    let cells = [0.5, 0.99, 0.999, 1.0].map(|quantile| {
        let [before, during] = ranges.map(|range| latency_ms(range, quantile));
        format!("{before:.2} → {during:.2} ms")
    });
    report!(
        "| {name} | {:.1} s | {:.0} ms | {:.1} s | {} |",
        seconds(filling),
        latency_ms(filling, 1.0),
        seconds(ranges[1]),
        cells.join(" | ")
    );
    Ok(())
}
