//! The overhead of optional features: TLS compared with Redis, and ACL rules and a Redis replica
//! compared with a node without them.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quoris_tests::certificates::Authority;
use quoris_tests::oracle::Redis;
use quoris_tests::ports::free_port;
use quoris_tests::wire::{ask, info, say, text};
use quoris_tests::{tool, wait};
use tempfile::TempDir;

use crate::load::{Kind, Load, Measured, populate};
use crate::servers::{self, Durability, Server};
use crate::{Effort, table};

const KEYS: u64 = 100_000;
const TWENTY_RULES: &str = "resetkeys resetchannels -@all +@read +@write +@connection +@admin +info \
     -keys -flushall -flushdb -sort -debug &news:* &chat:* ~cart:* ~user:* %R~shared:* ~job:* ~key:*";

/// Runs the benchmarks and prints their tables.
pub fn run(effort: Effort) -> Result<()> {
    servers::pin_load();
    tls(effort)?;
    table::head_beside("With a feature and without, at pipeline 16", "without");
    let [with, without] = [(); 2].map(|()| servers::quoris(Durability::Memory));
    let duel = |case, kind| {
        let load = Load { kind, connections: 50, pipeline: 16, value_bytes: 3, keys: KEYS };
        table::duel(&with, &without, &load, effort).map(|figures| table::row(case, &figures))
    };
    populate(with.address, KEYS, 3)?;
    populate(without.address, KEYS, 3)?;
    order(&with, &format!("ACL SETUSER default {TWENTY_RULES}"))?;
    duel("GET by a user with 20 rules", Kind::Get)?;
    order(&with, "ACL SETUSER default allkeys allchannels +@all")?;
    // The replica shares a core with the load generator, so only the CPU time is meaningful.
    let replica = Redis::start(&["--replicaof", "127.0.0.1", &with.address.port().to_string()]);
    wait::until("the replica is online", || {
        info::<String>(replica.address(), "master_link_status").filter(|status| status == "up")
    });
    duel("SET with a Redis replica attached", Kind::Set)?;
    servers::unpin_load();
    println!();
    Ok(())
}

fn order(server: &Server, line: &str) -> Result<()> {
    let answer = say(server.address, line);
    ensure!(answer == "OK", "{line}: {answer}");
    Ok(())
}

fn tls(effort: Effort) -> Result<()> {
    table::head("TLS, measured with redis-benchmark");
    let (dir, identity) = (TempDir::new()?, Authority::new("bench").issue("server"));
    let file = dir.path().join("server.pem");
    fs::write(&file, identity.certificate + &identity.key)?;
    let (ours, theirs) = (servers::quoris(Durability::Memory), servers::redis(Durability::Memory)?);
    for server in [&ours, &theirs] {
        populate(server.address, KEYS, 3)?;
        let files = format!("tls-cert-file {0} tls-key-file {0}", file.display());
        order(server, &format!("CONFIG SET tls-auth-clients no {files} tls-port {}", free_port()))?;
    }
    for (pipeline, requests) in [(1, 150_000), (16, 1_500_000)] {
        let figures = table::duel_of(&ours, &theirs, effort, |address| {
            let port = text(&ask(address, "CONFIG GET tls-port")?.as_slice().context("a pair")?[1]);
            let line = format!(
                "--tls --insecure --csv -t get -p {port} -r {KEYS} -P {pipeline} -n {requests}"
            );
            let told =
                tool::run("redis-benchmark", &line.split(' ').collect::<Vec<_>>(), "").success();
            let cells: Vec<f64> = told.split('"').filter_map(|cell| cell.parse().ok()).collect();
            let [rate, _, _, p50, _, p99, _] = cells[..].try_into()?;
            // `compare_with` assumes that one sixth of each round is warm-up.
            let requests = requests * 5 / 6;
            let times = [requests as f64 / rate, p50 / 1000.0, p99 / 1000.0];
            let [elapsed, p50, p99] = times.map(Duration::from_secs_f64);
            Ok(Measured { requests, elapsed, p50, p99 })
        })?;
        table::row(&format!("GET P{pipeline}"), &figures);
    }
    println!();
    Ok(())
}
