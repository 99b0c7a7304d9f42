//! The overhead of optional features: TLS compared with Redis, and ACL rules and a Redis replica
//! compared with a node without them.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quoris_tests::certificates::Authority;
use quoris_tests::client::{info, query, query_text, text};
use quoris_tests::oracle::Redis;
use quoris_tests::ports::free_port;
use quoris_tests::{subprocess, wait};
use tempfile::TempDir;

use crate::load::{Load, Measurement, RequestKind, populate};
use crate::page::report;
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, table};

const KEYS: u64 = 100_000;
const TWENTY_ACL_RULES: &str = "resetkeys resetchannels -@all +@read +@write +@connection +@admin +info \
     -keys -flushall -flushdb -sort -debug &news:* &chat:* ~cart:* ~user:* %R~shared:* ~job:* ~key:*";

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    servers::pin_load();
    compare_tls(options)?;
    table::header_against("Overhead of optional features at pipeline 16", ["with", "without"]);
    let [with_feature, without_feature] = [(); 2].map(|()| servers::quoris(Durability::Memory));
    let compare = |case, kind| {
        let load = Load { kind, connections: 50, pipeline: 16, value_bytes: 3, keys: KEYS };
        table::compare(&with_feature, &without_feature, &load, options)
            .map(|summaries| table::row(case, &summaries))
    };
    populate(with_feature.address, KEYS, 3)?;
    populate(without_feature.address, KEYS, 3)?;
    expect_ok(&with_feature, &format!("ACL SETUSER default {TWENTY_ACL_RULES}"))?;
    compare("GET as a user with 20 ACL rules", RequestKind::Get)?;
    expect_ok(&with_feature, "ACL SETUSER default allkeys allchannels +@all")?;
    // The replica shares a core with the load generator, so only the CPU time is meaningful.
    let replica =
        Redis::start(&["--replicaof", "127.0.0.1", &with_feature.address.port().to_string()]);
    wait::until("the replica is online", || {
        info::<String>(replica.address(), "master_link_status").filter(|status| status == "up")
    });
    compare("SET with a Redis replica attached", RequestKind::Set)?;
    servers::unpin_load();
    report!();
    Ok(())
}

fn expect_ok(server: &Server, line: &str) -> Result<()> {
    let reply = query_text(server.address, line);
    ensure!(reply == "OK", "{line}: {reply}");
    Ok(())
}

fn compare_tls(options: BenchOptions) -> Result<()> {
    table::header("TLS, measured with redis-benchmark");
    let (dir, identity) = (TempDir::new()?, Authority::new("bench").issue("server"));
    let file = dir.path().join("server.pem");
    fs::write(&file, identity.certificate + &identity.key)?;
    let (quoris, redis) =
        (servers::quoris(Durability::Memory), servers::redis(Durability::Memory)?);
    for server in [&quoris, &redis] {
        populate(server.address, KEYS, 3)?;
        let files = format!("tls-cert-file {0} tls-key-file {0}", file.display());
        expect_ok(
            server,
            &format!("CONFIG SET tls-auth-clients no {files} tls-port {}", free_port()),
        )?;
    }
    for (pipeline, requests) in [(1, 150_000), (16, 1_500_000)] {
        let summaries = table::compare_with(&quoris, &redis, options, |address| {
            let port = text(
                &query(address, "CONFIG GET tls-port")?
                    .as_slice()
                    .context("CONFIG GET did not return an array")?[1],
            );
            let line = format!(
                "--tls --insecure --csv -t get -p {port} -r {KEYS} -P {pipeline} -n {requests}"
            );
            let output =
                subprocess::run("redis-benchmark", &line.split(' ').collect::<Vec<_>>(), "")
                    .success();
            let cells: Vec<f64> = output.split('"').filter_map(|cell| cell.parse().ok()).collect();
            let [rate, _, _, p50, _, p99, _] = cells[..].try_into()?;
            // `compare_with` assumes that one sixth of each round is warm-up.
            let requests = requests * 5 / 6;
            let times = [requests as f64 / rate, p50 / 1000.0, p99 / 1000.0];
            let [elapsed, p50, p99] = times.map(Duration::from_secs_f64);
            Ok(Measurement { requests, elapsed, p50, p99 })
        })?;
        table::row(&format!("GET P{pipeline}"), &summaries);
    }
    report!();
    Ok(())
}
