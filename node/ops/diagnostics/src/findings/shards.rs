//! Checks shard sizes, and replica placement across failure domains.

use std::collections::BTreeMap;

use super::Finding;
use crate::{
    naming::shard_letter,
    status::ClusterStatus,
    table::pluralize,
    view::{Member, Shard},
};

pub fn check(status: &ClusterStatus) -> Vec<Finding> {
    let shards = status.view.shards.iter().enumerate();
    let mut findings: Vec<Finding> =
        shards.clone().filter_map(|(index, shard)| check_size(index, shard, status)).collect();
    findings.extend(shards.filter_map(|(index, shard)| check_placement(index, shard, status)));
    findings.extend(check_persistence(status));
    findings
}

/// Whether a key is durable should not depend on its slot.
fn check_persistence(status: &ClusterStatus) -> Option<Finding> {
    let shards_with = |value| {
        let shards = status.view.shards.iter().enumerate();
        let matching = shards.filter(|(_, shard)| status.persistence(shard) == Some(value));
        matching.map(|(index, _)| shard_letter(index).to_string()).collect::<Vec<_>>().join(", ")
    };
    let (in_memory, durable) = (shards_with("none"), shards_with("aof"));
    (!in_memory.is_empty() && !durable.is_empty()).then(|| {
        Finding::advice(
            format!("persistence is none in shard {in_memory}, but aof in shard {durable}"),
            "A key that migrates to a shard without persistence is lost when most nodes of that \
             shard restart.",
        )
    })
}

/// Reports an even size, which adds no fault tolerance, and a shard smaller than the largest, which
/// is probably unintended.
fn check_size(index: usize, shard: &Shard, status: &ClusterStatus) -> Option<Finding> {
    let largest = status.view.shards.iter().map(|shard| shard.members.len()).max()?;
    let (size, letter) = (shard.members.len(), shard_letter(index));
    let explanation = if size.is_multiple_of(2) {
        format!("It tolerates the loss of {}, as a shard of {} would.", (size - 1) / 2, size - 1)
    } else if size < largest {
        format!("Other shards have {largest} nodes and tolerate more failures.")
    } else {
        return None;
    };
    let text = format!("shard {letter} has {}", pluralize(size as u64, "node"));
    let command = format!("add-node NEW:PORT --shard {letter} --node {}", status.suggested_seed());
    Some(Finding::advice(text, explanation).with_fix(command))
}

/// If the cluster spans several hosts or zones, no single one should be needed for a shard's
/// quorum.
fn check_placement(index: usize, shard: &Shard, status: &ClusterStatus) -> Option<Finding> {
    let host = |member: &Member| Some(member.address.host.clone());
    let zone = |member: &Member| (!member.zone.is_empty()).then(|| member.zone.clone());
    let find_concentration = |kind: &str, domain_of: &dyn Fn(&Member) -> Option<String>| {
        let primary = status.view.members().filter(|member| !member.is_standby);
        let cluster_counts = count_by_name(primary.filter_map(domain_of));
        let shard_counts = count_by_name(shard.members.iter().filter_map(domain_of));
        let size = shard.members.len();
        let (name, nodes) = shard_counts.into_iter().max_by_key(|(_, nodes)| *nodes)?;
        let is_concentrated = cluster_counts.len() > 1 && nodes > 1 && (size - nodes) * 2 <= size;
        is_concentrated.then(|| format!("{nodes} of its {size} nodes in {kind} {name}"))
    };
    let concentration =
        find_concentration("host", &host).or_else(|| find_concentration("zone", &zone))?;
    let finding = Finding::advice(
        format!("shard {} has {concentration}", shard_letter(index)),
        "The shard loses its quorum if that host or zone fails. Replace one of these nodes \
         with an empty node elsewhere.",
    );
    Some(finding.with_fix(format_args!(
        "replace-node OLD:PORT NEW:PORT --node {}",
        status.suggested_seed()
    )))
}

fn count_by_name(names: impl Iterator<Item = String>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    names.for_each(|name| *counts.entry(name).or_default() += 1);
    counts
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::status::fixture::{healthy_view, status_from_view};

    #[test]
    fn shard_with_missing_node_is_reported() {
        let mut view = healthy_view();
        view.shards[1].members.pop();
        let findings = check(&status_from_view(view));
        assert_eq!(finding_lines(&findings), ["advice: shard B has 2 nodes"]);
        assert!(findings[0].explanation.starts_with("It tolerates the loss of 0,"));
    }

    /// Two shards over hosts with these names.
    fn on_hosts(hosts: [&str; 6]) -> ClusterStatus {
        let mut view = healthy_view();
        let members = view.shards.iter_mut().flat_map(|shard| &mut shard.members);
        members.zip(hosts).for_each(|(member, host)| member.address.host = host.into());
        status_from_view(view)
    }

    #[test]
    fn host_holding_a_quorum_is_reported() {
        let actual = finding_lines(&check(&on_hosts(["a", "b", "c", "b", "b", "c"])));
        assert_eq!(actual, ["advice: shard B has 2 of its 3 nodes in host b"]);
    }
}
