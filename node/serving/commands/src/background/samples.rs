//! Periodically records the node's main metrics in its event log.

use std::rc::Rc;

use quoris_env::event_log::{Query, QueryKind, SAMPLE_PERIOD, Sample};
use quoris_types::LogIndex;
use quoris_types::latency::{Latencies, Stage};
use tokio::time::{MissedTickBehavior, interval};

use crate::server::Server;

/// Takes samples for as long as the node runs.
pub(crate) async fn run(server: Rc<Server>) {
    if !server.event_log.is_enabled() {
        return;
    }
    measure_baseline_memory(&server).await;
    let mut ticker = interval(SAMPLE_PERIOD);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker.tick().await;
    let mut previous = Counters::collect(&server);
    loop {
        ticker.tick().await;
        let current = Counters::collect(&server);
        server.event_log.record_sample(build_sample(&server, &previous, &current));
        previous = current;
    }
}

/// Measures the memory again once the event log's database is open, which maps about 50 MB. The
/// baseline is kept if the key count changed in the meantime.
async fn measure_baseline_memory(server: &Server) {
    let key_count = server.shard.key_count();
    let empty_query = Query { kind: QueryKind::Events, since_ms: 0, count: 0 };
    let is_open = server.event_log.read(empty_query).await.is_ok();
    server.shard.remeasure_memory();
    if is_open && server.shard.key_count() == key_count {
        server.gateway.instruments.memory_baseline.set(
            server.gateway.instruments.measure_memory(server.gateway.clock.unix_ms()).allocated,
        );
    }
}

/// Counters that only increase, except on `CONFIG RESETSTAT`.
struct Counters {
    commands: u64,
    bytes_in: u64,
    bytes_out: u64,
    hits: u64,
    misses: u64,
    latencies: Latencies,
}

impl Counters {
    fn collect(server: &Server) -> Self {
        let stats = &server.gateway.stats;
        let engine = server.shard.engine_stats();
        Counters {
            commands: stats.commands_processed.get(),
            bytes_in: stats.bytes_in.get(),
            bytes_out: stats.bytes_out.get(),
            hits: engine.hits,
            misses: engine.misses,
            latencies: server.latencies(),
        }
    }
}

fn build_sample(server: &Server, before: &Counters, now: &Counters) -> Sample {
    let latencies = now.latencies.since(&before.latencies);
    let p99 = |stage: Stage| latencies[stage].percentile(0.99);
    let rate = |before: u64, now: u64| now.saturating_sub(before) / SAMPLE_PERIOD.as_secs();
    Sample {
        commands_per_second: rate(before.commands, now.commands),
        bytes_in_per_second: rate(before.bytes_in, now.bytes_in),
        bytes_out_per_second: rate(before.bytes_out, now.bytes_out),
        memory_bytes: server
            .gateway
            .instruments
            .measure_memory(server.gateway.clock.unix_ms())
            .allocated,
        keys: server.shard.key_count() as u64,
        clients: server.gateway.clients.len() as u64,
        lag_entries: replication_lag(server),
        hits_per_second: rate(before.hits, now.hits),
        misses_per_second: rate(before.misses, now.misses),
        latency_p50_ns: latencies[Stage::Request].percentile(0.5),
        latency_p99_ns: p99(Stage::Request),
        latency_p999_ns: latencies[Stage::Request].percentile(0.999),
        forward_p99_ns: p99(Stage::Forward),
        wait_p99_ns: p99(Stage::Wait),
        replicate_p99_ns: p99(Stage::Replicate),
        sync_p99_ns: p99(Stage::Sync),
        apply_p99_ns: p99(Stage::Apply),
    }
}

/// In log entries: how far the slowest follower is behind on a leader, otherwise how many committed
/// entries are not yet applied.
fn replication_lag(server: &Server) -> u64 {
    let mut status = server.shard.group().status();
    status.replicated.retain(|node, _| !server.gateway.cluster.view.is_distant(*node));
    let slowest = status
        .replicated
        .values()
        .map(|position| LogIndex::after(position.map(|position| position.index)))
        .min();
    if let Some(slowest) = slowest {
        return LogIndex::after(status.last_index).entries_since(slowest);
    }
    let [committed, applied] = [status.committed, status.applied]
        .map(|position| LogIndex::after(position.map(|position| position.index)));
    committed.entries_since(applied)
}
