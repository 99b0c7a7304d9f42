//! The `INFO` values as metrics for Prometheus and OpenTelemetry.
//!
//! Metrics use the names of `redis_exporter`, so existing dashboards and alerts keep working.
//! Quoris-specific metrics start with `quoris_`.

mod definitions;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_gateway::{CommandStats, host_and_port};
use quoris_shard::KeyCount;
use quoris_topology::Site;
use quoris_topology::format::Liveness;
use quoris_types::LogIndex;
use quoris_types::latency::{Histogram, Stage};

use self::definitions::{
    BACKGROUND_STEP_MAX, BACKGROUND_TASK_TIME, CALLS, CERTIFICATE_EXPIRY, CLUSTER_FIELDS,
    COMMAND_DURATION, DB_EXPIRING, DB_KEYS, ERRORS, FAILED, FEED_BLOCKED, FEED_DROPPED,
    FEED_OUTBOX, FEED_STREAM, FEED_STREAM_MAX, FIELDS, FOLLOWER_LAG, FOLLOWER_UP, HAS_LEADER,
    INSTANCE, IS_LEADER, LATENCIES, REJECTED, REQUEST_DURATION, STAGE_DURATION, STANDBY_LAG,
    STANDBYS_UP, UP,
};
pub use self::definitions::{Kind, Metric, all};
use super::context::InfoContext;
use super::value::FieldValue;
use super::{Field, SECTIONS};
use crate::server::Server;

/// Number of finite buckets in the command latency histogram. The bounds are powers of two in
/// microseconds, up to about one second.
const BUCKETS: usize = 21;

/// The powers of two in nanoseconds that the buckets of requests and stages cover: 4 µs to 17 s.
const OCTAVES: Range<u32> = 12..34;
/// Buckets per power of two. Prometheus interpolates within one, which for a request is off by at
/// most a quarter, and by an eighth at the median.
const REQUEST_STEPS: u64 = 4;
const STAGE_STEPS: u64 = 2;

/// One value of a metric on one node.
#[derive(Clone, Debug)]
pub struct Sample {
    pub metric: &'static Metric,
    /// Distinguishes the samples of one metric.
    pub labels: Vec<(&'static str, String)>,
    pub value: Value,
}

/// The value of a [`Sample`].
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A gauge or counter.
    Number(f64),
    /// A histogram.
    Buckets {
        /// Sum of all observations.
        sum: f64,
        /// Number of observations.
        count: u64,
        /// Upper bounds with their non-cumulative counts.
        buckets: Vec<(f64, u64)>,
    },
}

/// On a leader, returns each standby site with the number of the shard's nodes that respond there,
/// and with their least lag.
fn standby_sites(cluster: &Cluster) -> Vec<(Site, usize, Option<Duration>)> {
    let (topology, lags) = (cluster.view.topology(), cluster.standbys.lags());
    let shard = topology.shard(cluster.view.shard_id()).filter(|_| cluster.groups.is_leader());
    let Some(shard) = shard else { return Vec::new() };
    let describe = |site: &Site| {
        let nodes = topology.replicas_in(shard, site);
        let lag = nodes.clone().filter_map(|node| lags.get(&node).copied()).min();
        let up = nodes.filter(|node| cluster.monitor.health_of(*node).liveness != Liveness::Failed);
        (site.clone(), up.count(), lag)
    };
    topology
        .sites()
        .into_iter()
        .filter(|site| *site != topology.primary_site())
        .map(describe)
        .collect()
}

