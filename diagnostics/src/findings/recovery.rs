//! Findings that `cluster-cli recover` resolves, and copies of data directories.

use std::collections::BTreeSet;

use super::Finding;
use crate::status::ClusterStatus;

/// The `recover` subcommand with all nodes that responded.
pub(super) fn command(status: &ClusterStatus) -> String {
    let survivors = status.nodes.iter().filter(|node| node.report.is_ok());
    let addresses: Vec<String> = survivors.map(|node| node.member.address.to_string()).collect();
    format!("recover {}", addresses.join(" "))
}

pub fn check(status: &ClusterStatus) -> Vec<Finding> {
    let nodes =
        || status.view.members().filter_map(|member| Some((member, status.health(&member.id)?)));
    let mut findings = Vec::new();
    for (member, health) in nodes() {
        let Some(poison) = &health.poison else { continue };
        let finding = Finding::degraded(
            format!("{} is in safe mode: {poison} crashes it", member.address),
            "It serves no data. Restart the other replicas of its shard until they stay up, then \
             skip the command. If they have applied it, run `cluster-cli repair` on this node \
             instead.",
        );
        findings.push(finding.with_fix(command(status)));
    }
    if nodes().any(|(_, health)| health.is_recovery_pending) {
        let finding = Finding::degraded(
            "a disaster recovery has not been completed".to_owned(),
            "Slots cannot migrate meanwhile. If it was interrupted, run it again with the same \
             options.",
        );
        findings.push(finding.with_fix(command(status)));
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
