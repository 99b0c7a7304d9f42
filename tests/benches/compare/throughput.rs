//! Throughput against Redis and Valkey with the same persistence, on one node and on three.
//!
//! Redis and Valkey acknowledge a write before a replica has it, so a failover can lose it. With
//! replicas, each of their writes is therefore followed by `WAIT 1`. Without replicas and without a
//! disk, the idle server is a third peer.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use quoris_tests::binaries;
use quoris_tests::prerequisite::Product;

use crate::load::{self, Case, Load, RequestKind, populate};
use crate::page::report;
use crate::plot::{self, SERVER_NAMES};
use crate::requests::{Argument as _, PaddedNumber, append_array_header, request};
use crate::servers::{self, Durability, Server};
use crate::table::{self, Summary};
use crate::{BenchOptions, filter};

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

const MGET: RequestKind = RequestKind::Custom(&Case {
    name: "MGET ×10",
    reply_lines: 21,
    encode: |out, random| {
        append_array_header(out, 11);
        "MGET".append_to(out);
        ten_keys(random).for_each(|key| key.append_to(out));
    },
});

const MSET: RequestKind = RequestKind::Custom(&Case {
    name: "MSET ×10",
    reply_lines: 1,
    encode: |out, random| {
        append_array_header(out, 21);
        "MSET".append_to(out);
        for key in ten_keys(random) {
            key.append_to(out);
            "xxx".append_to(out);
        }
    },
});

fn ten_keys(random: u64) -> impl Iterator<Item = PaddedNumber> {
    (0..10).map(move |index| load::key(random.rotate_left(6 * index) % KEYS))
}

const SET_AND_WAIT: RequestKind = RequestKind::Custom(&Case {
    name: "SET, WAIT 1",
    reply_lines: 2,
    encode: |out, random| {
        request!(out, "SET", load::key(random % KEYS), "xxx");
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

/// The results of one case.
struct Row {
    case: String,
    /// In the order of [`SERVER_NAMES`].
    summaries: [Summary; 3],
    /// The requests per second of the idle server.
    limit: Option<f64>,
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
            load(RequestKind::Get, 64, 50),
            set(1, 1),
            set(1, 50),
            set(16, 50),
            set(64, 50),
            load(INCR, 1, 50),
            load(INCR, 16, 50),
            load(HSET, 1, 50),
            load(HSET, 16, 50),
            load(MGET, 16, 50),
            load(MSET, 16, 50),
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

/// Reports the sections and the cases that `filter` selects, as in `single-none@P16`. A complete run
/// with full rounds also writes the plots.
pub fn run(options: BenchOptions, filter: &str) -> Result<()> {
    let (section_filter, case_filter) = filter::split(filter);
    let mut has_run = false;
    for section in SECTIONS.iter().filter(|it| filter::selects(section_filter, it.name)) {
        let mut loads = section.loads.to_vec();
        loads.retain(|load| filter::selects(case_filter, &describe(load)));
        if loads.is_empty() {
            continue;
        }
        has_run = true;
        let rows = measure(section, &loads, options)?;
        let picture = format!("pictures/{}.svg", section.name);
        report!("### {}\n", section.title);
        report!("![Throughput relative to the faster peer](../{picture})\n");
        report!("{}", format_table(&rows));
        if !options.quick && filter.is_empty() {
            let rates = rows.into_iter().map(|row| (row.case, row.summaries.map(|it| it.rate)));
            let plot = plot::relative_bars(&rates.collect::<Vec<_>>());
            fs::write(binaries::root().join("docs").join(picture), plot)?;
        }
    }
    ensure!(has_run, "{filter} selects no case");
    Ok(())
}

fn measure(section: &Section, loads: &[Load], options: BenchOptions) -> Result<Vec<Row>> {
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
    let rows = loads.iter().map(|load| {
        let round = |address| {
            let must_wait = is_replicated && address != all[0].address;
            let load = Load { kind: if must_wait { SET_AND_WAIT } else { load.kind }, ..*load };
            load::run(address, &load, Duration::from_millis(options.round_ms))
        };
        let case = describe(load);
        if is_replicated || durability != Durability::Memory {
            return Ok(Row {
                case,
                summaries: table::compare_all(all, options, round)?,
                limit: None,
            });
        }
        let idle = servers::idle(&load::sample_reply(all[1].address, load)?)?;
        let [summaries @ .., idle] =
            table::compare_all([all[0], all[1], all[2], &idle], options, round)?;
        Ok(Row { case, summaries, limit: Some(idle.rate) })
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

fn format_table(rows: &[Row]) -> String {
    let [quoris, redis, valkey] = SERVER_NAMES;
    let has_limit = rows.iter().any(|row| row.limit.is_some());
    let (limit_title, limit_rule) = if has_limit { (" of the limit |", "---|") } else { ("", "") };
    let mut table = format!(
        "| case | {quoris} req/s | {redis} req/s | {valkey} req/s | ratio |{limit_title} \
         CPU/req (µs) | p99 (µs) |\n\
         |---|---|---|---|---|{limit_rule}---|---|\n"
    );
    for Row { case, summaries, limit } in rows {
        let [quoris, redis, valkey] = summaries.map(|summary| summary.rate);
        let share = limit.map(|limit| format!(" {:.0}% |", 100.0 * quoris / limit));
        let cpu = summaries.map(|it| format!("{:.2}", it.cpu.as_secs_f64() * 1e6)).join(" / ");
        let p99 = summaries.map(|it| it.p99.as_micros().to_string()).join(" / ");
        let _ = writeln!(
            table,
            "| {case} | {quoris:.0} | {redis:.0} | {valkey:.0} | **{:.2}×** |{} {cpu} | {p99} |",
            quoris / redis.max(valkey),
            share.unwrap_or_default(),
        );
    }
    if has_limit {
        table +=
            "\nThe *limit* is the rate of a server on epoll that answers without doing any work.\n";
    }
    table
}
