//! The JSON form of a [`ClusterStatus`], for scripts and the dashboard.

use serde::Serialize;

use crate::{
    address::Address,
    findings::{Finding, Severity, diagnose, worst_severity},
    health::{GroupStatus, local_fault},
    job::MigrationJob,
    sites::{SiteState, site_states},
    status::{ClusterStatus, MemberStatus, info_number},
    view::{Role, Shard, SlotRange},
};

/// Sums the key counts of the shard leaders. Followers hold copies of the same keys.
pub fn total_keys(status: &ClusterStatus) -> u64 {
    let leaders = status.nodes.iter().filter(|node_status| node_status.member.role == Role::Leader);
    leaders.filter_map(|node_status| Some(node_status.report.as_ref().ok()?.key_count)).sum()
}

/// A node's state in a word or two; `ok` only if it is receiving the logs of its shard and of the
/// topology group.
pub fn health_label(node_status: &MemberStatus, status: &ClusterStatus) -> &'static str {
    let id = &node_status.member.id;
    let shard = status.view.shard_of(id).expect("a member has a shard");
    let topology = GroupStatus::topology(status);
    let misses_topology = topology.confirmed_leader().is_some() && !topology.replicates_to(id);
    let leader = shard.leader().and_then(|leader| status.node(&leader.id));
    let has_flag = |field: &str| {
        node_status
            .report
            .as_ref()
            .is_ok_and(|report| info_number(&report.server_info, field) == Some(1))
    };
    match () {
        () if node_status.is_busy() => "busy",
        () if node_status.report.is_err() => "unreachable",
        () if has_flag("loading") => "loading",
        () if status.health(id).is_none() => "unknown",
        () if status.health(id).and_then(local_fault).is_some() => "unavailable",
        () if leader.is_some_and(MemberStatus::is_busy) => "leader busy",
        () if GroupStatus::shard(status, shard).confirmed_leader().is_none() => "no quorum",
        () if !status.is_replicating(id) || misses_topology => "not in sync",
        () if has_flag("quoris_draining") => "drained",
        () => "ok",
    }
}

/// All shards, nodes, migration jobs and findings.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct StatusDocument {
    #[cfg_attr(feature = "typescript", ts(type = "'ok' | Severity"))]
    state: &'static str,
    epoch: u64,
    cluster_version: Option<u32>,
    pending_cluster_version: Option<u32>,
    /// The keys of the leaders that have responded.
    keys: u64,
    shards: Vec<ShardDocument>,
    sites: Vec<SiteState>,
    jobs: Vec<MigrationJob>,
    findings: Vec<Finding>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct ShardDocument {
    id: String,
    #[cfg_attr(feature = "typescript", ts(as = "Vec<(u16, u16)>"))]
    slots: Vec<SlotRange>,
    slot_count: usize,
    nodes: Vec<NodeDocument>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct NodeDocument {
    id: String,
    #[cfg_attr(feature = "typescript", ts(as = "String"))]
    address: Address,
    role: Role,
    reachable: bool,
    error: Option<String>,
    version: Option<String>,
    keys: Option<u64>,
    memory_bytes: Option<u64>,
    zone: String,
    site: String,
    standby: bool,
    health: &'static str,
    lag_entries: Option<u64>,
}

impl StatusDocument {
    pub fn new(status: &ClusterStatus, jobs: Vec<MigrationJob>) -> Self {
        let findings = diagnose(status);
        let shards = status.view.shards.iter().map(|shard| ShardDocument::new(shard, status));
        Self {
            state: worst_severity(&findings).map_or("ok", Severity::name),
            epoch: status.epoch(),
            cluster_version: status.cluster_version(),
            pending_cluster_version: status.pending_version(),
            keys: total_keys(status),
            shards: shards.collect(),
            sites: site_states(status),
            jobs,
            findings,
        }
    }
}

impl ShardDocument {
    fn new(shard: &Shard, status: &ClusterStatus) -> Self {
        let nodes = shard.replicas().filter_map(|member| status.node(&member.id));
        Self {
            id: shard.id.clone(),
            slots: shard.slots.clone(),
            slot_count: shard.slot_count(),
            nodes: nodes.map(|node_status| NodeDocument::new(node_status, status)).collect(),
        }
    }
}

impl NodeDocument {
    fn new(node_status: &MemberStatus, status: &ClusterStatus) -> Self {
        let member = &node_status.member;
        let report = node_status.report.as_ref();
        Self {
            id: member.id.clone(),
            address: member.address.clone(),
            role: member.role,
            reachable: report.is_ok(),
            error: report.err().map(ToString::to_string),
            version: report.ok().map(|report| report.version.clone()),
            keys: report.ok().map(|report| report.key_count),
            memory_bytes: report.ok().map(|report| report.memory_bytes),
            zone: member.zone.clone(),
            site: member.site.to_string(),
            standby: member.is_standby,
            health: health_label(node_status, status),
            lag_entries: status.lag(member),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::status::fixture::{healthy_view, status_from_view};

    #[test]
    fn json_reflects_cluster_status() {
        let document = json!(StatusDocument::new(&status_from_view(healthy_view()), Vec::new()));
        assert_eq!(document["state"], "ok");
        assert_eq!(document["keys"], 3000);
        assert_eq!(document["shards"][1]["slots"], json!([[8192, 16383]]));
        assert_eq!(document["shards"][1]["nodes"][0]["role"], "leader");
    }
}
