//! A three-node shard with quorum commit against a redis-server with two replicas.
//!
//! Redis acknowledges a write before a replica has it, so a failover can lose it. The first table
//! therefore follows each of its writes with `WAIT 1`.

use std::time::Duration;

use anyhow::Result;

use crate::load::{self, Case, Load, RequestKind, populate};
use crate::requests::{PaddedNumber, request};
use crate::servers::{self, Durability};
use crate::{BenchOptions, table};

const KEYS: u64 = 100_000;

const SET_AND_WAIT: Case = Case {
    name: "SET, WAIT 1",
    reply_lines: 2,
    encode: |out, random| {
        let key =
            PaddedNumber { prefix: "key:", number: random % KEYS, min_digits: 12, suffix: "" };
        request!(out, "SET", key, "xxx");
        request!(out, "WAIT", "1", "0");
    },
};

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    for (durability, redis_kind, title) in [
        (
            Durability::Log,
            RequestKind::Custom(&SET_AND_WAIT),
            "Three nodes, `appendfsync no`, against Redis with two replicas, AOF and `WAIT 1`",
        ),
        (
            Durability::Memory,
            RequestKind::Set,
            "Three nodes, `appendfsync no`, against Redis with two replicas and no persistence",
        ),
        (
            Durability::Always,
            RequestKind::Set,
            "Three nodes, `appendfsync always`, against Redis with two replicas and `always`",
        ),
    ] {
        table::header(title);
        let quoris = servers::quoris_replicated(durability);
        let redis = servers::redis_replicated(durability)?;
        populate(quoris.address, KEYS, 3)?;
        populate(redis.address, KEYS, 3)?;
        for (pipeline, connections) in [(1, 1), (1, 50), (1, 500), (16, 50)] {
            let summaries = table::compare_with(&quoris, &redis, options, |address| {
                let kind = if address == redis.address { redis_kind } else { RequestKind::Set };
                let load = Load { kind, connections, pipeline, value_bytes: 3, keys: KEYS };
                load::run(address, &load, Duration::from_millis(options.round_ms))
            })?;
            table::row(&format!("SET P{pipeline}, {connections} conn."), &summaries);
        }
        println!();
    }
    Ok(())
}
