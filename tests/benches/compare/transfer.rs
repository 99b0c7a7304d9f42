//! The duration of `cluster-cli import`, `backup`, `restore` and `export`.
//!
//! The data goes from Redis into a cluster, through a backup into a second cluster, and into another
//! Redis. The number of keys is checked after each copy, and `DEBUG DIGEST` at the end.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quoris_tests::client::info;
use quoris_tests::oracle::Redis;
use quoris_tests::{binaries, wait};
use tempfile::TempDir;

use crate::data_set::{DataSet, Type};
use crate::page::report;
use crate::pipeline::Connection;
use crate::servers::{self, Durability};
use crate::{BenchOptions, filter};

/// `--quick` divides the amount of data by this.
const QUICK_DIVISOR: usize = 50;

struct Case {
    name: &'static str,
    data_sets: [DataSet; 5],
    keys_per_data_set: usize,
}

/// Runs the cases that `filter` selects, and prints their table.
pub fn run(options: BenchOptions, filter: &str) -> Result<()> {
    let divisor = if options.quick { QUICK_DIVISOR } else { 1 };
    let small = [Type::String, Type::Hash, Type::List, Type::Set, Type::SortedSet];
    let small = small.map(|it| DataSet::new(it, if it == Type::String { 1 } else { 3 }, &[20]));
    let large = Type::COLLECTIONS.map(|it| DataSet::new(it, 200_000 / divisor, &[80]));
    let cases = [
        Case { name: "small", data_sets: small, keys_per_data_set: 200_000 / divisor },
        Case { name: "large", data_sets: large, keys_per_data_set: 2 },
    ];
    report!("| keys | `import` | `backup` | `restore` | `export` | resync |");
    report!("|---|---|---|---|---|---|");
    for case in cases.iter().filter(|case| filter::selects(filter, case.name)) {
        measure(case).context(case.name)?;
    }
    Ok(())
}

fn measure(case: &Case) -> Result<()> {
    let source = start_redis();
    let mut connection = Connection::open(source.address())?;
    for data in &case.data_sets {
        data.create(&mut connection, 0..case.keys_per_data_set)?;
    }
    let keys = case.data_sets.len() * case.keys_per_data_set;
    let megabytes = info::<u64>(source.address(), "used_memory").context("no used_memory")? >> 20;
    let resync = time_resync(source.address(), keys)?;

    let dir = TempDir::new()?;
    let backup_path = dir.path().join("backup").display().to_string();
    let cluster = servers::quoris_sharded(Durability::Always);
    let node = cluster.address.to_string();
    let import = time_cli(&["import", &source.address().to_string(), &node, "--cutover"])?;
    verify_key_count(cluster.address, keys).context("import")?;
    let backup = time_cli(&["backup", &backup_path, &node])?;
    drop(cluster);

    let cluster = servers::quoris_sharded(Durability::Always);
    let node = cluster.address.to_string();
    let restore = time_cli(&["restore", &backup_path, &node])?;
    verify_key_count(cluster.address, keys).context("restore")?;
    let target = start_redis();
    let export = time_cli(&["export", &node, &target.address().to_string(), "--once"])?;
    verify_key_count(target.address(), keys).context("export")?;

    let digest = |redis: &Redis| Connection::open(redis.address())?.query(&["DEBUG", "DIGEST"]);
    ensure!(digest(&source)? == digest(&target)?, "the exported data differs from the imported");
    let times = [import, backup, restore, export, resync];
    let times = times.map(|time| format!("{:.1} s", time.as_secs_f64())).join(" | ");
    report!("| {keys} {}, {megabytes} MB | {times} |", case.name);
    Ok(())
}

fn start_redis() -> Redis {
    Redis::start_newest(&["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"])
}

fn time_resync(master: SocketAddr, keys: usize) -> Result<Duration> {
    let replica = start_redis();
    let (host, port) = (master.ip().to_string(), master.port().to_string());
    let started = Instant::now();
    Connection::open(replica.address())?.query(&["REPLICAOF", &host, &port])?;
    wait::until("the replica has loaded the data", || {
        info::<String>(replica.address(), "master_link_status").filter(|status| status == "up")
    });
    let elapsed = started.elapsed();
    verify_key_count(replica.address(), keys).context("resync")?;
    Ok(elapsed)
}

/// Runs `cluster-cli`, without the time limit of the tests.
fn time_cli(arguments: &[&str]) -> Result<Duration> {
    let started = Instant::now();
    let output = Command::new(binaries::cli()).args(arguments).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(started.elapsed())
}

fn verify_key_count(address: SocketAddr, keys: usize) -> Result<()> {
    let count = Connection::open(address)?.query(&["DBSIZE"])?;
    ensure!(count.as_integer() == Some(keys as i64), "DBSIZE is {count:?} instead of {keys}");
    Ok(())
}
