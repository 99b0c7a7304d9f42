//! Change feeds: their cost for writers, the delay of a record, and a mass expiry.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quoris_resp::{Reply, encode_command};
use quoris_tests::client::{RespConnection, query, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;

use crate::load::{self, Load, Measurement, RequestKind};
use crate::page::report;
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, table};

const STREAM: &str = "changes";

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions) -> Result<()> {
    table::header_against(
        "`SET` P16 with a feed of all keys and their values",
        ["with", "without"],
    );
    servers::pin_load();
    compare_writes("one node", || servers::quoris_gateway(Durability::Memory), options)?;
    servers::unpin_load();
    compare_writes("three shards", || servers::quoris_sharded(Durability::Memory), options)?;
    report!();
    measure_delay(options)?;
    expire_at_once(if options.quick { 100_000 } else { 1_000_000 })
}

fn create_feed(address: SocketAddr, options: &str) -> Result<()> {
    for line in
        [format!("FEED.CREATE all {STREAM} {options}"), format!("XGROUP CREATE {STREAM} g 0")]
    {
        let reply = query_text(address, &line);
        ensure!(reply == "OK", "{line}: {reply}");
    }
    Ok(())
}

/// The group skips its records, so that the figures leave out the cost of reading a stream.
fn compare_writes(case: &str, start: impl Fn() -> Server, options: BenchOptions) -> Result<()> {
    let (with_feed, without_feed, is_done) = (start(), start(), AtomicBool::new(false));
    let address = with_feed.address;
    create_feed(address, "VALUES")?;
    let kind = RequestKind::Set;
    let load = Load { kind, connections: 50, pipeline: 16, value_bytes: 3, keys: 100_000 };
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                query_text(address, &format!("XGROUP SETID {STREAM} g $"));
                thread::sleep(Duration::from_millis(50));
            }
        });
        let summaries = table::compare(&with_feed, &without_feed, &load, options);
        is_done.store(true, Ordering::Relaxed);
        summaries.map(|summaries| table::row(case, &summaries))
    })
}

/// Waits for records, and returns their number.
fn consume(consumer: &mut RespConnection) -> Result<usize> {
    let read = format!("XREADGROUP GROUP g c COUNT 5000 BLOCK 20000 NOACK STREAMS {STREAM} >");
    let reply = consumer.call(&read.split(' ').collect::<Vec<_>>())?;
    let records = reply.as_slice().and_then(|streams| streams[0].as_slice()?[1].as_slice());
    records.map(<[Reply]>::len).with_context(|| format!("no record has arrived: {reply:?}"))
}

fn measure_delay(options: BenchOptions) -> Result<()> {
    let arguments = servers::stable_leader_arguments(Durability::Always);
    let nodes = (0..9).map(|_| Node::start_gateway(&arguments)).collect();
    let cluster = Cluster::bootstrap(3, nodes);
    let address = cluster.nodes[0].standalone_address();
    create_feed(address, "VALUES")?;
    let mut client = RespConnection::connect(address)?;
    let (start, mut delays_us) = (Instant::now(), Vec::new());
    while start.elapsed() < Duration::from_millis(options.rounds as u64 * options.round_ms) {
        client.call(&["SET", &format!("key:{}", delays_us.len()), "1"])?;
        let written_at = Instant::now();
        ensure!(consume(&mut client)? == 1, "one write has made several records");
        delays_us.push(written_at.elapsed().as_micros() as u32);
    }
    let Measurement { p50, p99, .. } = Measurement::new(0, start.elapsed(), &mut delays_us);
    report!(
        "On three shards of three nodes with default settings, `XREADGROUP` returns a record {p50:.1?} \
         after the reply to its write, and **{p99:.1?}** at the 99th percentile.\n"
    );
    Ok(())
}

fn expire_at_once(key_count: u64) -> Result<()> {
    let server = servers::quoris_sharded(Durability::Memory);
    create_feed(server.address, "VALUES EVENTS expired")?;
    let now = query(server.address, "TIME")?;
    let now_s: u64 = now.as_slice().and_then(|it| it[0].as_str()?.parse().ok()).context("TIME")?;
    let (start, lead) = (Instant::now(), Duration::from_secs(2 + key_count / 100_000));
    let expires_at = (now_s + lead.as_secs()).to_string();
    load::fill(server.address, key_count, |out, number| {
        let key = format!("key:{number}");
        encode_command(out, ["SET", &key, "1", "EXAT", &expires_at].map(str::as_bytes).into_iter());
    })?;
    ensure!(start.elapsed() + Duration::from_secs(1) < lead, "the keys expired during the load");
    let mut consumer = RespConnection::connect(server.address)?;
    let mut record_count = consume(&mut consumer)?;
    let first_at = Instant::now();
    while record_count < key_count as usize {
        record_count += consume(&mut consumer)?;
    }
    ensure!(record_count == key_count as usize, "{record_count} records of {key_count} keys");
    let elapsed = first_at.elapsed();
    report!(
        "When {key_count} keys expire at once, a consumer has all records after {elapsed:.1?}.\n"
    );
    Ok(())
}
