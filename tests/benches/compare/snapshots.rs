//! The cost of a snapshot: its duration, its extra memory, and write latency before and during it.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quoris_tests::client::{query, text};
use quoris_tests::wait;

use crate::BenchOptions;
use crate::load;
use crate::page::report;
use crate::servers::{self, Durability, Server};
use crate::steady::{SteadyLoad, percentile};

/// The number of writers. Each sends 1,000 writes per second.
const CONNECTIONS: usize = 20;
const VALUE_BYTES: usize = 32;
/// The number of snapshots per server. The table has a row for each.
const SNAPSHOTS: usize = 3;

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    let keys = if options.quick { 1_000_000 } else { 5_000_000 };
    report!("### Snapshot of {keys} keys under {CONNECTIONS},000 writes per second\n");
    report!("Write latencies are before → during the snapshot.\n");
    report!(
        "| server | duration | memory, relative to before | p50 | p99 | p99.9 | max |\n\
         |---|---|---|---|---|---|---|"
    );
    for _ in 0..SNAPSHOTS {
        measure_snapshot("Quoris", &servers::quoris_unpinned(Durability::Log), keys)?;
        measure_snapshot("Redis", &servers::redis_unpinned()?, keys)?;
    }
    report!();
    Ok(())
}

/// Fills a server, takes a snapshot under write load, and prints the table row.
fn measure_snapshot(name: &str, server: &Server, keys: u64) -> Result<()> {
    load::populate(server.address, keys, VALUE_BYTES)?;
    wait::until("no snapshot is in progress", || (!is_saving(server)).then_some(()));
    let resident = server.resident_bytes()? as f64;
    let load = SteadyLoad::start(server.address, CONNECTIONS, keys);
    thread::sleep(Duration::from_secs(2));
    let baseline_start = Instant::now();
    thread::sleep(Duration::from_secs(8));
    let (started, anonymous) = (Instant::now(), anonymous_bytes()?);
    query(server.address, "BGSAVE")?;
    let mut peak = anonymous;
    while is_saving(server) {
        peak = peak.max(anonymous_bytes()?);
        thread::sleep(Duration::from_millis(20));
    }
    let finished_at = Instant::now();
    let samples = load.finish()?;
    let cell = |quantile| {
        let latency_ms = |range| percentile(&samples, range, quantile).as_secs_f64() * 1000.0;
        format!(
            "{:.2} → {:.2} ms",
            latency_ms([baseline_start, started]),
            latency_ms([started, finished_at])
        )
    };
    report!(
        "| {name} | {:.1} s | {:.2}× | {} | {} | {} | {} |",
        (finished_at - started).as_secs_f64(),
        1.0 + (peak - anonymous) / resident,
        cell(0.5),
        cell(0.99),
        cell(0.999),
        cell(1.0),
    );
    Ok(())
}

fn is_saving(server: &Server) -> bool {
    query(server.address, "INFO persistence")
        .is_ok_and(|info| text(&info).contains("rdb_bgsave_in_progress:1"))
}

/// Returns the machine's total anonymous memory. Unlike a sum of resident sets, this counts pages
/// shared with a forked child only once.
fn anonymous_bytes() -> Result<f64> {
    let meminfo = fs::read_to_string("/proc/meminfo")?;
    let line = meminfo.lines().find_map(|line| line.strip_prefix("AnonPages:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()).context("no AnonPages")?;
    Ok(kilobytes.parse::<f64>()? * 1024.0)
}
