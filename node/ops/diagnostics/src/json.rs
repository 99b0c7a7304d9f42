//! The JSON form of a [`ClusterStatus`], for scripts and the dashboard.

use serde_json::{Value, json};

use crate::{
    findings::{Severity, diagnose, worst_severity},
    health::{GroupStatus, local_fault},
    job::MigrationJob,
    status::{ClusterStatus, MemberStatus, info_number},
    view::{Role, Shard},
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

/// Builds the JSON document with all shards, nodes, migration jobs and findings.
pub fn status_json(status: &ClusterStatus, jobs: &[MigrationJob]) -> Value {
    let findings = diagnose(status);
    let shards: Vec<Value> =
        status.view.shards.iter().map(|shard| shard_json(shard, status)).collect();
    json!({
        "state": worst_severity(&findings).map_or("ok", Severity::name),
        "epoch": status.epoch(),
        "cluster_version": status.cluster_version(),
        "pending_cluster_version": status.pending_version(),
        "keys": total_keys(status),
        "shards": shards,
        "jobs": jobs,
        "findings": findings,
    })
}

fn shard_json(shard: &Shard, status: &ClusterStatus) -> Value {
    let node = |node_status: &MemberStatus| {
        let report = node_status.report.as_ref();
        json!({
            "id": node_status.member.id,
            "address": node_status.member.address,
            "role": node_status.member.role,
            "reachable": report.is_ok(),
            "error": report.err().map(ToString::to_string),
            "version": report.ok().map(|report| &report.version),
            "keys": report.ok().map(|report| report.key_count),
            "memory_bytes": report.ok().map(|report| report.memory_bytes),
            "zone": node_status.member.zone,
            "health": health_label(node_status, status),
            "lag_entries": status.lag(&node_status.member),
        })
    };
    let nodes: Vec<Value> =
        shard.members.iter().filter_map(|member| status.node(&member.id)).map(node).collect();
    json!({ "id": shard.id, "slots": shard.slots, "slot_count": shard.slot_count(), "nodes": nodes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::fixture::{healthy_view, status_from_view};

    #[test]
    fn json_reflects_cluster_status() {
        let document = status_json(&status_from_view(healthy_view()), &[]);
        assert_eq!(document["state"], "ok");
        assert_eq!(document["keys"], 3000);
        assert_eq!(document["shards"][1]["slots"], json!([[8192, 16383]]));
        assert_eq!(document["shards"][1]["nodes"][0]["role"], "leader");
    }
}
