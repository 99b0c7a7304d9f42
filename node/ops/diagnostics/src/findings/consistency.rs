//! Checks that all nodes have the same topology and that no replica has diverged.

use std::collections::BTreeSet;

use super::Finding;
use crate::health::GroupStatus;
use crate::status::ClusterStatus;
use crate::view::{Shard, format_slots, slots_in, to_ranges};

/// Runs all checks.
pub fn check(status: &ClusterStatus) -> Vec<Finding> {
    let mut findings = check_topology(status);
    findings.extend(status.view.shards.iter().filter_map(|shard| check_leader(status, shard)));
    findings.extend(check_divergence(status));
    findings
}

fn check_topology(status: &ClusterStatus) -> Vec<Finding> {
    let disagreeing = status.nodes.iter().filter(|node_status| {
        node_status.report.as_ref().is_ok_and(|report| !report.view.agrees_with(&status.view))
    });
    let finding = |address| {
        Finding::degraded(
            format!("{address} disagrees with the newest topology"),
            "This is normal for a moment after a change. If it persists, the node's cluster \
             bus (client port + 10000 by default) is blocked; check the firewalls between the \
             nodes.",
        )
    };
    disagreeing.map(|node_status| finding(&node_status.member.address)).collect()
}

/// Reports the slots that a shard's leader cannot serve while it is cut off from the topology group:
/// it has sealed them for a migration, or has missed their arrival.
fn check_leader(status: &ClusterStatus, shard: &Shard) -> Option<Finding> {
    let (leader, _) = GroupStatus::shard(status, shard).confirmed_leader()?;
    let (address, health) = (&leader.address, status.health(&leader.id)?);
    if health.topology.has_quorum || health.polled_topology_leader.is_some() {
        return None;
    }
    if health.sealed_slots > 0 {
        return Some(Finding::broken(
            format!("{address} cannot complete the handover of slots that it has sealed"),
            "Requests for these slots wait until the node reaches a quorum of the topology group. \
             `cluster-cli jobs` lists them.",
        ));
    }
    let view = &status.report(&leader.id)?.view;
    let known = &view.shards[view.shard_index_of(&leader.id)?];
    let missed = to_ranges(slots_in(&shard.slots).filter(|slot| !known.owns(*slot)));
    let slots = format_slots(&missed);
    (!missed.is_empty()).then(|| {
        Finding::broken(
            format!("{address} does not know that its shard owns slots {slots}"),
            "It leads the shard and redirects their keys, so they can be neither read nor written. \
             Restore its cluster bus connections to the other shards, or fail over to a replica \
             that has them.",
        )
    })
}

/// Reports the divergences that the replicas have found by comparing their digests.
fn check_divergence(status: &ClusterStatus) -> Vec<Finding> {
    let ids_in = |field: &str| -> BTreeSet<&str> {
        let lists = status.reports().filter_map(|report| report.cluster_info.get(field));
        lists.flat_map(|list| list.split(',')).filter(|id| !id.is_empty()).collect()
    };
    let address = |id: &str| {
        status
            .node(id)
            .map_or_else(|| id.to_owned(), |node_status| node_status.member.address.to_string())
    };
    let diverged = ids_in("cluster_replicas_diverged");
    let diverged_finding = |id: &&str| {
        Finding::degraded(
            format!("{} has diverged from the other replicas of its shard", address(id)),
            "The node has stopped serving and is rebuilding from the other replicas; the data \
             needs no repair. The most likely cause is faulty RAM, so test that machine's \
             memory.",
        )
    };
    let mut findings: Vec<_> = diverged.iter().map(diverged_finding).collect();
    let undecided: Vec<_> =
        ids_in("cluster_replicas_undecided").difference(&diverged).map(|id| address(id)).collect();
    if !undecided.is_empty() {
        findings.push(Finding::degraded(
            format!("replicas {} have diverged", undecided.join(" and ")),
            "No quorum shows which replica is correct, so they all keep serving. Run `DEBUG \
             DIGEST-VALUE key` on each to find the difference, then replace the faulty node.",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::status::fixture::{healthy_view, slot_ranges, status_from_view};

    #[test]
    fn diverged_replicas_are_reported_once() {
        let mut status = status_from_view(healthy_view());
        let ids: Vec<String> =
            status.view.members().take(2).map(|member| member.id.clone()).collect();
        for node_status in &mut status.nodes[..3] {
            let info = &mut node_status.report.as_mut().expect("the node responded").cluster_info;
            info.insert("cluster_replicas_diverged".into(), ids[1].clone());
            info.insert("cluster_replicas_undecided".into(), String::new());
        }
        let actual = finding_lines(&check(&status));
        let expected = "degraded: 127.0.0.1:7001 has diverged from the other replicas of its shard";
        assert_eq!(actual, [expected]);
        for node_status in &mut status.nodes[..3] {
            let info = &mut node_status.report.as_mut().expect("the node responded").cluster_info;
            info.insert("cluster_replicas_diverged".into(), String::new());
            info.insert("cluster_replicas_undecided".into(), ids.join(","));
        }
        let actual = finding_lines(&check(&status));
        assert_eq!(actual, ["degraded: replicas 127.0.0.1:7000 and 127.0.0.1:7001 have diverged"]);
    }

    #[test]
    fn leader_that_cannot_learn_of_its_slots_is_broken() {
        let mut status = status_from_view(healthy_view());
        let leader = status.nodes[0].report.as_mut().expect("the node responded");
        leader.view.shards[0].slots = slot_ranges(&[(0, 8000)]);
        assert_eq!(check(&status).len(), 1, "the change may be in transit");
        let leader = status.nodes[0].report.as_mut().expect("the node responded");
        leader.health.as_mut().expect("the node responded").topology.has_quorum = false;
        let expected = "broken: 127.0.0.1:7000 does not know that its shard owns slots 8001-8191";
        assert_eq!(finding_lines(&check(&status))[1], expected);
    }

    #[test]
    fn sealed_slots_are_broken_only_without_a_topology_quorum() {
        for (has_quorum, is_polling, count) in
            [(true, false, 0), (false, true, 0), (false, false, 1)]
        {
            let mut status = status_from_view(healthy_view());
            let leader = status.nodes[0].report.as_mut().expect("the node responded");
            let health = leader.health.as_mut().expect("the node responded");
            (health.sealed_slots, health.topology.has_quorum) = (1, has_quorum);
            health.polled_topology_leader = is_polling.then(String::new);
            let lines = finding_lines(&check(&status));
            assert_eq!(lines.iter().filter(|it| it.starts_with("broken")).count(), count);
        }
    }

    #[test]
    fn node_with_different_topology_is_reported() {
        let mut status = status_from_view(healthy_view());
        let stale = status.nodes[4].report.as_mut().expect("the node responded");
        stale.view.shards[0].members.swap(0, 1);
        assert_eq!(check(&status), [], "member order is irrelevant");
        let stale = status.nodes[4].report.as_mut().expect("the node responded");
        stale.view.shards[0].slots = slot_ranges(&[(0, 8190)]);
        let actual = finding_lines(&check(&status));
        assert!(actual[0].starts_with("degraded: 127.0.0.1:7004 disagrees with"), "{actual:?}");
    }
}
