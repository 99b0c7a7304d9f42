//! Per-node checks: disk, memory, replication lag, clock and release.

use std::collections::BTreeMap;

use super::{Finding, Severity};
use crate::{
    survey::{Report, Survey, number},
    table::{bytes, counted, grouped},
    view::Member,
};

/// Expiration uses the leader's clock, so a larger skew would be noticeable after a failover.
const CLOCK_OFF_US: i64 = 1_000_000;

/// A clock or a shard's time that is off by more than this degrades the cluster.
const CLOCK_DEGRADED_US: i64 = 60_000_000;

/// A few thousand entries take about a second to apply. A larger lag means that the follower cannot
/// keep up.
const LAG_ENTRIES: u64 = 10_000;

/// The fraction of `maxmemory`, or else of system memory, above which a node is reported.
const MEMORY_FULL: f64 = 0.9;

const DISK_FULL: f64 = 0.9;

/// Checks every node that responded.
pub fn judge(survey: &Survey) -> Vec<Finding> {
    let answered = survey.view.members().filter_map(|it| Some((it, survey.report(&it.id)?)));
    let mut findings = Vec::new();
    for (member, report) in answered {
        findings.extend(judge_disk(member, report));
        findings.extend(judge_memory(member, report));
        findings.extend(judge_lag(member, survey));
        findings.extend(judge_drain(member, report));
        findings.extend(judge_shard_time(member, report));
    }
    findings.extend(judge_space(survey));
    findings.extend(judge_clocks(survey));
    findings.extend(judge_releases(survey));
    findings
}

fn judge_disk(member: &Member, report: &Report) -> Option<Finding> {
    let address = &member.address;
    let says = |field: &str, word: &str| report.general.get(field).is_some_and(|it| it == word);
    if says("rdb_last_bgsave_status", "err") {
        return Some(Finding::degraded(
            format!("{address} could not write its last snapshot"),
            "Its log keeps growing until a snapshot succeeds; the node retries automatically. \
             The usual cause is a full disk. See the node's log for the error.",
        ));
    }
    None
}

/// Nodes on one host usually share a disk, so equal-sized disks on a host are reported once.
fn judge_space(survey: &Survey) -> Vec<Finding> {
    let mut disks: BTreeMap<(&str, u64), (u64, Vec<&Member>)> = BTreeMap::new();
    for member in survey.view.members() {
        let Some(report) = survey.report(&member.id) else { continue };
        let size = |field| number::<u64>(&report.general, field);
        let sizes = size("quoris_disk_total_bytes").zip(size("quoris_disk_free_bytes"));
        let Some((total, free)) = sizes.filter(|(total, _)| *total > 0) else { continue };
        let disk = disks.entry((&member.address.host, total)).or_insert((free, Vec::new()));
        disk.0 = free.min(disk.0);
        disk.1.push(member);
    }
    let is_full = |total: u64, free: u64| free as f64 <= total as f64 * (1.0 - DISK_FULL);
    let full = disks.into_iter().filter(|((_, total), (free, _))| is_full(*total, *free));
    full.map(|((host, total), (free, members))| {
        let whose = match members[..] {
            [member] => member.address.to_string(),
            _ => format!("{} on {host}", counted(members.len() as u64, "node")),
        };
        Finding::advice(
            format!("the disk of {whose} has {} left of {}", bytes(free), bytes(total)),
            "A node with a full disk stops acknowledging writes. Free some space or move the \
             node.",
        )
    })
    .collect()
}

fn judge_memory(member: &Member, report: &Report) -> Option<Finding> {
    let limit = number(&report.general, "maxmemory").filter(|limit: &u64| *limit > 0);
    let system: Option<u64> = number(&report.general, "total_system_memory");
    let limit = limit.or(system).filter(|limit| *limit > 0)?;
    let is_full = report.memory_bytes as f64 > limit as f64 * MEMORY_FULL;
    is_full.then(|| {
        Finding::advice(
            format!(
                "{} uses {} of {} of memory",
                member.address,
                bytes(report.memory_bytes),
                bytes(limit)
            ),
            "Add a shard; it takes over a share of the slots and their keys.",
        )
        .mended_by(format_args!("add-shard NEW:PORT NEW:PORT NEW:PORT --node {}", member.address))
    })
}

fn judge_lag(member: &Member, survey: &Survey) -> Option<Finding> {
    let lag = survey.lag(member).filter(|lag| *lag > LAG_ENTRIES)?;
    Some(Finding::advice(
        format!("{} is {} entries behind its leader", member.address, grouped(lag)),
        "Replication lag is normal after a restart. If it persists, the node's disk or CPU is \
         slower than its peers'. A lagging replica does not hold the most recent writes.",
    ))
}

fn judge_drain(member: &Member, report: &Report) -> Option<Finding> {
    let is_drained = number(&report.general, "quoris_draining") == Some(1);
    is_drained.then(|| {
        Finding::advice(
            format!("{} is drained and will not become a leader", member.address),
            "This is expected during maintenance. Draining ends when the node restarts.",
        )
        .mended_by(format_args!("drain --undo {}", member.address))
    })
}

fn clock_severity(off_us: i64) -> Severity {
    if off_us.abs() > CLOCK_DEGRADED_US { Severity::Degraded } else { Severity::Advice }
}

