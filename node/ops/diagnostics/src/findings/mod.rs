//! Health checks: pure functions that turn a [`ClusterStatus`] into findings with suggested fixes.
//! `cluster-cli check` lists the findings and `cluster-cli doctor` explains them.

mod archive;
mod audit;
mod colocation;
mod consistency;
mod feeds;
mod jobs;
mod latency;
mod nodes;
mod raft;
mod recovery;
mod shards;
mod sites;
mod slots;

use std::cmp::Reverse;

use serde::Serialize;

pub use self::archive::check_archive_coverage;
pub use self::audit::audit;
pub use self::colocation::{cross_slot_requests, cross_slot_scripts};
pub use self::jobs::diagnose_migrations;
pub use self::latency::diagnose_latency;
pub use self::nodes::check_shard_time_ahead;
use crate::{health::GroupStatus, status::ClusterStatus};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub enum Severity {
    /// The cluster is healthy, but could be improved.
    Advice,
    /// Every slot is served, but with less redundancy than configured, with conflicting
    /// configurations, or after a loss of writes.
    Degraded,
    /// A shard or the topology group cannot commit, or some slots may have no owner.
    Broken,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Advice => "advice",
            Self::Degraded => "degraded",
            Self::Broken => "broken",
        }
    }
}

/// One problem or recommendation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct Finding {
    pub severity: Severity,
    /// A one-line description.
    pub text: String,
    /// The impact and the recommended action.
    pub explanation: String,
    /// A command that fixes the problem. Uppercase words are placeholders.
    pub command: Option<String>,
}

impl Finding {
    fn new(severity: Severity, text: String, explanation: impl Into<String>) -> Self {
        Self { severity, text, explanation: explanation.into(), command: None }
    }

    fn broken(text: String, explanation: impl Into<String>) -> Self {
        Self::new(Severity::Broken, text, explanation)
    }

    fn degraded(text: String, explanation: impl Into<String>) -> Self {
        Self::new(Severity::Degraded, text, explanation)
    }

    fn advice(text: String, explanation: impl Into<String>) -> Self {
        Self::new(Severity::Advice, text, explanation)
    }

    /// Attaches the `cluster-cli` subcommand that fixes the problem.
    fn with_fix(mut self, command: impl std::fmt::Display) -> Self {
        self.command = Some(format!("cluster-cli {command}"));
        self
    }
}

/// Returns the highest severity, ignoring advice.
pub fn worst_severity(findings: &[Finding]) -> Option<Severity> {
    let severities = findings.iter().map(|finding| finding.severity);
    severities.max().filter(|severity| *severity > Severity::Advice)
}

/// Runs all checks except [`diagnose_migrations`] and [`diagnose_latency`], and returns the findings,
/// most severe first.
pub fn diagnose(status: &ClusterStatus) -> Vec<Finding> {
    let mut findings = diagnose_service(status);
    findings.extend(audit(status));
    findings.extend(archive::check(status));
    findings.extend(feeds::check(status));
    findings.extend(sites::check(status));
    sort(&mut findings);
    findings
}

/// Like [`diagnose`], without the findings of [`audit()`] and about the archive, the feeds and the
/// sites, which waiting does not resolve.
pub fn diagnose_service(status: &ClusterStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(raft::check(status));
    findings.extend(recovery::check(status));
    // A shard should have all its nodes before it gets slots.
    findings.extend(shards::check(status));
    findings.extend(slots::check(status));
    findings.extend(consistency::check(status));
    findings.extend(nodes::check(status));
    findings.extend(colocation::check(status));
    if !accepts_changes(status) {
        findings.retain(|finding| finding.severity > Severity::Advice || finding.command.is_none());
    }
    sort(&mut findings);
    findings
}

/// Whether every Raft group can commit. Otherwise commands that move nodes or slots would fail, and
/// must not be recommended.
pub fn accepts_changes(status: &ClusterStatus) -> bool {
    let shards = status.view.shards.iter().map(|shard| GroupStatus::shard(status, shard));
    shards.chain([GroupStatus::topology(status)]).all(|group| group.confirmed_leader().is_some())
}

/// Sorts findings by descending severity. The sort is stable.
pub fn sort(findings: &mut [Finding]) {
    findings.sort_by_key(|finding| Reverse(finding.severity));
}

/// The findings as lines, for tests.
#[cfg(test)]
fn finding_lines(findings: &[Finding]) -> Vec<String> {
    let line = |finding: &Finding| format!("{}: {}", finding.severity.name(), finding.text);
    findings.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::fixture::{healthy_view, status_from_view};

    #[test]
    fn healthy_cluster_has_no_findings() {
        assert_eq!(diagnose(&status_from_view(healthy_view())), []);
    }

    #[test]
    fn advice_does_not_affect_worst_severity() {
        let advice = [Finding::advice(String::new(), "")];
        assert_eq!(worst_severity(&advice), None);
        assert_eq!(worst_severity(&[]), None);
    }
}