/// All metrics of a node.
pub(crate) fn samples(server: &Server) -> Vec<Sample> {
    let cx = InfoContext::collect(server);
    let mut samples = Vec::with_capacity(256);
    let mut add = |metric, labels: &[(&'static str, &str)], value| {
        let labels = labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        samples.push(Sample { metric, labels, value });
    };
    add(&UP, &[], Value::Number(1.0));
    let fields = field_getters();
    for (name, metric) in FIELDS {
        if let Some(value) = fields[name](&cx).and_then(|value| value.to_number()) {
            add(metric, &[], Value::Number(value));
        }
    }
    let text = |name| fields[name](&cx).map(|value| value.to_string()).unwrap_or_default();
    let label_names =
        ["role", "redis_version", "quoris_version", "redis_mode", "maxmemory_policy", "run_id"];
    let label_values = label_names.map(|name| (name, text(name)));
    let mut labels: Vec<_> =
        label_values.iter().map(|(name, value)| (*name, value.as_str())).collect();
    labels.push(("shard", server.identity.shard_id.as_str()));
    add(&INSTANCE, &labels, Value::Number(1.0));
    add(&IS_LEADER, &[], Value::Number(f64::from(u8::from(cx.is_leader))));
    let has_leader = server.gateway.cluster.raft_health().shard.has_quorum;
    add(&HAS_LEADER, &[], Value::Number(f64::from(u8::from(has_leader))));
    let summary = server.gateway.cluster.summary();
    for (value, metric) in CLUSTER_FIELDS {
        add(metric, &[], Value::Number(value(&summary)));
    }
    for follower in server.gateway.cluster.replicas().iter().filter(|_| cx.is_leader) {
        let address = host_and_port(&follower.host, follower.port);
        let label = [("follower", &*address)];
        let is_up =
            server.gateway.cluster.monitor.health_of(follower.id).liveness != Liveness::Failed;
        add(&FOLLOWER_UP, &label, Value::Number(f64::from(u8::from(is_up))));
        let log_len = LogIndex::after(cx.status.last_index);
        add(
            &FOLLOWER_LAG,
            &label,
            Value::Number(log_len.entries_since(LogIndex(follower.offset)) as f64),
        );
    }
    for (site, up_count, lag) in standby_sites(&server.gateway.cluster) {
        let label = [("site", site.as_str())];
        add(&STANDBYS_UP, &label, Value::Number(up_count as f64));
        lag.inspect(|lag| add(&STANDBY_LAG, &label, Value::Number(lag.as_secs_f64())));
    }
    if let Some(expiry_ms) = server.gateway.tls.certificate_expiry_ms() {
        add(&CERTIFICATE_EXPIRY, &[], Value::Number((expiry_ms / 1000) as f64));
    }

    let mut key_counts = server.shard.key_counts();
    if key_counts.first().is_none_or(|count| count.db != 0) {
        key_counts.insert(0, KeyCount { db: 0, keys: 0, expiring: 0 });
    }
    for KeyCount { db, keys, expiring } in key_counts {
        let label = [("db", &*format!("db{db}"))];
        add(&DB_KEYS, &label, Value::Number(keys as f64));
        add(&DB_EXPIRING, &label, Value::Number(expiring as f64));
    }
    server.gateway.stats.for_each_command(|command_index, stats| {
        let name = server.gateway.registry.entry(command_index).full_name();
        let label = [("cmd", &*name)];
        add(&CALLS, &label, Value::Number(stats.calls as f64));
        add(&COMMAND_DURATION, &label, Value::Number(stats.total_nanos as f64 / 1e9));
        add(&FAILED, &label, Value::Number(stats.failed as f64));
        add(&REJECTED, &label, Value::Number(stats.rejected as f64));
        if let Some(value) = latency_histogram(stats) {
            add(&LATENCIES, &label, value);
        }
    });
    for status in server.shard.feeds().statuses().iter().filter(|_| cx.is_leader) {
        let values = [
            (&FEED_OUTBOX, status.outbox_items as u64),
            (&FEED_BLOCKED, status.is_blocked.into()),
            (&FEED_STREAM, status.stream_bytes),
            (&FEED_STREAM_MAX, status.feed.stream_bytes_max),
            (&FEED_DROPPED, status.dropped_records),
        ];
        for (metric, value) in values {
            add(metric, &[("feed", &status.feed.name)], Value::Number(value as f64));
        }
    }
    let latencies = server.latencies();
    add(&REQUEST_DURATION, &[], duration_histogram(&latencies[Stage::Request], REQUEST_STEPS));
    for stage in Stage::PARTS {
        let label = [("stage", stage.name())];
        add(&STAGE_DURATION, &label, duration_histogram(&latencies[stage], STAGE_STEPS));
    }
    server.gateway.stats.for_each_error(|code, count| {
        add(&ERRORS, &[("err", code)], Value::Number(count as f64));
    });
    server.shard.background_stats().for_each(|name, usage| {
        let label = [("task", name)];
        add(&BACKGROUND_TASK_TIME, &label, Value::Number(usage.total_time.as_secs_f64()));
        add(&BACKGROUND_STEP_MAX, &label, Value::Number(usage.time_max.as_secs_f64()));
    });
    samples
}

/// Returns the getters of all `INFO` fields, by name.
fn field_getters() -> BTreeMap<&'static str, fn(&InfoContext<'_>) -> Option<FieldValue>> {
    let fields = SECTIONS.iter().flat_map(|section| section.fields);
    fields.map(|Field(name, value)| (*name, *value)).collect()
}