fn judge_shard_time(member: &Member, report: &Report) -> Option<Finding> {
    // Only a leader reports skew. On a follower, a slow clock would look like shard time being ahead.
    number::<i64>(&report.general, "quoris_clock_skew_ms")?;
    let ahead_us = number::<i64>(&report.general, "quoris_time_ahead_ms")?.saturating_mul(1000);
    (ahead_us > CLOCK_OFF_US).then(|| {
        let (address, seconds) = (&member.address, ahead_us as f64 / 1e6);
        Finding::new(
            clock_severity(ahead_us),
            format!("the time of the shard led by {address} is {seconds:.1} s ahead of its clock"),
            format!(
                "Keys with an absolute expiration time expire early by that amount. Correct \
                 the clocks, then send CLUSTER RESETTIME to {address}."
            ),
        )
    })
}

fn judge_clocks(survey: &Survey) -> Vec<Finding> {
    let Some(moment) = survey.reports().map(|report| report.asked).min() else { return Vec::new() };
    let mut times: Vec<i64> =
        survey.reports().filter_map(|report| report.time_at(moment)).collect();
    times.sort_unstable();
    let Some(median) = times.get(times.len() / 2) else { return Vec::new() };
    let judge = |member: &Member| {
        let off = survey.report(&member.id)?.time_at(moment)? - median;
        (off.abs() > CLOCK_OFF_US).then(|| {
            let direction = if off > 0 { "ahead of" } else { "behind" };
            Finding::new(
                clock_severity(off),
                format!(
                    "the clock of {} is {:.1} s {direction} the other nodes",
                    member.address,
                    off.abs() as f64 / 1e6
                ),
                "Keys expire by the shard leader's clock, so a skewed clock makes them expire \
                 early or late. Synchronize the machine with NTP.",
            )
        })
    };
    survey.view.members().filter_map(judge).collect()
}

fn judge_releases(survey: &Survey) -> Option<Finding> {
    let mut releases: BTreeMap<&str, u64> = BTreeMap::new();
    survey.reports().for_each(|report| *releases.entry(&report.version).or_default() += 1);
    let told: Vec<String> = releases
        .iter()
        .map(|(release, nodes)| format!("{release} on {}", counted(*nodes, "node")))
        .collect();
    (releases.len() > 1).then(|| {
        Finding::advice(
            format!("the nodes run different releases: {}", told.join(", ")),
            "This is expected during a rolling upgrade. New features become available once \
             all nodes are upgraded.",
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::texts, *};
    use crate::survey::fixture::{survey, whole};

    fn with(fields: &[(&str, &str)]) -> Vec<String> {
        let mut survey = survey(whole());
        let report = survey.answers[1].report.as_mut().expect("it answered");
        report.general.extend(fields.iter().map(|(name, value)| ((*name).into(), (*value).into())));
        texts(&judge(&survey))
    }

    #[test]
    fn a_node_tells_of_its_disk_and_memory() {
        let cases: [(&[(&str, &str)], &str); 4] = [
            (
                &[("rdb_last_bgsave_status", "err")],
                "degraded: 127.0.0.1:7001 could not write its last snapshot",
            ),
            (
                &[("quoris_disk_total_bytes", "1024"), ("quoris_disk_free_bytes", "100")],
                "advice: the disk of 127.0.0.1:7001 has 100 B left of 1.0 KiB",
            ),
            (
                &[("maxmemory", "1048577"), ("total_system_memory", "99999999")],
                "advice: 127.0.0.1:7001 uses 1.0 MiB of 1.0 MiB of memory",
            ),
            (
                &[("quoris_draining", "1")],
                "advice: 127.0.0.1:7001 is drained and will not become a leader",
            ),
        ];
        for (fields, expected) in cases {
            assert_eq!(with(fields), [expected]);
        }
        assert!(with(&[("maxmemory", "0")]).is_empty());
    }

    #[test]
    fn a_disk_that_nodes_share_is_told_once() {
        let mut survey = survey(whole());
        for (place, answer) in survey.answers.iter_mut().enumerate().take(4) {
            let report = answer.report.as_mut().expect("it answered");
            report.general.insert("quoris_disk_total_bytes".into(), "1024".into());
            report.general.insert("quoris_disk_free_bytes".into(), (100 - place).to_string());
        }
        let expected = "advice: the disk of 4 nodes on 127.0.0.1 has 97 B left of 1.0 KiB";
        assert_eq!(texts(&judge(&survey)), [expected]);
    }

    #[test]
    fn a_clock_is_compared_with_those_of_the_others() {
        let mut survey = survey(whole());
        let moment = survey.answers[0].report.as_ref().expect("it answered").asked;
        for (place, answer) in survey.answers.iter_mut().enumerate() {
            let report = answer.report.as_mut().expect("it answered");
            // Querying the nodes at different times must not count as skew.
            report.asked = moment + Duration::from_secs(place as u64);
            let off = if place == 4 { -2_500_000 } else { 0 };
            let time = 1_000_000_000 + 1_000_000 * place as i64 + off;
            report.general.insert("server_time_usec".into(), time.to_string());
        }
        let found = texts(&judge(&survey));
        assert_eq!(
            found,
            ["advice: the clock of 127.0.0.1:7004 is 2.5 s behind the other nodes"]
        );
    }

    #[test]
    fn a_follower_far_behind_and_an_old_release_are_told_of() {
        let mut survey = survey(whole());
        let leader = survey.answers[0].report.as_mut().expect("it answered");
        leader.general.insert("master_repl_offset".into(), "20000".into());
        let follower = "ip=127.0.0.1,port=7002,state=online,offset=5000,lag=9";
        leader.general.insert("slave1".into(), follower.into());
        leader.version = "0.0.9".into();
        let found = texts(&judge(&survey));
        assert_eq!(
            found,
            [
                "advice: 127.0.0.1:7002 is 15,000 entries behind its leader",
                "advice: the nodes run different releases: 0.0.9 on 1 node, 0.1.0 on 5 nodes",
            ]
        );
    }
}
