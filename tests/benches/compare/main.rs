//! Measures Quoris beside redis-server, the newest that is installed, in one run on one machine.
//!
//! Every figure is a ratio: the two servers take turns for a few seconds each, so that what else
//! the machine does hits both. Throughput is the median of the turns. Server CPU per request comes
//! from the kernel's accounting and is the steadier figure, because the load generator shares the
//! machine and a closed loop flatters whoever wakes it least.
//!
//! ```text
//! make bench                        everything
//! make bench BENCH='single --quick' one part, with short turns
//! ```
//!
//! Parts: `single` (one node, no fsync), `collections` (the same, commands on collections),
//! `messages` (the same, scripts, transactions, publishing and waiting), `idle` (memory of 10,000
//! connections), `replicated` (three nodes), `memory` (bytes per key and per element), `eviction`
//! (at `maxmemory`), `snapshots` (what clients notice of one), `catch-up` (the same of a follower
//! that returns), `moves` (slots that change their shard), `failover` (kill a leader twenty times),
//! `features` (TLS, a user with limits, a Redis that follows), `sustained` (long values for a minute),
//! `scale` (form 45 nodes, then restart all of them at once).
#![allow(clippy::disallowed_methods, reason = "a benchmark measures real time")]

mod catch_up;
mod collections;
mod eviction;
mod failover;
mod fan_out;
mod features;
mod hand_over;
mod hits;
mod idle;
mod load;
mod memory;
mod messages;
mod moves;
mod replicated;
mod requests;
mod scale;
mod servers;
mod single;
mod snapshots;
mod steady;
mod table;
mod traces;

use anyhow::{Result, bail};

/// How much to measure.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// Turns of each server in every case.
    pub rounds: usize,
    /// Length of a turn in milliseconds.
    pub turn_ms: u64,
    /// Leave out the bigger half of the cases.
    pub quick: bool,
}

fn main() -> Result<()> {
    let mut parts = Vec::new();
    let mut effort = Effort { rounds: 5, turn_ms: 1500, quick: false };
    for argument in std::env::args().skip(1) {
        match argument.as_str() {
            "--quick" => effort = Effort { rounds: 3, turn_ms: 700, quick: true },
            // Cargo says so to every benchmark.
            "--bench" => {}
            part if !part.starts_with('-') => parts.push(part.to_owned()),
            other => bail!("unknown option {other}"),
        }
    }
    if parts.is_empty() {
        let all = "single collections messages idle replicated memory eviction snapshots catch-up \
                   moves failover features sustained scale";
        parts = all.split_whitespace().map(str::to_owned).collect();
    }
    println!("Machine: {}\nBeside: {}\n", servers::machine(), servers::peer()?);
    for part in parts {
        match part.as_str() {
            "single" => single::run(effort)?,
            "collections" => collections::run(effort)?,
            "messages" => messages::run(effort)?,
            "idle" => idle::run()?,
            "replicated" => replicated::run(effort)?,
            "memory" => memory::run(effort)?,
            "eviction" => eviction::run(effort)?,
            "snapshots" => snapshots::run(effort)?,
            "catch-up" => catch_up::run(effort)?,
            "moves" => moves::run(effort)?,
            "failover" => failover::run(effort)?,
            "features" => features::run(effort)?,
            "scale" => scale::run()?,
            "sustained" => single::sustained(effort)?,
            other => bail!("there is no part called {other}"),
        }
    }
    Ok(())
}