fn latency_histogram(stats: &CommandStats) -> Option<Value> {
    let latency = stats.latency.as_ref()?;
    let buckets = regroup(latency, (0..BUCKETS).map(|power| 1000 << power), 1e3);
    Some(Value::Buckets { sum: stats.total_nanos as f64 / 1e3, count: latency.count(), buckets })
}

fn duration_histogram(histogram: &Histogram, steps: u64) -> Value {
    let bounds_of = |octave| (steps..2 * steps).map(move |step| (step << octave) / steps);
    let buckets = regroup(histogram, OCTAVES.flat_map(bounds_of), 1e9);
    Value::Buckets { sum: histogram.total().as_secs_f64(), count: histogram.count(), buckets }
}

/// Distributes the samples over buckets with the given ascending bounds, and one for the rest. The
/// returned bounds are multiples of `unit_nanos`.
fn regroup(
    histogram: &Histogram,
    bounds_nanos: impl Iterator<Item = u64>,
    unit_nanos: f64,
) -> Vec<(f64, u64)> {
    let bounds: Vec<u64> = bounds_nanos.collect();
    let mut buckets: Vec<_> = bounds.iter().map(|bound| (*bound as f64 / unit_nanos, 0)).collect();
    buckets.push((f64::MAX, 0));
    for (nanos, count) in histogram.buckets() {
        buckets[bounds.partition_point(|bound| *bound < nanos)].1 += count;
    }
    buckets
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quoris_gateway::Stats;

    use super::*;

    #[test]
    fn every_metric_is_a_field_of_info() {
        let fields = field_getters();
        for (name, metric) in FIELDS {
            assert!(fields.contains_key(name), "{} needs the INFO field {name}", metric.name);
        }
    }

    #[test]
    fn every_metric_is_declared_once() {
        let mut names: Vec<_> = all().map(|metric| metric.name).collect();
        names.sort_unstable();
        assert!(names.is_sorted_by(|previous, next| previous < next), "{names:?}");
    }

    #[test]
    fn request_falls_into_a_bucket_that_is_at_most_a_quarter_wide() {
        for nanos in [5_000, 123_456, 25_000_000, 3_000_000_000] {
            let mut histogram = Histogram::default();
            histogram.record(nanos, 1);
            let Value::Buckets { buckets, .. } = duration_histogram(&histogram, REQUEST_STEPS)
            else {
                panic!("expected a histogram");
            };
            let index = buckets.iter().position(|(_, count)| *count == 1).unwrap();
            let (lower, upper) = (buckets[index - 1].0, buckets[index].0);
            assert!((lower..upper).contains(&(nanos as f64 / 1e9)) && upper <= 1.251 * lower);
        }
    }

    #[test]
    fn latency_buckets_are_powers_of_two() {
        let stats = Stats::new(1);
        stats.tracks_latency.set(true);
        for (count, micros) in [(3, 1), (2, 900), (1, 5_000_000)] {
            stats.record_calls(0, count, Duration::from_micros(micros) * count as u32);
        }
        stats.for_each_command(|_, stats| {
            let Some(Value::Buckets { sum, count, buckets }) = latency_histogram(stats) else {
                panic!("expected a histogram");
            };
            assert_eq!((sum, count), (5_001_803.0, 6));
            let used: Vec<_> = buckets.into_iter().filter(|(_, count)| *count > 0).collect();
            assert_eq!(used, [(2.0, 3), (1024.0, 2), (f64::MAX, 1)]);
        });
    }
}
