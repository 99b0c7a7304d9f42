//! The state of each site of a cluster.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::{
    status::{ClusterStatus, NodeReport, info_number},
    table::format_bytes,
    view::{Member, Shard, Site},
};

/// The share of a node's memory that its data may fill.
const FULL_PERCENT: u64 = 80;

/// A node with this share of another's capacity counts as equally large.
const EQUAL_PERCENT: u64 = 95;

/// One site, summed over the shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct SiteState {
    #[cfg_attr(feature = "typescript", ts(as = "String"))]
    pub name: Site,
    pub primary: bool,
    pub nodes: usize,
    /// The nodes that have just received an entry of their shard's log.
    pub replicating_nodes: usize,
    /// The least number of nodes that a shard has there.
    pub replicas: usize,
    /// The age of the oldest write that no node of a standby site has. `None` for the primary site,
    /// and if a shard has no node there or no leader.
    pub lag_ms: Option<u64>,
}

/// Returns the sites, the primary one first.
pub fn site_states(status: &ClusterStatus) -> Vec<SiteState> {
    let view = &status.view;
    let sites: BTreeSet<_> = view.members().map(|it| (it.is_standby, &it.site)).collect();
    let describe = |(is_standby, site): (bool, &Site)| {
        let nodes = || view.members().filter(|member| member.site == *site);
        let lags = view.shards.iter().map(|shard| shard_lag_ms(status, shard, site));
        let counts = view.shards.iter().map(|shard| shard.replicas_in(site).count());
        SiteState {
            name: site.clone(),
            primary: !is_standby,
            nodes: nodes().count(),
            replicating_nodes: nodes().filter(|node| status.is_replicating(&node.id)).count(),
            replicas: counts.min().unwrap_or(0),
            lag_ms: lags.collect::<Option<Vec<_>>>().and_then(|lags| lags.into_iter().max()),
        }
    };
    sites.into_iter().map(describe).collect()
}

/// The lag of the most current node that `shard` has in `site`, from which a promotion continues.
fn shard_lag_ms(status: &ClusterStatus, shard: &Shard, site: &Site) -> Option<u64> {
    let lags = &status.health(&shard.leader()?.id)?.standby_lags_ms;
    shard.replicas_in(site).filter_map(|node| lags.get(&node.id).copied()).min()
}

/// Describes a standby that could not hold its shard's data as the leader does.
pub fn lack_of_memory(standby: &Member, status: &ClusterStatus) -> Option<String> {
    let shard = &status.view.shards[status.view.shard_index_of(&standby.id)?];
    let leader = status.report(&shard.leader()?.id)?;
    let (capacity, needed) = (capacity_bytes(status.report(&standby.id)?), leader.data_bytes());
    // A full cache is no obstacle to a standby of the same size.
    (needed > capacity && capacity < capacity_bytes(leader) / 100 * EQUAL_PERCENT).then(|| {
        format!(
            "the standby {} in site {} is too small: it has room for {}, and its shard takes {}",
            standby.address,
            standby.site,
            format_bytes(capacity),
            format_bytes(needed)
        )
    })
}

fn capacity_bytes(report: &NodeReport) -> u64 {
    let field = |name| info_number::<u64>(&report.server_info, name);
    let physical = field("quoris_available_memory")
        .map(|available| available.saturating_add(report.memory_bytes) / 100 * FULL_PERCENT);
    let limit = field("maxmemory").filter(|limit| *limit > 0);
    physical.into_iter().chain(limit).min().unwrap_or(u64::MAX)
}

/// Formats a lag in seconds.
pub fn format_lag(lag_ms: u64) -> String {
    format!("{:.2} s", lag_ms as f64 / 1000.0)
}
