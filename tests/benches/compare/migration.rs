//! Slot migration: moves a quarter of the slots between two shards under write load, using
//! `cluster-cli` for Quoris and `redis-cli` for Redis Cluster. Measures throughput and client
//! latency.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quoris_engine::Slot;
use quoris_resp::Reply;
use quoris_tests::binaries;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;

use crate::BenchOptions;
use crate::page::report;
use crate::servers::{Durability, RedisCluster, quoris_arguments};
use crate::steady::{Sample, percentile};

const VALUE_BYTES: usize = 16 * 1024;
/// The number of migrated slots. The first of three shards owns all of them.
const SLOTS: u16 = 4096;
const CLIENTS: usize = 4;
/// The interval between two writes of a client.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    let keys = if options.quick { 1 << 14 } else { 1 << 16 };
    let megabytes = (keys as usize * VALUE_BYTES) >> 20;
    report!("### Migrating a quarter of {megabytes} MB between two shards under write load\n");
    report!("Write latencies are before → during the migration.\n");
    report!("| server | MB/s | p50 | p99 | max | errors |\n|---|---|---|---|---|---|");
    let quoris = Cluster::start(3, 1, &quoris_arguments(Durability::Memory));
    let addresses = quoris.addresses();
    measure_reshard("Quoris", &addresses, keys, &|| {
        let mut command = Command::new(binaries::cli());
        let [from, to] = [addresses[0].to_string(), addresses[1].to_string()];
        command.args(["reshard", "--yes", "--node", &from, "--to", &to]);
        command.args(["--slots", &format!("0-{}", SLOTS - 1)]);
        command
    })?;
    drop(quoris);
    let redis = RedisCluster::start(3, /* replicas */ 0);
    let ids: Result<Vec<String>> =
        redis.addresses.iter().map(|node| Ok(text(&query(*node, "CLUSTER MYID")?))).collect();
    let ids = ids?;
    measure_reshard("Redis", &redis.addresses, keys, &|| {
        let mut command = Command::new("redis-cli");
        command.args(["--cluster", "reshard", &redis.addresses[0].to_string(), "--cluster-yes"]);
        command.args(["--cluster-from", &ids[0], "--cluster-to", &ids[1]]);
        command.args(["--cluster-slots", &SLOTS.to_string()]);
        command
    })?;
    report!();
    Ok(())
}

/// Fills a cluster, runs the reshard command under write load, and prints the table row.
fn measure_reshard(
    name: &str,
    nodes: &[SocketAddr],
    keys: u64,
    reshard_command: &dyn Fn() -> Command,
) -> Result<()> {
    let mut client = Client::new(nodes[0]);
    for key in 0..keys {
        let reply_text = client.set(&key_of(key))?;
        ensure!(reply_text == "OK", "filling: {reply_text}");
    }
    let migrating_keys: Vec<String> =
        (0..keys).map(key_of).filter(|key| Slot::of_key(key.as_bytes()).number() < SLOTS).collect();
    let (migrating_keys, stop) = (Arc::new(migrating_keys), Arc::new(AtomicBool::new(false)));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|first| {
            let (migrating_keys, stop, node) = (migrating_keys.clone(), stop.clone(), nodes[0]);
            thread::spawn(move || write_until_stopped(node, &migrating_keys, first, &stop))
        })
        .collect();
    thread::sleep(Duration::from_secs(1));
    let baseline_start = Instant::now();
    thread::sleep(Duration::from_secs(5));
    let started = Instant::now();
    let output = reshard_command().stdin(Stdio::null()).output().context("start the tool")?;
    let finished_at = Instant::now();
    thread::sleep(Duration::from_millis(200));
    stop.store(true, Ordering::Relaxed);
    let (mut samples, mut errors) = (Vec::new(), 0);
    for client in clients {
        let (client_samples, client_errors) = client.join().expect("a client does not panic")?;
        samples.extend(client_samples);
        errors += client_errors;
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "resharding failed: {stderr}");
    let cell = |quantile| {
        let latency_ms = |range| percentile(&samples, range, quantile).as_secs_f64() * 1000.0;
        format!(
            "{:.2} → {:.2} ms",
            latency_ms([baseline_start, started]),
            latency_ms([started, finished_at])
        )
    };
    let megabytes = (migrating_keys.len() * VALUE_BYTES) as f64 / f64::from(1 << 20);
    report!(
        "| {name} | {:.0} | {} | {} | {} | {errors} |",
        megabytes / (finished_at - started).as_secs_f64(),
        cell(0.5),
        cell(0.99),
        cell(1.0)
    );
    Ok(())
}

fn key_of(number: u64) -> String {
    format!("key:{number:012}")
}

/// Writes until `stop` is set. Returns the latency samples and the number of errors.
fn write_until_stopped(
    node: SocketAddr,
    keys: &[String],
    first: usize,
    stop: &AtomicBool,
) -> Result<(Vec<Sample>, u64)> {
    let mut client = Client::new(node);
    let (mut samples, mut errors, mut due) = (Vec::new(), 0, Instant::now());
    for key in keys.iter().cycle().skip(first * keys.len() / CLIENTS) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        thread::sleep(due.saturating_duration_since(Instant::now()));
        errors += u64::from(client.set(key)? != "OK");
        samples.push((due, due.elapsed()));
        due += WRITE_INTERVAL;
    }
    Ok((samples, errors))
}

/// A client that follows `MOVED` and `ASK` redirects.
struct Client {
    connections: Vec<(SocketAddr, RespConnection)>,
    /// The target of the last `MOVED` redirect.
    owner: SocketAddr,
    value: String,
}

impl Client {
    fn new(owner: SocketAddr) -> Client {
        Client { connections: Vec::new(), owner, value: "x".repeat(VALUE_BYTES) }
    }

    /// Sets a key, following redirects, and returns the final reply.
    fn set(&mut self, key: &str) -> Result<String> {
        let (mut node, mut asking) = (self.owner, false);
        for _ in 0..16 {
            let value = std::mem::take(&mut self.value);
            let conn = self.connection(node)?;
            if asking {
                conn.call(&["ASKING"])?;
            }
            let reply = conn.call(&["SET", key, &value]);
            self.value = value;
            let reply_text = match reply? {
                Reply::Error(error) => error,
                reply => return Ok(text(&reply)),
            };
            let mut tokens = reply_text.split_whitespace();
            let (kind, target) = (tokens.next(), tokens.nth(1).and_then(|node| node.parse().ok()));
            match (kind, target) {
                (Some("MOVED"), Some(target)) => {
                    (self.owner, node, asking) = (target, target, false);
                }
                (Some("ASK"), Some(target)) => (node, asking) = (target, true),
                _ => return Ok(reply_text),
            }
        }
        Ok("too many redirects".to_owned())
    }

    fn connection(&mut self, node: SocketAddr) -> Result<&mut RespConnection> {
        let index = self.connections.iter().position(|(address, _)| *address == node);
        let index = if let Some(index) = index {
            index
        } else {
            self.connections.push((node, RespConnection::connect(node)?));
            self.connections.len() - 1
        };
        Ok(&mut self.connections[index].1)
    }
}
