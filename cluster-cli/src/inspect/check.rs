//! `cluster-cli check` and `doctor`. Both report [`crate::findings`]: `check` lists them for
//! scripts, and `doctor` explains them and suggests fixes.

use serde_json::json;

use crate::{
    args::InspectArgs,
    connect::{
        Connector,
        diagnostics::{self, ClusterStatus},
    },
    error::{CliError, CliResult, ErrorCode},
    findings::{
        Finding, Severity, accepts_changes, diagnose, diagnose_latency, diagnose_migrations,
        diagnose_service, sort, worst_severity,
    },
    inspect::status::summary_line,
    slots::jobs::job::list_jobs_or_empty,
    table::{pluralize, wrap_text},
    terminal::{print_line, print_text},
};

/// The default terminal width.
const WRAP_WIDTH: usize = 80;

/// Runs `check`.
pub async fn check(args: &InspectArgs, connector: &Connector) -> CliResult {
    let status = diagnostics::collect_with_recheck(&args.node, connector).await?;
    let findings = diagnose(&status);
    if args.output.json {
        print_json(&status, &findings);
    } else {
        if worst_severity(&findings).is_none() {
            print_line(healthy_summary(&status));
        }
        for finding in &findings {
            print_line(format_args!("{}: {}", finding.severity.name(), finding.text));
        }
    }
    exit_status(&findings)
}

/// Runs `doctor`.
pub async fn doctor(args: &InspectArgs, connector: &Connector) -> CliResult {
    let status = diagnostics::collect_with_recheck(&args.node, connector).await?;
    let mut findings = diagnose(&status);
    findings.extend(diagnose_latency(&status));
    if accepts_changes(&status) {
        findings.extend(diagnose_migrations(
            &list_jobs_or_empty(&args.node, connector).await,
            &status.suggested_seed(),
        ));
    }
    sort(&mut findings);
    if args.output.json {
        print_json(&status, &findings);
    } else {
        let is_healthy = worst_severity(&findings).is_none();
        print_line(if is_healthy {
            healthy_summary(&status)
        } else {
            summary_line(&status, &findings)
        });
        print_text(explain(&findings));
    }
    exit_status(&findings)
}

fn healthy_summary(status: &ClusterStatus) -> String {
    format!(
        "ok: {} on {}; every shard and the topology group can commit, and every replica is \
         receiving the log",
        pluralize(status.view.shards.len() as u64, "shard"),
        pluralize(status.nodes.len() as u64, "node")
    )
}

fn print_json(status: &ClusterStatus, findings: &[Finding]) {
    let state = worst_severity(findings).map_or("ok", Severity::name);
    let (shards, nodes) = (status.view.shards.len(), status.nodes.len());
    print_line(json!({ "state": state, "shards": shards, "nodes": nodes, "findings": findings }));
}

/// Maps the worst finding to the exit code. Advice alone counts as success.
fn exit_status(findings: &[Finding]) -> CliResult {
    let count = findings.iter().filter(|finding| finding.severity > Severity::Advice).count();
    let finding_count = pluralize(count as u64, "finding");
    match worst_severity(findings) {
        Some(Severity::Broken) => Err(CliError::new(
            ErrorCode::CheckFailed,
            format!("{finding_count}; part of the cluster is unavailable"),
        )),
        Some(Severity::Degraded) => Err(CliError::new(
            ErrorCode::Degraded,
            format!("{finding_count}; every slot is served"),
        )),
        Some(Severity::Advice) | None => Ok(()),
    }
}

/// Succeeds if the cluster serves and replicates normally. Otherwise fails with the exit code of
/// `check` and the findings.
pub fn require_healthy(status: &ClusterStatus) -> CliResult {
    let findings = diagnose_service(status);
    let problems = findings.iter().filter(|finding| finding.severity > Severity::Advice);
    let problems: Vec<&str> = problems.map(|finding| finding.text.as_str()).collect();
    exit_status(&findings).map_err(|error| CliError::new(error.code, problems.join("; ")))
}

/// Formats each finding with its explanation and suggested command.
fn explain(findings: &[Finding]) -> String {
    let explain_finding = |finding: &Finding| {
        let title = format!("{}: {}", finding.severity.name(), finding.text);
        let mut text = format!(
            "\n{}{}",
            wrap_text(&title, WRAP_WIDTH, ""),
            wrap_text(&finding.explanation, WRAP_WIDTH, "  ")
        );
        if let Some(command) = &finding.command {
            text.extend(["  $ ", command, "\n"]);
        }
        text
    };
    findings.iter().map(explain_finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, status_from_view};

    #[test]
    fn explanation_includes_suggested_command() {
        let mut view = healthy_view();
        view.shards[1].members[2].id = "silent".into();
        let expected = "
degraded: 127.0.0.1:7005 of shard B is unreachable
  Restart it, or replace it with an empty node if it is permanently lost. If its
  disk is full, free space first. Error: no answer
  $ cluster-cli replace-node 127.0.0.1:7005 NEW:PORT --node 127.0.0.1:7000
";
        assert_eq!(explain(&diagnose(&status_from_view(view))), expected);
    }
}
