//! Checks that all nodes have the same topology and that no replica has diverged.

use std::collections::BTreeSet;

use super::Finding;
use crate::survey::Survey;

pub fn judge(survey: &Survey) -> Vec<Finding> {
    let mut findings = judge_topology(survey);
    findings.extend(judge_states(survey));
    findings
}

fn judge_topology(survey: &Survey) -> Vec<Finding> {
    let dissenters = survey.answers.iter().filter(|answer| {
        answer.report.as_ref().is_ok_and(|report| !report.view.agrees_with(&survey.view))
    });
    let finding = |address| {
        Finding::degraded(
            format!("{address} disagrees with the newest topology"),
            "This is normal for a moment after a change. If it persists, the node's cluster \
             bus (client port + 10000 by default) is blocked; check the firewalls between the \
             nodes.",
        )
    };
    dissenters.map(|answer| finding(&answer.member.address)).collect()
}

/// Reports the divergences that the replicas have found by comparing their digests.
fn judge_states(survey: &Survey) -> Vec<Finding> {
    let named = |field: &str| -> BTreeSet<&str> {
        let lists = survey.reports().filter_map(|report| report.info.get(field));
        lists.flat_map(|list| list.split(',')).filter(|id| !id.is_empty()).collect()
    };
    let address = |id: &str| {
        survey.answer(id).map_or_else(|| id.to_owned(), |answer| answer.member.address.to_string())
    };
    let wrong = named("cluster_nodes_wrong");
    let differs = |id: &&str| {
        Finding::degraded(
            format!("{} has diverged from the other replicas of its shard", address(id)),
            "The node has stopped serving and is rebuilding from the other replicas; the data \
             needs no repair. The most likely cause is faulty RAM, so test that machine's \
             memory.",
        )
    };
    let mut findings: Vec<_> = wrong.iter().map(differs).collect();
    let at_odds: Vec<_> =
        named("cluster_nodes_at_odds").difference(&wrong).map(|id| address(id)).collect();
    if !at_odds.is_empty() {
        findings.push(Finding::degraded(
            format!("replicas {} have diverged", at_odds.join(" and ")),
            "No quorum shows which replica is correct, so they all keep serving. Run `DEBUG \
             DIGEST-VALUE key` on each to find the difference, then replace the faulty node.",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::texts, *};
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn replicas_that_differ_are_named_once() {
        let mut survey = survey(whole());
        let ids: Vec<String> =
            survey.view.members().take(2).map(|member| member.id.clone()).collect();
        for answer in &mut survey.answers[..3] {
            let info = &mut answer.report.as_mut().expect("it answered").info;
            info.insert("cluster_nodes_wrong".into(), ids[1].clone());
            info.insert("cluster_nodes_at_odds".into(), String::new());
        }
        let found = texts(&judge(&survey));
        let one = "degraded: 127.0.0.1:7001 has diverged from the other replicas of its shard";
        assert_eq!(found, [one]);
        for answer in &mut survey.answers[..3] {
            let info = &mut answer.report.as_mut().expect("it answered").info;
            info.insert("cluster_nodes_wrong".into(), String::new());
            info.insert("cluster_nodes_at_odds".into(), ids.join(","));
        }
        let found = texts(&judge(&survey));
        assert_eq!(found, ["degraded: replicas 127.0.0.1:7000 and 127.0.0.1:7001 have diverged"]);
    }

    #[test]
    fn a_node_that_sees_another_topology_is_named() {
        let mut survey = survey(whole());
        let stale = survey.answers[4].report.as_mut().expect("it answered");
        stale.view.shards[0].members.swap(0, 1);
        assert_eq!(judge(&survey), [], "member order is irrelevant");
        let stale = survey.answers[4].report.as_mut().expect("it answered");
        stale.view.shards[0].slots = vec![(0, 8190)];
        let found = texts(&judge(&survey));
        assert!(found[0].starts_with("degraded: 127.0.0.1:7004 disagrees with"), "{found:?}");
    }
}
