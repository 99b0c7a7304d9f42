//! The data behind the `top` screen. Rates are computed from each node's last two samples.

use std::collections::{BTreeMap, VecDeque};

use quoris_types::{
    Slot,
    latency::{Histogram, Latencies, Stage},
};
use serde::Serialize;

use super::{
    big_keys::{BIG_KEYS_MAX, BigKey, BigKeyScan},
    prefixes::{PrefixTotal, PrefixTotals},
    sampler::{Sample, SampleResult},
};
use crate::{
    address::Address,
    connect::{
        diagnostics::{ClusterStatus, NodeReport, ReportError, info_number},
        naming::shard_letter,
    },
    view::{Member, Role},
};

/// The number of points kept for the throughput sparkline.
const HISTORY_LEN: usize = 200;

/// One row of the node table.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Row {
    /// The node's address.
    pub node: String,
    /// The letter of its shard.
    pub shard: char,
    /// Leader or follower.
    pub role: Option<Role>,
    pub standby: bool,
    /// Whether the node is reachable.
    pub reachable: bool,
    /// Commands per second.
    pub operations: u64,
    /// Median request latency in microseconds.
    pub p50_us: Option<u64>,
    /// 99th percentile request latency in microseconds.
    pub p99_us: Option<u64>,
    pub memory_bytes: u64,
    /// CPU usage, where 100 is one core.
    pub cpu_percent: u64,
    /// Replication lag in log entries.
    pub lag_entries: Option<u64>,
    /// The number of client connections.
    pub clients: u64,
}

/// A slot's CPU usage in the last interval.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HotSlot {
    pub slot: Slot,
    /// The letter of its shard.
    pub shard: char,
    /// CPU usage, where 100 is one core.
    pub cpu_percent: f64,
}

/// Cluster-wide totals for the last interval.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Totals {
    /// Commands per second, on all nodes.
    pub operations: u64,
    /// Median request latency in microseconds.
    pub p50_us: Option<u64>,
    /// 99th percentile request latency in microseconds.
    pub p99_us: Option<u64>,
    /// Network input in bytes per second.
    pub bytes_in_per_second: u64,
    /// Network output in bytes per second.
    pub bytes_out_per_second: u64,
    /// The number of client connections.
    pub clients: u64,
    pub stages: Vec<StageLatency>,
}

/// The time that requests have spent in one stage, on all nodes.
#[derive(Clone, Debug, Serialize)]
pub struct StageLatency {
    pub stage: &'static str,
    pub p50_us: Option<u64>,
    pub p99_us: Option<u64>,
}

/// The latest samples of all nodes and the big key scans of all shards.
#[derive(Debug, Default)]
pub struct Model {
    nodes: BTreeMap<Address, NodeSamples>,
    /// By shard ID.
    scans: BTreeMap<String, BigKeyScan>,
    /// Commands per second in the cluster, the newest last.
    pub operations_history: VecDeque<u64>,
}

/// A node's last two samples. `current` holds the error if the node is unreachable.
#[derive(Debug)]
struct NodeSamples {
    previous: Option<Sample>,
    current: Result<Sample, ReportError>,
}

impl Model {
    pub fn record_sample(&mut self, (address, sample): SampleResult) {
        let previous = self.nodes.remove(&address).and_then(|node| node.current.ok());
        self.nodes.insert(address, NodeSamples { previous, current: sample });
    }

    /// Drops the samples of a node that is no longer a member.
    pub fn forget(&mut self, node: &Address) {
        self.nodes.remove(node);
    }

    /// Stores the latest state of a shard's big key scan.
    pub fn record_scan(&mut self, (shard, scan): (String, BigKeyScan)) {
        self.scans.insert(shard, scan);
    }

    /// Ends an interval and appends its throughput to the history.
    pub fn end_interval(&mut self) {
        self.operations_history.push_back(self.totals().operations);
        let excess = self.operations_history.len().saturating_sub(HISTORY_LEN);
        self.operations_history.drain(..excess);
    }

    /// Whether every node has two samples or is unreachable.
    pub fn has_rates(&self) -> bool {
        self.nodes.values().all(|node| node.current.is_err() || node.previous.is_some())
    }

