//! Where a group's commits spend their time.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_types::RaftId;
use quoris_types::latency::{Latencies, Stage};

use super::GroupHandle;

impl GroupHandle {
    /// Returns the histograms of [`Stage::Replicate`] and [`Stage::Sync`].
    pub fn latencies(&self) -> Latencies {
        let mut latencies = Latencies::default();
        latencies[Stage::Replicate] = self.0.followers.replication_times();
        if let Some(times) = self.0.store.sync_times() {
            latencies[Stage::Sync] = times.histogram();
        }
        latencies
    }

    pub fn reset_latencies(&self) {
        self.0.followers.reset_replication_times();
        self.0.store.sync_times().inspect(|times| times.reset_histogram());
    }

    /// The median time that the latest appends took to become durable, if there were enough.
    pub fn recent_sync_time(&self) -> Option<Duration> {
        self.0.store.sync_times()?.recent_median()
    }

    /// The time that a round trip to each responsive member spends on the network. Empty unless this
    /// node leads.
    pub fn network_times(&self) -> BTreeMap<RaftId, Duration> {
        let mut times = self.0.followers.network_times();
        times.retain(|member, _| self.is_acknowledging(*member));
        times
    }
}
