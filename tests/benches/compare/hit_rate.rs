//! Cache hit ratio at `maxmemory` with cache-aside clients, which `GET` a key and `SET` it on a
//! miss.
//!
//! All servers receive the same requests at the same time. The rate is capped because the LRU clock
//! has a resolution of one second.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quoris_client::{BlockingConnection, NO_LIMIT};
use quoris_resp::Reply;
use quoris_tests::cluster::Cluster;

use crate::BenchOptions;
use crate::eviction::set_maxmemory;
use crate::page::report;
use crate::requests::{PaddedNumber, request};
use crate::servers::{self, Durability, quoris_arguments};
use crate::traces::{CacheRequest, Trace, Traces};

/// The memory available for data, on top of what an empty server uses. It fits at most a fifth of
/// the keys.
const DATA_BYTES: u64 = 32 << 20;
const VALUE_BYTES: usize = 900;
const PIPELINE: usize = 100;
/// The request rate per server.
const REQUESTS_PER_SECOND: usize = 30_000;

const POLICIES: [&str; 3] = ["allkeys-lru", "allkeys-lfu", "allkeys-lrm"];

/// Runs the benchmark and prints its table.
pub fn run(options: BenchOptions) -> Result<()> {
    report!("### Cache hit rate at `maxmemory` for identical request sequences\n");
    report!("| workload | policy | Quoris | Redis | difference (percentage points) |");
    report!("|---|---|---|---|---|");
    let traces = Traces::new();
    let seconds = if options.quick { 10 } else { 30 };
    for trace in traces.all() {
        let (mut servers, mut clients) = (Vec::new(), Vec::new());
        for policy in POLICIES {
            for server in [servers::quoris_unpinned(Durability::Memory), servers::redis_unpinned()?]
            {
                let maxmemory = set_maxmemory(server.address, DATA_BYTES, policy);
                // If a server rejects the policy, its error is printed instead of a result.
                clients.push(maxmemory.and_then(|_| Client::connect(server.address)));
                servers.push(server);
            }
        }
        replay_trace(trace, &mut clients, seconds)?;
        for (policy, pair) in POLICIES.iter().zip(clients.chunks(2)) {
            let ratios = [&pair[0], &pair[1]].map(|client| client.as_ref().map(Client::hit_ratio));
            match ratios {
                [Ok(quoris), Ok(redis)] => report!(
                    "| {} | {policy} | {quoris:.1} % | {redis:.1} % | **{:+.1}** |",
                    trace.name,
                    quoris - redis
                ),
                [Err(error), _] | [_, Err(error)] => {
                    report!("| {} | {policy} | {error} | | |", trace.name);
                }
            }
        }
    }
    report!();
    Ok(())
}

/// Sends a trace to all servers. The first half is warm-up and is not counted.
fn replay_trace(
    mut trace: Trace<'_>,
    clients: &mut [Result<Client>],
    seconds: usize,
) -> Result<()> {
    let batches = seconds * REQUESTS_PER_SECOND / PIPELINE;
    let started = Instant::now();
    for number in 0..batches {
        if number == batches / 2 {
            clients.iter_mut().flatten().for_each(Client::reset_counters);
        }
        let batch: Vec<CacheRequest> = (0..PIPELINE).map(|_| trace.next()).collect();
        clients.iter_mut().flatten().try_for_each(|client| client.send_batch(&batch))?;
        clients.iter_mut().flatten().try_for_each(Client::set_missing)?;
        clients.iter_mut().flatten().try_for_each(Client::wait_for_sets)?;
        sleep_until_next_batch(started, number);
    }
    Ok(())
}

/// Sleeps until the batch after batch `number` is due.
fn sleep_until_next_batch(started: Instant, number: usize) {
    let due =
        Duration::from_secs_f64(((number + 1) * PIPELINE) as f64 / REQUESTS_PER_SECOND as f64);
    thread::sleep(due.saturating_sub(started.elapsed()));
}

