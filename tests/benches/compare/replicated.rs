//! A three-node shard with quorum commit against a redis-server with two asynchronous replicas.
//!
//! Redis guarantees less here: it replies before a replica has the write, so a failover can lose
//! it.

use anyhow::Result;

use crate::load::{Load, RequestKind, populate};
use crate::servers::{self, Durability};
use crate::{BenchOptions, table};

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    for (durability, title) in [
        (
            Durability::Memory,
            "Three nodes, `appendfsync no`, against Redis with two replicas and no persistence",
        ),
        (
            Durability::Always,
            "Three nodes, `appendfsync always`, against Redis with two replicas and `always`",
        ),
    ] {
        table::header(title);
        let quoris = servers::quoris_replicated(durability);
        let redis = servers::redis_replicated(durability)?;
        let keys = 100_000;
        populate(quoris.address, keys, 3)?;
        populate(redis.address, keys, 3)?;
        for (pipeline, connections) in [(1, 50), (16, 50), (1, 1), (1, 500)] {
            let load = Load { kind: RequestKind::Set, connections, pipeline, value_bytes: 3, keys };
            let summaries = table::compare(&quoris, &redis, &load, options)?;
            table::row(&format!("SET P{pipeline}, {connections} conn."), &summaries);
        }
        println!();
    }
    Ok(())
}
