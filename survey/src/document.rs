//! The JSON form of a [`ClusterStatus`], for scripts and the dashboard.

use serde_json::{Value, json};

use crate::{
    findings::{Severity, judge, worst},
    health::{Group, local_problem},
    job::Job,
    survey::{Answer, Survey, number},
    view::{Role, Shard},
};

/// Sums the key counts of the shard leaders. Followers hold copies of the same keys.
pub fn leader_keys(survey: &Survey) -> u64 {
    let leaders = survey.answers.iter().filter(|answer| answer.member.role == Role::Leader);
    leaders.filter_map(|answer| Some(answer.report.as_ref().ok()?.key_count)).sum()
}

/// A node's state in a word or two; `ok` only if it is receiving both of its logs.
pub fn health(answer: &Answer, survey: &Survey) -> &'static str {
    let id = &answer.member.id;
    let shard = &survey.view.shards[survey.view.home_of(id).expect("a member has a shard")];
    let topology = Group::topology(survey);
    let misses_topology = topology.committer().is_some() && !topology.replicates_to(id);
    let is = |field: &str| {
        answer.report.as_ref().is_ok_and(|report| number(&report.general, field) == Some(1))
    };
    match () {
        () if answer.report.is_err() => "no answer",
        () if is("loading") => "loading",
        () if survey.health(id).is_none() => "unknown",
        () if survey.health(id).and_then(local_problem).is_some() => "unavailable",
        () if Group::shard(survey, shard).committer().is_none() => "no quorum",
        () if !survey.is_replicating(id) || misses_topology => "not in sync",
        () if is("quoris_draining") => "drained",
        () => "ok",
    }
}

/// Builds the JSON document with all shards, nodes, migration jobs and findings.
pub fn document(survey: &Survey, jobs: &[Job]) -> Value {
    let findings = judge(survey);
    let shards: Vec<Value> =
        survey.view.shards.iter().map(|shard| shard_value(shard, survey)).collect();
    json!({
        "state": worst(&findings).map_or("ok", Severity::name),
        "epoch": survey.epoch(),
        "keys": leader_keys(survey),
        "shards": shards,
        "jobs": jobs,
        "findings": findings,
    })
}

fn shard_value(shard: &Shard, survey: &Survey) -> Value {
    let node = |answer: &Answer| {
        let report = answer.report.as_ref();
        json!({
            "id": answer.member.id,
            "address": answer.member.address,
            "role": answer.member.role,
            "answers": report.is_ok(),
            "error": report.err(),
            "version": report.ok().map(|report| &report.version),
            "keys": report.ok().map(|report| report.key_count),
            "memory_bytes": report.ok().map(|report| report.memory_bytes),
            "zone": answer.member.zone,
            "health": health(answer, survey),
            "lag_entries": survey.lag(&answer.member),
        })
    };
    let nodes: Vec<Value> =
        shard.members.iter().filter_map(|member| survey.answer(&member.id)).map(node).collect();
    json!({ "id": shard.id, "slots": shard.slots, "slot_count": shard.slot_count(), "nodes": nodes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn the_document_says_the_same() {
        let document = document(&survey(whole()), &[]);
        assert_eq!(document["state"], "ok");
        assert_eq!(document["keys"], 3000);
        assert_eq!(document["shards"][1]["slots"], json!([[8192, 16383]]));
        assert_eq!(document["shards"][1]["nodes"][0]["role"], "leader");
    }
}
