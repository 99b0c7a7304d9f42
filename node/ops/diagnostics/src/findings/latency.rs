//! Names the disks and links that slow down commits.
//!
//! A commit takes about one sync and one round trip. Both are compared with a fixed time, because
//! the replicas of a shard often share the same kind of disk or network, and are then all slow.

use std::collections::BTreeSet;

use super::Finding;
use crate::{status::ClusterStatus, view::Member};

/// An SSD, a cloud volume and a link between the zones of one region all stay below this.
const SLOW_US: u64 = 4000;

/// Returns advice about slow disks and links.
pub fn diagnose_latency(status: &ClusterStatus) -> Vec<Finding> {
    let disks = status.view.members().filter_map(|member| check_disk(status, member));
    disks.chain(status.view.members().flat_map(|member| check_links(status, member))).collect()
}

fn check_disk(status: &ClusterStatus, member: &Member) -> Option<Finding> {
    let sync_us = status.health(&member.id)?.shard.sync_us.filter(|it| *it >= SLOW_US)?;
    Some(Finding::advice(
        format!("the disk of {} takes {} to store a write", member.address, format_ms(sync_us)),
        "A write waits until a majority of its shard has stored it. Give the node a faster disk, \
         or one that it shares with no other node.",
    ))
}

fn check_links(status: &ClusterStatus, leader: &Member) -> Vec<Finding> {
    let Some(shard) = status.health(&leader.id).map(|health| &health.shard) else {
        return Vec::new();
    };
    let slow = || shard.round_trips_us.iter().filter(|(_, micros)| **micros >= SLOW_US);
    let slow_ids: BTreeSet<&String> = slow().map(|(id, _)| id).collect();
    let is_near = |id: &&String| {
        **id == leader.id || shard.round_trips_us.contains_key(*id) && !slow_ids.contains(id)
    };
    let explanation = if shard.voters.iter().filter(is_near).count() > shard.voters.len() / 2 {
        "Writes do not wait for this link while the nearer replicas are up. If the distance is not \
         intended, check the network between the two nodes."
    } else {
        "A write waits for one round trip to a majority of its shard. Check the network between \
         the nodes, or move the replicas closer together."
    };
    let describe = |(id, micros): (&String, &u64)| {
        let member = Some(&status.node(id)?.member).filter(|member| !member.is_standby)?;
        let (from, to) = (&leader.address, &member.address);
        let text = format!("a round trip from {from} to {to} takes {}", format_ms(*micros));
        Some(Finding::advice(text, explanation))
    };
    slow().filter_map(describe).collect()
}

fn format_ms(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::status::fixture::{healthy_view, status_from_view};

    /// The leader of the first shard has these times.
    fn findings(sync_us: u64, round_trips_us: [u64; 2]) -> Vec<Finding> {
        let mut status = status_from_view(healthy_view());
        let followers = status.nodes[1..3].iter().map(|node| node.member.id.clone());
        let round_trips_us = followers.zip(round_trips_us).collect();
        let report = status.nodes[0].report.as_mut().expect("the node responded");
        let shard = &mut report.health.as_mut().expect("the node is healthy").shard;
        (shard.sync_us, shard.round_trips_us) = (Some(sync_us), round_trips_us);
        diagnose_latency(&status)
    }

    #[test]
    fn slow_disk_and_slow_link_are_named() {
        assert_eq!(findings(SLOW_US - 1, [100, SLOW_US - 1]), []);
        let expected = [
            "advice: the disk of 127.0.0.1:7000 takes 12.3 ms to store a write",
            "advice: a round trip from 127.0.0.1:7000 to 127.0.0.1:7002 takes 40.0 ms",
        ];
        assert_eq!(finding_lines(&findings(12_345, [100, 40_000])), expected);
    }

    #[test]
    fn link_delays_writes_only_if_the_majority_needs_it() {
        assert!(findings(0, [100, 40_000])[0].explanation.starts_with("Writes do not wait"));
        assert!(findings(0, [40_000, 40_000])[0].explanation.starts_with("A write waits"));
    }
}