    /// Builds the cluster status from the latest samples. Returns `None` while no node responds.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        let latest =
            |node: &NodeSamples| node.current.as_ref().ok().map(|sample| sample.report.clone());
        let first = self.nodes.values().find_map(latest)?;
        let member_report = |member: &Member| {
            let node = self.nodes.get(&member.address)?;
            let report = node.current.as_ref().map(|sample| sample.report.clone());
            Some((member.id.clone(), report.map_err(Clone::clone)))
        };
        let mut reports: BTreeMap<String, Result<NodeReport, ReportError>> =
            first.view.members().filter_map(member_report).collect();
        let id = first.id.clone();
        reports.insert(id.clone(), Ok(first));
        Some(ClusterStatus::from_reports(&id, reports))
    }

    /// A line for each node, shard by shard, leaders first.
    pub fn rows(&self, status: &ClusterStatus) -> Vec<Row> {
        let shards = status.view.shards.iter().enumerate();
        let rows = shards.flat_map(|(index, shard)| {
            let mut members: Vec<&Member> = shard.replicas().collect();
            members.sort_by_key(|member| member.role);
            members.into_iter().map(move |member| (shard_letter(index), member))
        });
        rows.map(|(shard, member)| self.row(shard, member, status)).collect()
    }

    fn row(&self, shard: char, member: &Member, status: &ClusterStatus) -> Row {
        let mut row = Row {
            node: member.address.to_string(),
            shard,
            role: Some(member.role),
            standby: member.is_standby,
            lag_entries: status.lag(member),
            ..Row::default()
        };
        let Some(node) = self.nodes.get(&member.address) else { return row };
        let Ok(current) = &node.current else { return row };
        row.reachable = true;
        row.memory_bytes = current.report.memory_bytes;
        row.clients = info_number(&current.report.server_info, "connected_clients").unwrap_or(0);
        let Some(previous) = &node.previous else { return row };
        let requests = current.latencies[Stage::Request].since(&previous.latencies[Stage::Request]);
        row.operations = rate(previous, current, "total_commands_processed") as u64;
        row.p50_us = percentile_us(&requests, 0.5);
        row.p99_us = percentile_us(&requests, 0.99);
        let cpu =
            rate(previous, current, "used_cpu_user") + rate(previous, current, "used_cpu_sys");
        row.cpu_percent = (cpu * 100.0).round() as u64;
        row
    }

    /// The sums over all nodes.
    pub fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        let mut latencies = Latencies::default();
        for node in self.nodes.values() {
            let Ok(current) = &node.current else { continue };
            totals.clients +=
                info_number(&current.report.server_info, "connected_clients").unwrap_or(0);
            let Some(previous) = &node.previous else { continue };
            totals.operations += rate(previous, current, "total_commands_processed") as u64;
            totals.bytes_in_per_second += rate(previous, current, "total_net_input_bytes") as u64;
            totals.bytes_out_per_second += rate(previous, current, "total_net_output_bytes") as u64;
            latencies.add(&current.latencies.since(&previous.latencies));
        }
        totals.p50_us = percentile_us(&latencies[Stage::Request], 0.5);
        totals.p99_us = percentile_us(&latencies[Stage::Request], 0.99);
        let summarize = |stage: Stage| StageLatency {
            stage: stage.name(),
            p50_us: percentile_us(&latencies[stage], 0.5),
            p99_us: percentile_us(&latencies[stage], 0.99),
        };
        totals.stages = Stage::PARTS.map(summarize).into();
        totals
    }

    /// Returns slots by descending CPU usage, or `None` if the nodes collect no slot statistics.
    pub fn hot_slots(&self, status: &ClusterStatus) -> Option<Vec<HotSlot>> {
        let owners = status.view.owners();
        let mut hot = Vec::new();
        let mut has_slot_stats = false;
        for node in self.nodes.values() {
            let (Some(previous), Ok(current)) = (&node.previous, &node.current) else { continue };
            let (Some(earlier), Some(slots)) = (&previous.slot_cpu_usec, &current.slot_cpu_usec)
            else {
                continue;
            };
            has_slot_stats = true;
            let earlier: BTreeMap<Slot, u64> = earlier.iter().copied().collect();
            let seconds =
                (current.report.requested_at - previous.report.requested_at).as_secs_f64();
            for (slot, cpu_usec) in slots {
                let cpu_usec =
                    cpu_usec.saturating_sub(earlier.get(slot).copied().unwrap_or(*cpu_usec));
                let owner = owners[slot.index()];
                if let Some(owner) = owner.filter(|_| cpu_usec > 0) {
                    let cpu_percent = cpu_usec as f64 / seconds / 10_000.0;
                    hot.push(HotSlot { slot: *slot, shard: shard_letter(owner), cpu_percent });
                }
            }
        }
        hot.sort_by(|left, right| right.cpu_percent.total_cmp(&left.cpu_percent));
        has_slot_stats.then_some(hot)
    }

    /// Returns the biggest keys found, and the percentage of keys scanned so far.
    pub fn big_keys(&self, status: &ClusterStatus) -> (Vec<BigKey>, u64) {
        let mut keys: Vec<BigKey> =
            self.scans.values().flat_map(|scan| scan.biggest.clone()).collect();
        keys.sort_by_key(|key| std::cmp::Reverse(key.bytes));
        keys.truncate(BIG_KEYS_MAX);
        let scanned_percent: f64 = self.scans.values().map(|scan| scan.fraction).sum();
        let shards = status.view.shards.len().max(1) as f64;
        (keys, (scanned_percent / shards * 100.0).min(100.0) as u64)
    }

    pub fn scan_denial(&self) -> Option<String> {
        self.scans.values().find_map(|scan| scan.denial.clone())
    }

    /// Returns the prefixes whose keys take the most memory, among the keys scanned so far.
    pub fn prefixes(&self) -> Vec<PrefixTotal> {
        let mut totals = PrefixTotals::default();
        self.scans.values().for_each(|scan| totals.merge(&scan.prefixes));
        totals.largest(BIG_KEYS_MAX)
    }
}

