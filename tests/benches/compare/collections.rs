//! Collection commands at pipeline depth 16: one node against one redis-server, both without
//! persistence.
//!
//! Reads target a few large collections, and writes target 1,000 smaller ones that grow during the
//! run. Members and fields are 12 bytes long. Each pop is paired with a push in the same pipeline,
//! so no list runs empty.

use anyhow::Result;

use crate::load::{self, Case, Load, RequestKind};
use crate::page::report;
use crate::requests::{Argument as _, PaddedNumber, append_array_header, request};
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, table};

/// The number of elements in each large collection.
const ELEMENTS: u64 = 100_000;
/// The number of small collections per type.
const KEYS: u64 = 1000;

fn member(random: u64) -> PaddedNumber {
    PaddedNumber { prefix: "m", number: random % ELEMENTS, min_digits: 11, suffix: "" }
}

/// Returns the key of a random small collection. `prefix` ends with a colon.
fn small_key(prefix: &'static str, random: u64) -> PaddedNumber {
    PaddedNumber { prefix, number: (random >> 32) % KEYS, min_digits: 4, suffix: "" }
}

const READS: &[Case] = &[
    Case {
        name: "ZRANK",
        reply_lines: 1,
        encode: |out, random| request!(out, "ZRANK", "zset", member(random)),
    },
    Case {
        name: "ZRANGE 0 9",
        reply_lines: 21,
        encode: |out, _| request!(out, "ZRANGE", "zset", "0", "9"),
    },
    Case {
        name: "HGET",
        reply_lines: 2,
        encode: |out, random| request!(out, "HGET", "hash", member(random)),
    },
    Case {
        name: "LRANGE 0 9",
        reply_lines: 21,
        encode: |out, _| request!(out, "LRANGE", "list", "0", "9"),
    },
    Case {
        name: "SISMEMBER",
        reply_lines: 1,
        encode: |out, random| request!(out, "SISMEMBER", "set", member(random)),
    },
    Case {
        name: "GEOSEARCH, nearest 10 of 10 k points",
        reply_lines: 21,
        encode: |out, random| {
            let (x, y) = geo_point(random % GEO_POINTS);
            request!(
                out,
                "GEOSEARCH",
                "geo",
                "FROMLONLAT",
                x,
                y,
                "BYRADIUS",
                "500",
                "km",
                "ASC",
                "COUNT",
                "10"
            );
        },
    },
    Case {
        name: "XRANGE COUNT 10",
        reply_lines: 81,
        encode: |out, random| {
            let from = 1 + random % (ELEMENTS - 10);
            request!(out, "XRANGE", "stream", from, "+", "COUNT", "10");
        },
    },
];

const WRITES: &[Case] = &[
    Case {
        name: "LPUSH",
        reply_lines: 1,
        encode: |out, random| request!(out, "LPUSH", small_key("list:", random), member(random)),
    },
    Case {
        name: "LPUSH and RPOP",
        reply_lines: 3,
        encode: |out, random| {
            let key = small_key("queue:", random);
            request!(out, "LPUSH", key, member(random));
            request!(out, "RPOP", key);
        },
    },
    Case {
        name: "SADD",
        reply_lines: 1,
        encode: |out, random| request!(out, "SADD", small_key("set:", random), member(random)),
    },
    Case {
        name: "HSET",
        reply_lines: 1,
        encode: |out, random| {
            request!(out, "HSET", small_key("hash:", random), member(random), "value")
        },
    },
    Case {
        name: "ZADD",
        reply_lines: 1,
        encode: |out, random| {
            request!(out, "ZADD", small_key("zset:", random), random % 1_000_000, member(random));
        },
    },
    Case {
        name: "INCR",
        reply_lines: 1,
        encode: |out, random| request!(out, "INCR", small_key("counter:", random)),
    },
    Case {
        name: "MSET of ten keys",
        reply_lines: 1,
        encode: |out, random| {
            append_array_header(out, 21);
            "MSET".append_to(out);
            for round in 0..10 {
                small_key("string:", random.rotate_left(6 * round)).append_to(out);
                "value".append_to(out);
            }
        },
    },
    Case {
        name: "XADD",
        reply_lines: 2,
        encode: |out, random| {
            request!(out, "XADD", small_key("stream:", random), "*", "field", "value")
        },
    },
];

const GEO_POINTS: u64 = 10_000;

/// Returns the coordinates of a point on a half-degree grid.
fn geo_point(number: u64) -> (f64, f64) {
    ((number % 200) as f64 / 2.0 - 50.0, (number / 200) as f64 / 2.0 - 12.5)
}

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    table::header("Collections at pipeline 16, 50 connections, no persistence");
    servers::pin_load();
    let quoris = servers::quoris(Durability::Memory);
    let redis = servers::redis(Durability::Memory)?;
    for server in [&quoris, &redis] {
        create_large_collections(server)?;
    }
    for case in READS.iter().chain(WRITES) {
        let load = Load {
            kind: RequestKind::Custom(case),
            connections: 50,
            pipeline: 16,
            value_bytes: 0,
            keys: KEYS,
        };
        // If Quoris rejects the command, print its error instead of a measurement.
        match load::probe(quoris.address, case)?.as_error() {
            Some(error) => table::skipped_row(case.name, error),
            None => table::row(case.name, &table::compare(&quoris, &redis, &load, options)?),
        }
    }
    servers::unpin_load();
    report!();
    Ok(())
}

/// Creates the large collections.
fn create_large_collections(server: &Server) -> Result<()> {
    load::fill(server.address, ELEMENTS, |out, n| request!(out, "ZADD", "zset", n, member(n)))?;
    load::fill(server.address, ELEMENTS, |out, n| request!(out, "HSET", "hash", member(n), "v"))?;
    load::fill(server.address, ELEMENTS, |out, n| request!(out, "RPUSH", "list", member(n)))?;
    load::fill(server.address, ELEMENTS, |out, n| request!(out, "SADD", "set", member(n)))?;
    load::fill(server.address, GEO_POINTS, |out, n| {
        let (x, y) = geo_point(n);
        request!(out, "GEOADD", "geo", x, y, member(n));
    })?;
    let add = |out: &mut Vec<u8>, n: u64| {
        let id = PaddedNumber { prefix: "", number: n + 1, min_digits: 1, suffix: "-0" };
        request!(out, "XADD", "stream", id, "field", "value");
    };
    let can_add = load::probe(server.address, &WRITES[WRITES.len() - 1])?.as_error().is_none();
    if can_add { load::fill(server.address, ELEMENTS, add) } else { Ok(()) }
}
