//! Large values on one node against one redis-server, both with a log and without fsync.

use anyhow::Result;

use crate::load::{Load, RequestKind};
use crate::page::report;
use crate::servers::{self, Durability};
use crate::{BenchOptions, table};

/// Writes 1 KiB values for long enough to include snapshots in the measurement.
pub fn run(options: BenchOptions) -> Result<()> {
    table::header("Sustained SET with 1 KiB values, both with an AOF and `appendfsync no`");
    servers::pin_load();
    let (quoris, redis) = (servers::quoris(Durability::Log), servers::redis(Durability::Log)?);
    for pipeline in [64, 16, 1] {
        let load = Load {
            kind: RequestKind::Set,
            connections: 50,
            pipeline,
            value_bytes: 1024,
            keys: 100_000,
        };
        let options = BenchOptions { rounds: 3, round_ms: 6 * options.round_ms, ..options };
        table::row(&format!("SET P{pipeline}"), &table::compare(&quoris, &redis, &load, options)?);
    }
    servers::unpin_load();
    report!();
    Ok(())
}