/// Rounds up. Returns `None` if there are no samples.
fn percentile_us(histogram: &Histogram, fraction: f64) -> Option<u64> {
    (histogram.count() > 0).then(|| histogram.percentile(fraction).div_ceil(1000))
}

/// Returns the per-second increase of an `INFO` counter.
fn rate(previous: &Sample, current: &Sample, field: &str) -> f64 {
    let read =
        |sample: &Sample| info_number::<f64>(&sample.report.server_info, field).unwrap_or(0.0);
    let seconds = (current.report.requested_at - previous.report.requested_at).as_secs_f64();
    if seconds == 0.0 { 0.0 } else { ((read(current) - read(previous)) / seconds).max(0.0) }
}

#[cfg(test)]
pub mod fixture {
    //! A sample cluster under load, for tests.

    use std::time::Duration;

    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, status_from_view};

    /// Returns six nodes after two samples. The last node failed before the second one.
    pub fn busy_model() -> Model {
        let mut model = Model::default();
        let start = tokio::time::Instant::now();
        for second in [0_u64, 1] {
            for (index, node) in status_from_view(healthy_view()).nodes.into_iter().enumerate() {
                let mut report = node.report.expect("every node responded");
                report.requested_at = start + Duration::from_secs(second);
                let count = |rate: u64| (second * rate * (10 - index as u64)).to_string();
                for (name, rate) in [
                    ("total_commands_processed", 10_000),
                    ("total_net_input_bytes", 1 << 20),
                    ("total_net_output_bytes", 1 << 21),
                ] {
                    report.server_info.insert(name.into(), count(rate));
                }
                report.server_info.insert("connected_clients".into(), "50".into());
                report
                    .server_info
                    .insert("used_cpu_user".into(), format!("{}", second as f64 * 0.4));
                let slot = Slot::new(index as u16 * 3000).expect("the slot is valid");
                let slots = Some(vec![(slot, second * 20_000)]);
                let mut latencies = Latencies::default();
                latencies[Stage::Request].record(5_000_000, second);
                latencies[Stage::Sync].record(4_000_000, second);
                let sample = Sample { report, latencies, slot_cpu_usec: slots };
                let has_failed = index == 5 && second == 1;
                let latest = if has_failed {
                    Err(ReportError::Failed("no answer".into()))
                } else {
                    Ok(sample)
                };
                model.record_sample((node.member.address, latest));
            }
            model.end_interval();
        }
        let key = BigKey { db: 0, bytes: 12 << 20, kind: "hash".into(), name: "carts".into() };
        let mut scan = BigKeyScan { fraction: 1.0, biggest: vec![key], ..BigKeyScan::default() };
        scan.prefixes.add_key(2, b"user:7", 3 << 20);
        model.record_scan(("one".into(), scan));
        model
    }
}

#[cfg(test)]
mod tests {
    use super::{fixture::busy_model, *};

    #[test]
    fn rates_are_differences() {
        let model = busy_model();
        let status = model.cluster_status().expect("five nodes responded");
        let rows = model.rows(&status);
        assert_eq!((rows[0].operations, rows[0].cpu_percent), (100_000, 40));
        assert_eq!((rows[5].reachable, rows[5].shard), (false, 'B'));
        let totals = model.totals();
        assert_eq!((totals.operations, totals.clients), (400_000, 250));
        assert_eq!(model.operations_history, [0, 400_000]);
        assert!(model.has_rates());
    }

    #[test]
    fn slots_and_keys_are_ranked() {
        let model = busy_model();
        let status = model.cluster_status().expect("five nodes responded");
        let hot = model.hot_slots(&status).expect("slot statistics are enabled");
        let slot = Slot::new(0).expect("the slot is valid");
        assert_eq!(hot[0], HotSlot { slot, shard: 'A', cpu_percent: 2.0 });
        assert_eq!((hot.len(), hot[4].shard), (5, 'B'));
        let (keys, scanned_percent) = model.big_keys(&status);
        assert_eq!((keys[0].name.as_str(), scanned_percent), ("carts", 50));
    }
}
