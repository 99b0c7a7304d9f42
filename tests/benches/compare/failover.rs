//! Failover time: repeatedly transfers leadership and kills the leader, and measures the outage
//! seen by a client that follows redirects.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quoris_resp::Reply;
use quoris_tests::client::{query, text};
use quoris_tests::cluster::Cluster;

use crate::BenchOptions;
use crate::page::report;
use crate::servers::{Durability, quoris_arguments};

/// Prints the distribution of outages, and fails if an acknowledged write is missing.
pub fn run(options: BenchOptions) -> Result<()> {
    let rounds = if options.quick { 5 } else { 20 };
    let mut cluster = Cluster::start(1, 3, &quoris_arguments(Durability::Always));
    let addresses = cluster.addresses();
    let mut writer = Writer { addresses, current: 0, written: 0, rejected: 0 };
    let transfer_outages: Result<Vec<_>> =
        (0..rounds).map(|_| transfer_leadership(&mut writer)).collect();
    let rejected = writer.rejected;
    report("`CLUSTER FAILOVER`", transfer_outages?, &writer)?;
    report!("Writes rejected with an error other than `MOVED`: {rejected}\n");
    let kill_outages: Result<Vec<_>> =
        (0..rounds).map(|_| kill_leader(&mut cluster, &mut writer)).collect();
    report("`kill -9` of the leader", kill_outages?, &writer)
}

/// Runs `CLUSTER FAILOVER` on a follower and returns the longest gap between successful writes.
fn transfer_leadership(writer: &mut Writer) -> Result<Duration> {
    for _ in 0..100 {
        writer.write_until_ok()?;
    }
    let (old_leader, mut longest, mut last_write) =
        (writer.current, Duration::ZERO, Instant::now());
    let successor = writer.addresses[(old_leader + 1) % writer.addresses.len()];
    let reply = text(&query(successor, "CLUSTER FAILOVER")?);
    ensure!(reply == "OK", "{reply}");
    while writer.current == old_leader {
        writer.write_until_ok()?;
        longest = longest.max(last_write.elapsed());
        last_write = Instant::now();
    }
    Ok(longest)
}

/// Kills the leader and returns the time until the next successful write.
fn kill_leader(cluster: &mut Cluster, writer: &mut Writer) -> Result<Duration> {
    for _ in 0..100 {
        writer.write_until_ok()?;
    }
    let leader = writer.current;
    let started = Instant::now();
    cluster.nodes[leader].kill();
    writer.write_until_ok()?;
    let outage = started.elapsed();
    cluster.nodes[leader].restart();
    cluster.wait_until_healthy();
    Ok(outage)
}

fn report(title: &str, mut outages: Vec<Duration>, writer: &Writer) -> Result<()> {
    let missing = writer.count_missing()?;
    ensure!(missing == 0, "{missing} acknowledged writes are missing");
    outages.sort_unstable();
    let rounds = outages.len();
    report!(
        "### Write outage after {title}: {rounds} rounds, {} writes acknowledged\n",
        writer.written
    );
    report!("| min | median | max | acknowledged writes lost |\n|---|---|---|---|");
    report!(
        "| {} ms | **{} ms** | {} ms | {missing} |\n",
        outages[0].as_millis(),
        outages[rounds / 2].as_millis(),
        outages[rounds - 1].as_millis()
    );
    Ok(())
}

/// Writes sequentially numbered keys to the current leader.
struct Writer {
    addresses: Vec<SocketAddr>,
    /// The index in `addresses` of the node that receives the next write.
    current: usize,
    /// The number of acknowledged writes, which is also the number of the next key.
    written: u64,
    /// The number of writes rejected with an error other than `MOVED`.
    rejected: u64,
}

impl Writer {
    /// Writes the next key, retrying for up to 30 seconds.
    fn write_until_ok(&mut self) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(30);
        while Instant::now() < deadline {
            let command = format!("SET key:{} {}", self.written, self.written);
            match query(self.addresses[self.current], &command) {
                Ok(Reply::Simple(_)) => {
                    self.written += 1;
                    return Ok(());
                }
                Ok(reply) => self.follow_redirect(&text(&reply)),
                Err(_) => self.current = (self.current + 1) % self.addresses.len(),
            }
        }
        bail!("no write succeeded for thirty seconds")
    }

    fn follow_redirect(&mut self, reply: &str) {
        let target = reply.strip_prefix("MOVED ").and_then(|rest| rest.split_whitespace().nth(1));
        self.rejected += u64::from(target.is_none());
        let target_index = target.and_then(|target| {
            self.addresses.iter().position(|address| address.to_string() == target)
        });
        self.current = target_index.unwrap_or((self.current + 1) % self.addresses.len());
    }

    /// Counts the acknowledged keys that are missing on the leader.
    fn count_missing(&self) -> Result<u64> {
        let mut missing = 0;
        for key in 0..self.written {
            let reply = query(self.addresses[self.current], &format!("GET key:{key}"))?;
            let value = reply.as_bytes().context("an acknowledged key has no value")?;
            missing += u64::from(value != key.to_string().as_bytes());
        }
        Ok(missing)
    }
}
