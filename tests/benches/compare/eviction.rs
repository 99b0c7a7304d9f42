//! Behavior at `maxmemory`: the throughput of writes that cause evictions, the overshoot of the
//! limit, and the [hit ratio](crate::hit_rate).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quoris_tests::wire::{Wire, text};

use crate::load::{self, Case, Kind, Load};
use crate::requests::{Numbered, request};
use crate::servers::{self, Durability, Server};
use crate::{Effort, hits, table};

/// The memory available for data, on top of what an empty server uses.
const ROOM_BYTES: u64 = 100 << 20;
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
        request!(out, "SET", Numbered { before: "key:", number, digits: 12, behind: "" }, VALUE);
    },
};

/// Runs the benchmarks and prints their tables.
pub fn run(effort: Effort) -> Result<()> {
    speed(effort)?;
    hits::run(effort)?;
    hits::over_failover(effort)
}

/// Measures write throughput and peak memory while every write forces an eviction.
fn speed(effort: Effort) -> Result<()> {
    table::head("Writes at `maxmemory`, 50 connections, `appendfsync no`");
    servers::pin_load();
    let mut peaks = Vec::new();
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let ours = servers::quoris(Durability::Memory);
        let theirs = servers::redis(Durability::Memory)?;
        let load = |pipeline| Load {
            kind: Kind::Of(&SET),
            connections: 50,
            pipeline,
            value_bytes: VALUE.len(),
            keys: u64::MAX,
        };
        let mut limits = Vec::new();
        for server in [&ours, &theirs] {
            limits.push(limit(server.address, ROOM_BYTES, policy)?);
            fill(server, &load(16))?;
        }
        for pipeline in if effort.quick { &[16][..] } else { &[1, 16] } {
            let figures = table::duel(&ours, &theirs, &load(*pipeline), effort)?;
            table::row(&format!("SET P{pipeline}, {policy}"), &figures);
        }
        let turn = Duration::from_millis(effort.turn_ms) * effort.rounds as u32;
        for (name, server, limit) in [("Quoris", &ours, limits[0]), ("Redis", &theirs, limits[1])] {
            let Peak { data, resident } = peak(server, &load(16), turn)?;
            let share = |bytes: u64| bytes as f64 / limit as f64 * 100.0;
            peaks.push(format!(
                "| {name}, {policy} | **{:.1} %** | {:.1} % |",
                share(data),
                share(resident)
            ));
        }
    }
    servers::unpin_load();
    println!("\n| peak memory, relative to the limit | data | resident |\n|---|---|---|");
    println!("{}\n", peaks.join("\n"));
    Ok(())
}

/// Sets the eviction policy, and `maxmemory` to the current usage plus `room_bytes`. Returns the
/// limit.
pub fn limit(address: SocketAddr, room_bytes: u64, policy: &str) -> Result<u64> {
    let mut wire = Wire::connect(address)?;
    let bytes = data_bytes(&mut wire)? + room_bytes;
    for (name, value) in [("maxmemory", bytes.to_string().as_str()), ("maxmemory-policy", policy)] {
        let answer = text(&wire.call(&["CONFIG", "SET", name, value])?);
        ensure!(answer == "OK", "CONFIG SET {name} {value}: {answer}");
    }
    Ok(bytes)
}

/// Writes until 100,000 keys have been evicted.
fn fill(server: &Server, load: &Load) -> Result<()> {
    let mut wire = Wire::connect(server.address)?;
    while figure(&mut wire, "stats", "evicted_keys")? < 100_000 {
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
fn peak(server: &Server, load: &Load, turn: Duration) -> Result<Peak> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let watching = scope.spawn(|| -> Result<Peak> {
            let (mut wire, mut peak) = (Wire::connect(server.address)?, Peak::default());
            while !is_over.load(Relaxed) {
                peak.data = peak.data.max(data_bytes(&mut wire)?);
                peak.resident = peak.resident.max(server.resident_bytes()?);
                thread::sleep(Duration::from_millis(5));
            }
            Ok(peak)
        });
        let measured = load::run(server.address, load, turn);
        is_over.store(true, Relaxed);
        measured?;
        watching.join().expect("no panic")
    })
}

/// Returns the memory that counts toward `maxmemory`.
fn data_bytes(wire: &mut Wire) -> Result<u64> {
    let memory = text(&wire.call(&["INFO", "memory"])?);
    let used = field(&memory, "used_memory")?;
    Ok(used.saturating_sub(field(&memory, "mem_not_counted_for_evict")?))
}

fn figure(wire: &mut Wire, section: &str, name: &str) -> Result<u64> {
    field(&text(&wire.call(&["INFO", section])?), name)
}

fn field(info: &str, name: &str) -> Result<u64> {
    let found = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    Ok(found.with_context(|| format!("INFO has no {name}"))?.trim().parse()?)
}
