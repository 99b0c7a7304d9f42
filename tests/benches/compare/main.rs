//! Benchmarks Quoris against Redis on the same machine, and its throughput and memory also against
//! Valkey.
//!
//! Results are ratios: the two servers run in alternating rounds of a few seconds, so that
//! background noise affects both. Throughput is the median over the rounds. Server CPU time per
//! request comes from kernel accounting and is the more stable metric, because the load generator
//! shares the machine and a closed loop favors the server that wakes it least often.
//!
//! ```text
//! make bench                        all suites
//! make bench BENCH='memory --quick' one suite, with short rounds
//! ```
//!
//! Without `--quick` or a filter, each suite replaces its part of the manual's performance page. A
//! filter follows a colon: `PF,BIT` selects the cases that contain `PF` or `BIT`, and `=GET` those
//! whose first word is `GET`.
//!
//! Suites:
//!
//! - `throughput`: one and three nodes against Redis and Valkey, with each kind of persistence.
//!   `throughput:single-none` prints one table, and `throughput:single-none@P64` two of its rows.
//! - `commands`: the CPU time of every command through the `cluster` port, and the standalone port of
//!   a `leader`, a `follower` and three `shards`. These names, `small` and `large` can follow a
//!   filter, as in `commands:=GET,=SET@leader,shards,small`.
//! - `capacity`: the CPU time of the busiest thread, with clients spread over three gateways
//! - `spread`: the same with several nodes per process, for each `standalone-spread`
//! - `collections`: collection commands on one node
//! - `messages`: scripts, transactions, pub/sub and blocking commands on one node
//! - `scripts`: expensive scripts on one node, and a job queue on three
//! - `idle`: memory used by 10,000 connections
//! - `standalone`: the standalone port, against the cluster port and against twemproxy.
//!   `standalone:distant` only counts the round trips of a long pipeline.
//! - `transactions`: requests across three shards, against colocated keys
//! - `zones`: latency against throughput with 1 ms between nodes, against `WAIT` and `WAITAOF`
//! - `memory`: bytes per key for each type, number of elements and element size, as in `memory:=hash`
//! - `json`: memory per document, updates of a large one, and log entries of a bulk load
//! - `search`: indexes of text and of vectors; needs `wordnet-base`, and downloads a model
//! - `corpus[:scale]`: search on many long documents and vectors, against tantivy and faiss
//! - `eviction`: behavior at `maxmemory`
//! - `snapshots`: client latency during a snapshot
//! - `catch-up`: client latency while a follower catches up
//! - `migration`: slot migration
//! - `transfer`: `import`, `backup`, `restore` and `export` of `small` and of `large` keys
//! - `failover`: 20 leader kills
//! - `features`: TLS, a restricted ACL user, a Redis replica
//! - `feeds`: the cost of a change feed, and the delay of its records
//! - `sites`: the cost and the lag of a standby site 80 ms away, and the pause of a switch
//! - `sustained`: large values, for long enough to include snapshots
//! - `scale`: failover, resharding and a full restart with 99 nodes
//! - `idle-cluster`: CPU usage of idle clusters
#![allow(clippy::disallowed_methods, reason = "a benchmark measures real time")]

mod blocking_latency;
mod capacity;
mod catch_up;
mod collections;
mod command_cases;
mod command_table;
mod commands;
mod corpus;
mod data_set;
mod distant;
mod eviction;
mod failover;
mod fan_out;
mod features;
mod feeds;
mod filter;
mod hit_rate;
mod idle;
mod idle_server;
mod json;
mod load;
mod memory;
mod messages;
mod migration;
mod page;
mod pipeline;
mod plot;
mod requests;
mod scale;
mod scripts;
mod search;
mod servers;
mod sites;
mod snapshots;
mod standalone;
mod steady;
mod sustained;
mod table;
mod throughput;
mod traces;
mod transactions;
mod transfer;
mod zones;

use std::panic::catch_unwind;

use anyhow::{Result, anyhow, bail, ensure};

/// The duration and coverage of a benchmark run.
#[derive(Clone, Copy, Debug)]
pub struct BenchOptions {
    /// The number of rounds per server and case.
    pub rounds: usize,
    /// The length of a round in milliseconds.
    pub round_ms: u64,
    /// Skips the larger cases.
    pub quick: bool,
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, address, reply] = &arguments[..]
        && flag == idle_server::FLAG
    {
        return idle_server::serve(address.parse()?, reply.as_bytes());
    }
    let mut suites = Vec::new();
    let mut options = BenchOptions { rounds: 5, round_ms: 1000, quick: false };
    for argument in arguments {
        match argument.as_str() {
            "--quick" => options = BenchOptions { rounds: 3, round_ms: 700, quick: true },
            // Cargo passes this flag to every benchmark.
            "--bench" => {}
            suite if !suite.starts_with('-') => suites.push(suite.to_owned()),
            other => bail!("unknown option {other}"),
        }
    }
    let is_complete = suites.is_empty();
    if is_complete {
        let all = "throughput commands capacity spread collections messages scripts idle standalone zones \
                   memory json search corpus eviction snapshots catch-up migration failover features sustained \
                   transactions transfer feeds sites idle-cluster scale";
        suites = all.split_whitespace().map(str::to_owned).collect();
    }
    let run = page::describe_run()?;
    println!("{run}\nP is the pipeline depth, and conn. the number of client connections.\n");
    let mut failed = Vec::new();
    for suite in suites {
        // A complete run takes long, so the other suites continue after a failure.
        let result = catch_unwind(|| run_suite(&suite, options));
        let result = result.unwrap_or_else(|_| Err(anyhow!("the suite has panicked")));
        let report = page::take_report();
        if let Err(error) = result {
            eprintln!("{suite}: {error:#}");
            servers::unpin_load();
            failed.push(suite);
        } else if !options.quick && !suite.contains(':') {
            page::update(&suite, &report, &run)?;
        }
    }
    ensure!(failed.is_empty(), "these suites have failed: {}", failed.join(" "));
    if is_complete && !options.quick {
        page::finish_complete_run(&run)?;
    }
    Ok(())
}

fn run_suite(suite: &str, options: BenchOptions) -> Result<()> {
    let (name, filter) = suite.split_once(':').unwrap_or((suite, ""));
    match name {
        "throughput" => throughput::run(options, filter),
        "commands" => commands::run(options, filter),
        "capacity" => capacity::run(options),
        "spread" => capacity::run_spread(options),
        "collections" => collections::run(options),
        "messages" => messages::run(options),
        "scripts" => scripts::run(options),
        "idle" => idle::run(),
        "standalone" => standalone::run(options, filter),
        "transactions" => transactions::run(options),
        "zones" => zones::run(options),
        "memory" => memory::run(options, filter),
        "json" => json::run(options),
        "search" => search::run(options),
        "corpus" => corpus::run(options, filter),
        "eviction" => eviction::run(options),
        "snapshots" => snapshots::run(options),
        "catch-up" => catch_up::run(options),
        "migration" => migration::run(options),
        "transfer" => transfer::run(options, filter),
        "failover" => failover::run(options),
        "features" => features::run(options),
        "feeds" => feeds::run(options),
        "sites" => sites::run(options),
        "scale" => scale::run(),
        "idle-cluster" => scale::idle(),
        "sustained" => sustained::run(options),
        other => bail!("unknown benchmark suite {other}"),
    }
}
