//! Behavior at `maxmemory`: the throughput of writes that cause evictions, the overshoot of the
//! limit, and the [hit ratio](crate::hit_rate).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quoris_tests::client::{RespConnection, text};

use crate::load::{self, Case, Load, RequestKind};
use crate::page::report;
use crate::requests::{PaddedNumber, request};
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, hit_rate, table};

/// The memory available for data, on top of what an empty server uses.
const DATA_BYTES: u64 = 100 << 20;
/// A 100-byte value.
const VALUE: &str = "0123456789012345678901234567890123456789012345678901234567890123456789012345678\
     901234567890123456789";

/// Always sets a new key, so that every write forces an eviction.
const SET: Case = Case {
    name: "SET",
    reply_lines: 1,
    encode: |out, _| {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Relaxed);
        request!(
            out,
            "SET",
            PaddedNumber { prefix: "key:", number, min_digits: 12, suffix: "" },
            VALUE
        );
    },
};

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    throughput(options)?;
    hit_rate::run(options)?;
    hit_rate::across_failover(options)
}

/// Measures write throughput and peak memory while every write forces an eviction.
fn throughput(options: BenchOptions) -> Result<()> {
    table::header("Writes at `maxmemory`, 50 connections, no persistence");
    servers::pin_load();
    let mut peaks = Vec::new();
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let quoris = servers::quoris(Durability::Memory);
        let redis = servers::redis(Durability::Memory)?;
        let load = |pipeline| Load {
            kind: RequestKind::Custom(&SET),
            connections: 50,
            pipeline,
            value_bytes: VALUE.len(),
            keys: u64::MAX,
        };
        let mut limits = Vec::new();
        for server in [&quoris, &redis] {
            limits.push(set_maxmemory(server.address, DATA_BYTES, policy)?);
            fill_until_evicting(server, &load(16))?;
        }
        for pipeline in if options.quick { &[16][..] } else { &[1, 16] } {
            let summaries = table::compare(&quoris, &redis, &load(*pipeline), options)?;
            table::row(&format!("SET P{pipeline}, {policy}"), &summaries);
        }
        let round = Duration::from_millis(options.round_ms) * options.rounds as u32;
        for (name, server, limit) in [("Quoris", &quoris, limits[0]), ("Redis", &redis, limits[1])]
        {
            let Peak { data, resident } = measure_peak(server, &load(16), round)?;
            let percent_of_limit = |bytes: u64| bytes as f64 / limit as f64 * 100.0;
            peaks.push(format!(
                "| {name}, {policy} | **{:.1} %** | {:.1} % |",
                percent_of_limit(data),
                percent_of_limit(resident)
            ));
        }
    }
    servers::unpin_load();
    report!("\n| peak memory, relative to the limit | used | resident |\n|---|---|---|");
    report!("{}\n", peaks.join("\n"));
    Ok(())
}

/// Sets the eviction policy, and `maxmemory` to the current usage plus `headroom_bytes`. Returns
/// the limit.
pub fn set_maxmemory(address: SocketAddr, headroom_bytes: u64, policy: &str) -> Result<u64> {
    let mut conn = RespConnection::connect(address)?;
    let bytes = data_bytes(&mut conn)? + headroom_bytes;
    for (name, value) in [("maxmemory", bytes.to_string().as_str()), ("maxmemory-policy", policy)] {
        let reply = text(&conn.call(&["CONFIG", "SET", name, value])?);
        ensure!(reply == "OK", "CONFIG SET {name} {value}: {reply}");
    }
    Ok(bytes)
}

/// Writes until 100,000 keys have been evicted.
fn fill_until_evicting(server: &Server, load: &Load) -> Result<()> {
    let mut conn = RespConnection::connect(server.address)?;
    while query_info_field(&mut conn, "stats", "evicted_keys")? < 100_000 {
        load::run(server.address, load, Duration::from_millis(500))?;
    }
    Ok(())
}

/// Peak memory usage in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Peak {
    /// The memory that counts toward `maxmemory`.
    data: u64,
    /// The resident set size.
    resident: u64,
}

/// Samples a server's memory usage every 5 ms under load.
fn measure_peak(server: &Server, load: &Load, round: Duration) -> Result<Peak> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| -> Result<Peak> {
            let (mut conn, mut peak) = (RespConnection::connect(server.address)?, Peak::default());
            while !is_done.load(Relaxed) {
                peak.data = peak.data.max(data_bytes(&mut conn)?);
                peak.resident = peak.resident.max(server.resident_bytes()?);
                thread::sleep(Duration::from_millis(5));
            }
            Ok(peak)
        });
        let result = load::run(server.address, load, round);
        is_done.store(true, Relaxed);
        result?;
        sampler.join().expect("the thread does not panic")
    })
}

/// Returns the memory that counts toward `maxmemory`.
fn data_bytes(conn: &mut RespConnection) -> Result<u64> {
    let memory = text(&conn.call(&["INFO", "memory"])?);
    let used = parse_info_field(&memory, "used_memory")?;
    Ok(used.saturating_sub(parse_info_field(&memory, "mem_not_counted_for_evict")?))
}

fn query_info_field(conn: &mut RespConnection, section: &str, name: &str) -> Result<u64> {
    parse_info_field(&text(&conn.call(&["INFO", section])?), name)
}

fn parse_info_field(info: &str, name: &str) -> Result<u64> {
    let found = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    Ok(found.with_context(|| format!("INFO has no {name}"))?.trim().parse()?)
}
