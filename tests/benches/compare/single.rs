//! `GET` and `SET` on one node against one redis-server, both without fsync.

use anyhow::Result;

use crate::load::{Load, RequestKind, populate};
use crate::servers::{self, Durability};
use crate::{BenchOptions, table};

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    table::header("One node, `appendfsync no`, against redis-server without persistence");
    servers::pin_load();
    let sizes: &[usize] = if options.quick { &[3] } else { &[3, 1024] };
    let key_counts: &[u64] = if options.quick { &[100_000] } else { &[100_000, 1_000_000] };
    for &value_bytes in sizes {
        for &keys in key_counts {
            let quoris = servers::quoris(Durability::Memory);
            let redis = servers::redis(Durability::Memory)?;
            populate(quoris.address, keys, value_bytes)?;
            populate(redis.address, keys, value_bytes)?;
            for kind in [RequestKind::Get, RequestKind::Set] {
                for (pipeline, connections) in [(1, 50), (16, 50), (64, 50), (1, 1), (1, 500)] {
                    let load = Load { kind, connections, pipeline, value_bytes, keys };
                    let summaries = table::compare(&quoris, &redis, &load, options)?;
                    let command = format!("{kind:?}").to_uppercase();
                    let case = format!(
                        "{command} P{pipeline}, {connections} conn., {value_bytes} B, {} k keys",
                        keys / 1000
                    );
                    table::row(&case, &summaries);
                }
            }
        }
    }
    servers::unpin_load();
    println!();
    Ok(())
}

/// Writes 1 KiB values for long enough to include snapshots in the measurement.
pub fn sustained(options: BenchOptions) -> Result<()> {
    table::header("Sustained SET with 1 KiB values, against redis-server without persistence");
    servers::pin_load();
    let (quoris, redis) =
        (servers::quoris(Durability::Memory), servers::redis(Durability::Memory)?);
    for pipeline in [64, 16, 1] {
        let load = Load {
            kind: RequestKind::Set,
            connections: 50,
            pipeline,
            value_bytes: 1024,
            keys: 100_000,
        };
        let options = BenchOptions { rounds: 3, round_ms: 4 * options.round_ms, ..options };
        table::row(&format!("SET P{pipeline}"), &table::compare(&quoris, &redis, &load, options)?);
    }
    servers::unpin_load();
    println!();
    Ok(())
}