/// Kills the leader of a three-node shard and compares the hit ratio before and after.
pub fn across_failover(options: BenchOptions) -> Result<()> {
    report!("### Cache hit rate when the leader of three nodes is killed\n");
    report!(
        "| policy | before | first second after | first ten seconds after | \
         change over ten seconds (percentage points) |"
    );
    report!("|---|---|---|---|---|");
    let traces = Traces::new();
    for policy in &POLICIES[..2] {
        let mut cluster = Cluster::start(1, 3, &quoris_arguments(Durability::Memory));
        for address in cluster.addresses() {
            set_maxmemory(address, DATA_BYTES, policy)?;
        }
        let mut trace = traces.zipf();
        let leader = cluster.leaders()[0];
        let mut client = Client::connect(cluster.nodes[leader].address())?;
        let mut measure = |client: &mut Client, seconds: usize| -> Result<f64> {
            client.reset_counters();
            let started = Instant::now();
            for number in 0..seconds * REQUESTS_PER_SECOND / PIPELINE {
                let batch: Vec<CacheRequest> = (0..PIPELINE).map(|_| trace.next()).collect();
                client.send_batch(&batch)?;
                client.set_missing()?;
                client.wait_for_sets()?;
                sleep_until_next_batch(started, number);
            }
            Ok(client.hit_ratio())
        };
        measure(&mut client, if options.quick { 10 } else { 20 })?;
        let before = measure(&mut client, 10)?;
        cluster.nodes[leader].kill();
        let successor = quoris_tests::wait::until("another node is the leader", || {
            let others =
                cluster.addresses().into_iter().enumerate().filter(|(index, _)| *index != leader);
            others.map(|(_, address)| address).find(|address| accepts_writes(*address))
        });
        let mut client = Client::connect(successor)?;
        let first_second = measure(&mut client, 1)?;
        let next_nine_seconds = measure(&mut client, 9)?;
        let after = (first_second + next_nine_seconds * 9.0) / 10.0;
        report!(
            "| {policy} | {before:.1} % | {first_second:.1} % | {after:.1} % | **{:+.1}** |",
            after - before
        );
    }
    report!();
    Ok(())
}

fn accepts_writes(address: SocketAddr) -> bool {
    let reply = quoris_tests::client::query(address, "SET leader:probe 1");
    matches!(reply, Ok(Reply::Simple(_)))
}

/// A reply that the client is waiting for.
#[derive(Clone, Copy, Debug)]
enum ExpectedReply {
    /// The reply to a `GET`.
    Get(CacheRequest),
    /// The reply to a `SET`.
    Set,
}

/// A cache-aside client.
struct Client {
    connection: BlockingConnection<TcpStream>,
    out: Vec<u8>,
    expected_replies: VecDeque<ExpectedReply>,
    value: String,
    lookups: u64,
    hits: u64,
}

impl Client {
    fn connect(address: SocketAddr) -> Result<Client> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Client {
            connection: BlockingConnection::new(stream, NO_LIMIT),
            out: Vec::new(),
            expected_replies: VecDeque::new(),
            value: "x".repeat(VALUE_BYTES),
            lookups: 0,
            hits: 0,
        })
    }

    fn reset_counters(&mut self) {
        (self.lookups, self.hits) = (0, 0);
    }

    /// Returns the hit ratio in percent.
    fn hit_ratio(&self) -> f64 {
        self.hits as f64 * 100.0 / self.lookups as f64
    }

    fn send_batch(&mut self, batch: &[CacheRequest]) -> Result<()> {
        for request in batch {
            if request.is_write {
                self.queue_set(request.key);
            } else {
                request!(&mut self.out, "GET", key(request.key));
                self.expected_replies.push_back(ExpectedReply::Get(*request));
            }
        }
        self.flush()
    }

    /// Reads the replies and sets the keys that missed.
    fn set_missing(&mut self) -> Result<()> {
        let missing = self.read_replies()?;
        missing.into_iter().for_each(|key| self.queue_set(key));
        self.flush()
    }

    /// Waits for the outstanding `SET` replies.
    fn wait_for_sets(&mut self) -> Result<()> {
        self.read_replies().map(drop)
    }

    fn queue_set(&mut self, number: u64) {
        request!(&mut self.out, "SET", key(number), self.value.as_str());
        self.expected_replies.push_back(ExpectedReply::Set);
    }

    fn flush(&mut self) -> Result<()> {
        self.connection.send_raw(&self.out)?;
        self.out.clear();
        Ok(())
    }

    /// Reads all outstanding replies and returns the keys that missed.
    fn read_replies(&mut self) -> Result<Vec<u64>> {
        let mut missing = Vec::new();
        while let Some(expected) = self.expected_replies.pop_front() {
            let reply = self.connection.receive().context("read a reply")?;
            if let Some(error) = reply.as_error() {
                bail!("the server replied {error}");
            }
            if let ExpectedReply::Get(request) = expected {
                let is_hit = reply.as_bytes().is_some();
                if !is_hit {
                    missing.push(request.key);
                }
                self.lookups += u64::from(request.counts_toward_hit_ratio);
                self.hits += u64::from(request.counts_toward_hit_ratio && is_hit);
            }
        }
        Ok(missing)
    }
}

fn key(number: u64) -> PaddedNumber {
    PaddedNumber { prefix: "key:", number, min_digits: 12, suffix: "" }
}
