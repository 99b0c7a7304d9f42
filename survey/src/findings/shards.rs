//! Checks shard sizes, replica placement across failure domains, and leader balance.

use std::collections::BTreeMap;

use super::Finding;
use crate::{
    naming::letter,
    survey::Survey,
    table::counted,
    view::{Member, Shard},
};

pub fn judge(survey: &Survey) -> Vec<Finding> {
    let shards = survey.view.shards.iter().enumerate();
    let mut findings: Vec<Finding> =
        shards.clone().filter_map(|(place, shard)| judge_size(place, shard, survey)).collect();
    findings.extend(shards.filter_map(|(place, shard)| judge_spread(place, shard, survey)));
    findings.extend(judge_leaders(survey));
    findings
}

/// Reports an even size, which adds no fault tolerance, and a shard smaller than the largest, which
/// is probably unintended.
fn judge_size(place: usize, shard: &Shard, survey: &Survey) -> Option<Finding> {
    let largest = survey.view.shards.iter().map(|shard| shard.members.len()).max()?;
    let (size, letter) = (shard.members.len(), letter(place));
    let explanation = if size.is_multiple_of(2) {
        format!("It survives the loss of {}, no more than with one node fewer.", (size - 1) / 2)
    } else if size < largest {
        format!("Other shards have {largest} nodes and tolerate more failures.")
    } else {
        return None;
    };
    let text = format!("shard {letter} has {}", counted(size as u64, "node"));
    let command = format!("add-node NEW:PORT --shard {letter} --node {}", survey.entrance());
    Some(Finding::advice(text, explanation).mended_by(command))
}

/// If the cluster spans several hosts or zones, no single one should be needed for a shard's
/// quorum.
fn judge_spread(place: usize, shard: &Shard, survey: &Survey) -> Option<Finding> {
    let host = |member: &Member| Some(member.address.host.clone());
    let zone = |member: &Member| (!member.zone.is_empty()).then(|| member.zone.clone());
    let crowded = |kind: &str, of: &dyn Fn(&Member) -> Option<String>| {
        let everywhere = count(survey.view.members().filter_map(of));
        let here = count(shard.members.iter().filter_map(of));
        let size = shard.members.len();
        let (name, nodes) = here.into_iter().max_by_key(|(_, nodes)| *nodes)?;
        let is_crowded = everywhere.len() > 1 && nodes > 1 && (size - nodes) * 2 <= size;
        is_crowded.then(|| format!("{nodes} of its {size} nodes in {kind} {name}"))
    };
    let crowd = crowded("host", &host).or_else(|| crowded("zone", &zone))?;
    let finding = Finding::advice(
        format!("shard {} has {crowd}", letter(place)),
        "The shard loses its quorum if that host or zone fails. Replace one of these nodes \
         with an empty node elsewhere.",
    );
    Some(
        finding
            .mended_by(format_args!("replace-node OLD:PORT NEW:PORT --node {}", survey.entrance())),
    )
}

/// Leaders do most of a shard's work, and failovers can concentrate them on a few hosts.
fn judge_leaders(survey: &Survey) -> Option<Finding> {
    let host = |member: &Member| member.address.host.clone();
    let mut leaders: BTreeMap<String, usize> =
        survey.view.members().map(|member| (host(member), 0)).collect();
    for leader in survey.view.shards.iter().filter_map(Shard::leader) {
        *leaders.entry(host(leader)).or_default() += 1;
    }
    // Look for an in-sync follower on a host with at least two leaders fewer.
    let steps = survey.view.shards.iter().filter_map(|shard| {
        let busy = shard.leader()?;
        let followers = shard.members.iter().filter(|it| survey.is_replicating(&it.id));
        let idle = followers.min_by_key(|member| leaders[&host(member)])?;
        let difference = leaders[&host(busy)] - leaders[&host(idle)];
        (difference >= 2).then_some((difference, busy, idle))
    });
    let (_, busy, idle) = steps.max_by_key(|(difference, ..)| *difference)?;
    let finding = Finding::advice(
        format!(
            "leaders are unbalanced: host {} leads {}, host {} leads {}",
            busy.address.host,
            counted(leaders[&host(busy)] as u64, "shard"),
            idle.address.host,
            leaders[&host(idle)]
        ),
        "Leaders do most of the work. A leadership transfer delays clients by a few \
         milliseconds.",
    );
    Some(finding.mended_by(format_args!("failover {}", idle.address)))
}

fn count(names: impl Iterator<Item = String>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    names.for_each(|name| *counts.entry(name).or_default() += 1);
    counts
}

#[cfg(test)]
mod tests {
    use super::{super::texts, *};
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn a_shard_that_lost_a_node_for_good_is_told_of() {
        let mut view = whole();
        view.shards[1].members.pop();
        let findings = judge(&survey(view));
        assert_eq!(texts(&findings), ["advice: shard B has 2 nodes"]);
        assert!(findings[0].explanation.starts_with("It survives the loss of 0,"));
    }

    /// Two shards over hosts with these names.
    fn on_hosts(hosts: [&str; 6]) -> Survey {
        let mut view = whole();
        let members = view.shards.iter_mut().flat_map(|shard| &mut shard.members);
        members.zip(hosts).for_each(|(member, host)| member.address.host = host.into());
        survey(view)
    }

    #[test]
    fn a_host_with_the_majority_of_a_shard_is_named() {
        let found = texts(&judge(&on_hosts(["a", "b", "c", "b", "b", "c"])));
        assert_eq!(found, ["advice: shard B has 2 of its 3 nodes in host b"]);
    }

    #[test]
    fn leaders_on_one_host_are_to_be_spread() {
        let findings = judge(&on_hosts(["a", "b", "c", "a", "b", "c"]));
        assert_eq!(texts(&findings), ["advice: leaders are unbalanced: host a leads 2 shards, host b leads 0"]);
        assert_eq!(findings[0].command.as_deref(), Some("cluster-cli failover b:7004"));
        assert_eq!(judge(&on_hosts(["a", "b", "c", "b", "a", "c"])), []);
    }
}
