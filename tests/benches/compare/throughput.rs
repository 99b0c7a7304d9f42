//! Throughput against Redis and Valkey with the same persistence, on one node and on three.
//!
//! Redis and Valkey acknowledge a write before a replica has it, so a failover can lose it. With
//! replicas, each of their writes is therefore followed by `WAIT 1`.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use anyhow::Result;
use quoris_tests::binaries;
use quoris_tests::prerequisite::Product;

use crate::BenchOptions;
use crate::load::{self, Case, Load, RequestKind, populate};
use crate::page::report;
use crate::plot::{self, SERVER_NAMES};
use crate::requests::{PaddedNumber, request};
use crate::servers::{self, Durability, Server};
use crate::table::{self, Summary};

const KEYS: u64 = 100_000;

fn key(prefix: &'static str, number: u64) -> PaddedNumber {
    PaddedNumber { prefix, number, min_digits: 12, suffix: "" }
}

const INCR: RequestKind = RequestKind::Custom(&Case {
    name: "INCR",
    reply_lines: 1,
    encode: |out, random| request!(out, "INCR", key("counter:", random % KEYS)),
});

const HSET: RequestKind = RequestKind::Custom(&Case {
    name: "HSET",
    reply_lines: 1,
    encode: |out, random| {
        request!(out, "HSET", key("hash:", random % (KEYS / 10)), (random >> 32) % 10, "xxx");
    },
});

const SET_AND_WAIT: RequestKind = RequestKind::Custom(&Case {
    name: "SET, WAIT 1",
    reply_lines: 2,
    encode: |out, random| {
        request!(out, "SET", key("key:", random % KEYS), "xxx");
        request!(out, "WAIT", "1", "0");
    },
});

/// One table and its plot.
struct Section {
    title: &'static str,
    /// The name of the plot's file, without its extension.
    name: &'static str,
    durability: Durability,
    is_replicated: bool,
    loads: &'static [Load],
}

const fn load(kind: RequestKind, pipeline: usize, connections: usize) -> Load {
    Load { kind, connections, pipeline, value_bytes: 3, keys: KEYS }
}

const fn set(pipeline: usize, connections: usize) -> Load {
    load(RequestKind::Set, pipeline, connections)
}

const fn large_set(pipeline: usize) -> Load {
    Load { value_bytes: 1024, ..set(pipeline, 50) }
}

const REPLICATED_LOADS: &[Load] = &[set(1, 1), set(1, 50), set(1, 500), set(16, 50)];

const SECTIONS: [Section; 6] = [
    Section {
        title: "One node without persistence",
        name: "single-none",
        durability: Durability::Memory,
        is_replicated: false,
        loads: &[
            load(RequestKind::Get, 1, 50),
            load(RequestKind::Get, 16, 50),
            set(1, 1),
            set(1, 50),
            set(16, 50),
            load(INCR, 1, 50),
            load(INCR, 16, 50),
            load(HSET, 1, 50),
            load(HSET, 16, 50),
            large_set(1),
            large_set(16),
        ],
    },
    Section {
        title: "One node with an AOF and `appendfsync no`",
        name: "single-aof",
        durability: Durability::Log,
        is_replicated: false,
        loads: &[set(1, 1), set(1, 50), set(16, 50), large_set(16)],
    },
    Section {
        title: "One node with an AOF and `appendfsync always`",
        name: "single-always",
        durability: Durability::Always,
        is_replicated: false,
        loads: &[set(1, 1), set(1, 50), set(16, 50)],
    },
    Section {
        title: "Three nodes without persistence",
        name: "replicated-none",
        durability: Durability::Memory,
        is_replicated: true,
        loads: REPLICATED_LOADS,
    },
    Section {
        title: "Three nodes with an AOF and `appendfsync no`",
        name: "replicated-aof",
        durability: Durability::Log,
        is_replicated: true,
        loads: REPLICATED_LOADS,
    },
    Section {
        title: "Three nodes with an AOF and `appendfsync always`",
        name: "replicated-always",
        durability: Durability::Always,
        is_replicated: true,
        loads: REPLICATED_LOADS,
    },
];

/// Reports the sections whose name contains `filter`. A complete run with full rounds also writes
/// their plots.
pub fn run(options: BenchOptions, filter: &str) -> Result<()> {
    for section in SECTIONS.iter().filter(|section| section.name.contains(filter)) {
        let rows = measure(section, options)?;
        let picture = format!("pictures/{}.svg", section.name);
        report!("### {}\n", section.title);
        report!("![Throughput relative to the faster peer](../{picture})\n");
        report!("{}", format_table(&rows));
        if !options.quick && filter.is_empty() {
            let rates = rows.into_iter().map(|(case, row)| (case, row.map(|summary| summary.rate)));
            let plot = plot::relative_bars(&rates.collect::<Vec<_>>());
            fs::write(binaries::root().join("docs").join(picture), plot)?;
        }
    }
    Ok(())
}

/// Returns the name of each case with the results in the order of [`SERVER_NAMES`].
fn measure(section: &Section, options: BenchOptions) -> Result<Vec<(String, [Summary; 3])>> {
    let Section { durability, is_replicated, .. } = *section;
    let peer = |product| -> Result<Server> {
        if is_replicated {
            servers::peer_replicated(product, durability)
        } else {
            servers::peer(product, durability)
        }
    };
    let quoris = if is_replicated { servers::quoris_replicated } else { servers::quoris };
    let all = [&quoris(durability), &peer(Product::Redis8)?, &peer(Product::Valkey9)?];
    all.iter().try_for_each(|server| populate(server.address, KEYS, 3))?;
    if !is_replicated {
        servers::pin_load();
    }
    let rows = section.loads.iter().map(|load| {
        let summaries = table::compare_all(all, options, |address| {
            let must_wait = is_replicated && address != all[0].address;
            let load = Load { kind: if must_wait { SET_AND_WAIT } else { load.kind }, ..*load };
            load::run(address, &load, Duration::from_millis(options.round_ms))
        })?;
        Ok((describe(load), summaries))
    });
    let rows = rows.collect();
    servers::unpin_load();
    rows
}

fn describe(load: &Load) -> String {
    let command = match load.kind {
        RequestKind::Get => "GET",
        RequestKind::Set if load.value_bytes == 1024 => "SET of 1 KiB",
        RequestKind::Set => "SET",
        RequestKind::Custom(case) => case.name,
    };
    format!("{command} P{}, {} conn.", load.pipeline, load.connections)
}

fn format_table(rows: &[(String, [Summary; 3])]) -> String {
    let [quoris, redis, valkey] = SERVER_NAMES;
    let mut table = format!(
        "| case | {quoris} req/s | {redis} req/s | {valkey} req/s | ratio to {redis} | ratio to the \
         faster peer | CPU/req (µs) | p99 (µs) |\n|---|---|---|---|---|---|---|---|\n"
    );
    for (case, row) in rows {
        let [quoris, redis, valkey] = row.map(|summary| summary.rate);
        let cpu = row.map(|summary| format!("{:.2}", summary.cpu.as_secs_f64() * 1e6)).join(" / ");
        let p99 = row.map(|summary| summary.p99.as_micros().to_string()).join(" / ");
        let _ = writeln!(
            table,
            "| {case} | {quoris:.0} | {redis:.0} | {valkey:.0} | {:.2}× | **{:.2}×** | {cpu} | {p99} |",
            quoris / redis,
            quoris / redis.max(valkey),
        );
    }
    table
}
