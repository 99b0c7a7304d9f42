//! Bootstraps a large cluster with default settings, kills a leader, moves slots, and then kills and
//! restarts all its nodes at once.
//!
//! `NODES` sets the size (default 99, a multiple of three). `TLS_CLUSTER=no` runs without bus TLS.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quoris_tests::binaries;
use quoris_tests::client::{info, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;

use crate::page::report;
use crate::servers::{RedisCluster, cpu_time_of};

/// Enough keys to reach every shard.
const KEYS_PER_NODE: usize = 10;
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(5);

/// Prints the durations, and fails if the cluster does not serve or has lost a key.
pub fn run() -> Result<()> {
    let count: usize = std::env::var("NODES").map_or(Ok(99), |count| count.parse())?;
    let tls = std::env::var("TLS_CLUSTER").ok();
    let arguments: Vec<_> = tls.iter().flat_map(|tls| ["--tls-cluster", tls]).collect();
    let mut nodes: Vec<_> = (0..count).map(|_| Node::start(&arguments)).collect();
    report!("### {count} nodes in shards of three\n\n| step | result |\n|---|---|");

    let addresses: Vec<_> = nodes.iter().map(|node| node.address().to_string()).collect();
    let mut create = vec!["create", "--yes", "--replicas", "2", "--timeout", "300"];
    create.extend(addresses.iter().map(String::as_str));
    let started = Instant::now();
    // It can take longer than `cli` waits.
    let output = Command::new(binaries::cli()).args(create).output()?;
    ensure!(output.status.success(), "create failed: {}", String::from_utf8_lossy(&output.stderr));
    report!("| `cluster-cli create` returns | {:.1?} |", started.elapsed());
    on_every_key(&nodes, "SET {} before", "OK")?;
    report!("| every shard has accepted a write | {:.1?} |", started.elapsed());
    report!("| CPU of all nodes when idle | {:.2} cores |", idle_cores(|| cpu_time(&nodes)));

    let is_leader = |node: &&mut Node| {
        info::<String>(node.address(), "role").is_some_and(|role| role == "master")
    };
    let leader = nodes.iter_mut().skip(1).find(is_leader).context("no node leads")?;
    leader.kill();
    let started = Instant::now();
    on_every_key(&nodes, "SET {} before", "OK")?;
    report!(
        "| every shard has accepted a write after a leader was killed | {:.1?} |",
        started.elapsed()
    );
    nodes.iter_mut().filter(|node| node.pid().is_none()).for_each(Node::restart);

    let started = Instant::now();
    let output =
        cli(&["reshard", "--yes", "--node", &addresses[0], "--to", "B", "--slots", "8000-9999"]);
    ensure!(output.code == Some(0), "reshard failed: {}", output.stderr);
    report!("| `cluster-cli reshard` has moved 2,000 slots | {:.1?} |", started.elapsed());

    nodes.iter_mut().for_each(Node::kill);
    let started = Instant::now();
    thread::scope(|scope| {
        for node in &mut nodes {
            scope.spawn(|| node.restart());
        }
    });
    on_every_key(&nodes, "GET {}", "before")?;
    on_every_key(&nodes, "SET {} after", "OK")?;
    report!("| every shard serves after a restart of all nodes | {:.1?} |", started.elapsed());
    retry("`check`", || {
        let checked = cli(&["check", &addresses[0]]);
        ensure!(checked.code == Some(0), "{}{}", checked.stdout, checked.stderr);
        Ok(())
    })?;
    report!("| `cluster-cli check` passes after the restart | {:.1?} |\n", started.elapsed());
    Ok(())
}

/// Runs `template` for each key, following one redirection, until the reply is `expected`.
fn on_every_key(nodes: &[Node], template: &str, expected: &str) -> Result<()> {
    for (number, node) in nodes
        .iter()
        .filter(|node| node.pid().is_some())
        .cycle()
        .take(nodes.len() * KEYS_PER_NODE)
        .enumerate()
    {
        let command = template.replace("{}", &format!("key:{number}"));
        retry(&command, || {
            let mut reply = text(&query(node.address(), &command)?);
            if let Some((_, target)) =
                reply.strip_prefix("MOVED ").and_then(|rest| rest.split_once(' '))
            {
                reply = text(&query(target.parse()?, &command)?);
            }
            ensure!(reply == expected, "unexpected reply {reply:?}");
            Ok(())
        })?;
    }
    Ok(())
}

fn retry(operation: &str, attempt: impl Fn() -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let result = attempt();
        if result.is_ok() || Instant::now() >= deadline {
            return result.with_context(|| format!("{operation} keeps failing"));
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Compares the CPU usage of idle clusters with that of Redis Cluster.
pub fn idle() -> Result<()> {
    report!("### CPU usage of an idle cluster in shards of three\n");
    report!("| nodes | Quoris | Redis | ratio |\n|---|---|---|---|");
    for count in [9, 30] {
        let quoris = {
            let cluster = Cluster::start(count / 3, 3, &[]);
            idle_cores(|| cpu_time(&cluster.nodes))
        };
        let redis = RedisCluster::start(count, /* replicas */ 2);
        let redis = idle_cores(|| redis.cpu_time());
        report!("| {count} | {quoris:.3} cores | {redis:.3} cores | **{:.1}×** |", quoris / redis);
    }
    report!();
    Ok(())
}

fn cpu_time(nodes: &[Node]) -> Duration {
    nodes.iter().filter_map(Node::pid).map(cpu_time_of).sum()
}

/// Lets a new cluster settle, and measures the growth of `cpu_time` in cores.
fn idle_cores(cpu_time: impl Fn() -> Duration) -> f64 {
    thread::sleep(Duration::from_secs(7));
    let (before, started) = (cpu_time(), Instant::now());
    thread::sleep(Duration::from_secs(8));
    cpu_time().saturating_sub(before).div_duration_f64(started.elapsed())
}
