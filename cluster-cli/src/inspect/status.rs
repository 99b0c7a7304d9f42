//! `cluster-cli status`: prints a summary of the cluster, a table of its nodes and the slot map.

use quoris_diagnostics::json::{StatusDocument, health_label, total_keys};
use serde_json::json;

use crate::{
    args::InspectArgs,
    connect::{
        Connector,
        diagnostics::{self, ClusterStatus, MemberStatus},
        naming::shard_letter,
    },
    error::CliResult,
    findings::{Finding, Severity, diagnose, worst_severity},
    inspect::slot_map,
    slots::jobs::{
        job::{MigrationJob, list_jobs_or_empty},
        watch::summary,
    },
    table::{format_bytes, format_count, format_table, pluralize},
    terminal::{print_line, print_text},
    view::{Role, Shard, format_slots},
};

pub async fn run(args: &InspectArgs, connector: &Connector) -> CliResult {
    let status = diagnostics::collect_with_recheck(&args.node, connector).await?;
    let mut jobs = list_jobs_or_empty(&args.node, connector).await;
    jobs.retain(|job| !job.has_ended());
    if args.output.json {
        print_line(json!(StatusDocument::new(&status, jobs)));
    } else {
        print_text(format_status(&status, &jobs));
    }
    Ok(())
}

/// Formats the human-readable output.
pub fn format_status(status: &ClusterStatus, jobs: &[MigrationJob]) -> String {
    let mut findings = diagnose(status);
    findings.retain(|finding| finding.severity > Severity::Advice);
    let heading = ["SHARD", "SLOTS", "NODE", "ROLE", "HEALTH", "LAG", "KEYS", "MEMORY"];
    let rows: Vec<Vec<String>> = status
        .view
        .shards
        .iter()
        .enumerate()
        .flat_map(|(index, shard)| shard_rows(index, shard, status))
        .collect();
    let mut text =
        summary_line(status, &findings) + "\n\n" + &format_table(&heading, &rows, &[5, 6, 7]);
    text.extend(["\nSLOTS  one letter per 64 slots\n", &slot_map::draw(&status.view.owners())]);
    if !jobs.is_empty() {
        text.extend(["\nmigrating: ", &summary(jobs), "; see `cluster-cli jobs`\n"]);
    }
    if !findings.is_empty() {
        text.push('\n');
        for finding in &findings {
            text.extend([finding.severity.name(), ": ", finding.text.as_str(), "\n"]);
        }
        text += "run `cluster-cli doctor` for explanations and fixes\n";
    }
    text
}

/// Formats the one-line summary: state, shards, nodes, keys, epoch and cluster version.
pub fn summary_line(status: &ClusterStatus, findings: &[Finding]) -> String {
    let responding_leaders =
        status.nodes.iter().filter(|node| node.member.role == Role::Leader && node.report.is_ok());
    let is_count_complete = responding_leaders.count() >= status.view.shards.len();
    let keys = pluralize(total_keys(status), "key");
    let version = match (status.cluster_version(), status.pending_version()) {
        (Some(active), Some(pending)) => {
            format!(", cluster version {active} ({pending} is not finalized)")
        }
        (Some(active), None) => format!(", cluster version {active}"),
        (None, _) => String::new(),
    };
    format!(
        "{}: {}, {}, {}, epoch {}{version}",
        worst_severity(findings).map_or("healthy", Severity::name),
        pluralize(status.view.shards.len() as u64, "shard"),
        pluralize(status.nodes.len() as u64, "node"),
        if is_count_complete { keys.as_str() } else { "key count unknown" },
        status.epoch()
    )
}

fn shard_rows(index: usize, shard: &Shard, status: &ClusterStatus) -> Vec<Vec<String>> {
    let mut members: Vec<_> = shard.replicas().collect();
    members.sort_by_key(|member| (member.role, member.is_standby, &member.site));
    let row = |(position, node): (usize, &MemberStatus)| {
        let is_first = position == 0;
        let name = if is_first { shard_letter(index).to_string() } else { String::new() };
        let slots = if is_first { format_shard_slots(shard) } else { String::new() };
        let member = &node.member;
        let role = match member.role {
            Role::Leader => "leader".to_owned(),
            Role::Follower if member.is_standby => format!("standby ({})", member.site),
            Role::Follower => "follower".to_owned(),
        };
        let lag = status.lag(member).map_or_else(String::new, format_count);
        let (keys, memory) = match &node.report {
            Ok(report) => (format_count(report.key_count), format_bytes(report.memory_bytes)),
            Err(_) => ("-".into(), "-".into()),
        };
        let health = health_label(node, status).into();
        vec![name, slots, member.address.to_string(), role, health, lag, keys, memory]
    };
    members.iter().filter_map(|member| status.node(&member.id)).enumerate().map(row).collect()
}

/// Shows a single range, or else only the count; the slot map has the details.
fn format_shard_slots(shard: &Shard) -> String {
    if shard.slots.len() <= 1 {
        format_slots(&shard.slots)
    } else {
        pluralize(shard.slot_count() as u64, "slot")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, status_from_view};

    #[test]
    fn summary_shows_an_upgrade_that_is_not_finalized() {
        let mut status = status_from_view(healthy_view());
        for (active, expected) in [("1", "version 1 (2 is not finalized)"), ("2", "version 2")] {
            let info = &mut status.nodes[0].report.as_mut().unwrap().server_info;
            info.insert("quoris_cluster_version".into(), active.into());
            info.insert("quoris_supported_version".into(), "2".into());
            assert!(summary_line(&status, &[]).ends_with(expected));
        }
    }

    #[test]
    fn status_table_lists_roles_and_health() {
        let mut view = healthy_view();
        view.shards[1].members[2].id = "silent".into();
        let mut status = status_from_view(view);
        let lagging = status.nodes[1].report.as_mut().expect("the node responded");
        lagging.view.shards[0].members[1].offset = 7;
        let expected = "\
degraded: 2 shards, 6 nodes, 3,000 keys, epoch 3

SHARD  SLOTS       NODE            ROLE      HEALTH       LAG   KEYS   MEMORY
A      0-8191      127.0.0.1:7000  leader    ok                1,500  1.0 MiB
                   127.0.0.1:7001  follower  ok             3  1,500  1.0 MiB
                   127.0.0.1:7002  follower  ok             0  1,500  1.0 MiB
B      8192-16383  127.0.0.1:7003  leader    ok                1,500  1.0 MiB
                   127.0.0.1:7004  follower  ok             0  1,500  1.0 MiB
                   127.0.0.1:7005  follower  unreachable           -        -

SLOTS  one letter per 64 slots
";
        let text = format_status(&status, &[]);
        let (table, rest) = text.split_at(expected.len());
        assert_eq!(table, expected);
        assert!(rest.contains("\n12288  BBBB"), "{rest}");
        let finding = "\ndegraded: 127.0.0.1:7005 of shard B is unreachable\n";
        assert!(rest.contains(finding), "{rest}");
    }
}
