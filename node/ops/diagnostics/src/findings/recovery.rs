//! Findings that `cluster-cli recover` resolves, unfinished secret rotations, and copies of data
//! directories.

use std::collections::BTreeSet;

use super::Finding;
use crate::status::ClusterStatus;

/// The `recover` subcommand with all nodes that responded, or `site promote` if those are standbys.
pub(super) fn command(status: &ClusterStatus) -> String {
    let survivors = status.nodes.iter().filter(|node| node.report.is_ok());
    if let Some(first) = survivors.clone().next()
        && survivors.clone().all(|node| node.member.is_standby)
    {
        return format!("site promote {} {}", first.member.site, first.member.address);
    }
    let addresses: Vec<String> = survivors.map(|node| node.member.address.to_string()).collect();
    format!("recover {}", addresses.join(" "))
}

pub fn check(status: &ClusterStatus) -> Vec<Finding> {
    let nodes =
        || status.view.members().filter_map(|member| Some((member, status.health(&member.id)?)));
    let mut findings = Vec::new();
    for (member, health) in nodes() {
        let Some(poison) = &health.poison else { continue };
        if poison.needs_other_release() {
            findings.push(Finding::degraded(
                format!("{} is in safe mode: {poison}", member.address),
                "It serves no data until it runs a release that can apply the entry.",
            ));
            continue;
        }
        let finding = Finding::degraded(
            format!("{} is in safe mode: {poison} crashes it", member.address),
            "It serves no data. Restart the other replicas of its shard until they stay up, then \
             skip the command. If they have applied it, run `cluster-cli repair` on this node \
             instead. If the node was killed from outside, delete its file apply.marker and restart \
             it.",
        );
        findings.push(finding.with_fix(command(status)));
    }
    if nodes().any(|(_, health)| health.is_recovery_pending) {
        let finding = Finding::broken(
            "a disaster recovery has not been completed".to_owned(),
            "Slots that no survivor has are not served, and no slot can migrate. If it was \
             interrupted, run it again with the same options.",
        );
        findings.push(finding.with_fix(command(status)));
    }
    if let Some((member, _)) = nodes().find(|(_, health)| health.is_rotating_secret) {
        let finding = Finding::advice(
            "a rotation of the cluster secret has not been completed".to_owned(),
            "Some nodes still accept the previous secret. If the rotation was interrupted, run it \
             again.",
        );
        findings.push(finding.with_fix(format_args!("rotate-secret --node {}", member.address)));
    }
    let split_from: BTreeSet<&str> =
        nodes().flat_map(|(_, health)| &health.split_from).map(String::as_str).collect();
    if !split_from.is_empty() {
        findings.push(Finding::broken(
            format!(
                "the cluster is split: another part was recovered separately, and runs at {}",
                Vec::from_iter(split_from).join(" ")
            ),
            "Both parts accept writes for the same slots, and they cannot be merged. Stop all nodes \
             of one part, and give the other a new archive directory and a new backup.",
        ));
    }
    let duplicates: BTreeSet<&String> =
        nodes().flat_map(|(_, health)| &health.duplicates).collect();
    findings.extend(duplicates.into_iter().map(|id| {
        Finding::broken(
            format!("two processes run as node {id}"),
            "One of them was started on a copy of the other's data directory. Their peers count \
             them as one replica, so acknowledged writes can be lost. Stop both, and replace the \
             node with an empty one.",
        )
    }));
    findings
}
