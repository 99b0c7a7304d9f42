//! What is wrong with a cluster, and what mends it: pure judgements of what its
//! nodes have told. `check` counts them, `doctor` explains them.

mod agreement;
mod jobs;
mod nodes;
mod raft;
mod shards;
mod slots;

use std::cmp::Reverse;

use serde::Serialize;

pub use self::jobs::judge_jobs;
use crate::{health::Group, survey::Survey};

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// All is well, and could be better.
    Advice,
    /// Everything is served, with less redundancy than meant.
    Degraded,
    /// A shard or the topology group cannot commit, or some slots have no owner.
    Broken,
}

impl Severity {
    /// The word for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Advice => "advice",
            Self::Degraded => "degraded",
            Self::Broken => "broken",
        }
    }
}

/// One thing that is not as it should be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// What.
    pub text: String,
    /// What follows from it, and what to do.
    pub explanation: String,
    /// The command that mends it; words in capitals are to be filled in.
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

    /// Names the command of the tool that mends it.
    fn mended_by(mut self, command: impl std::fmt::Display) -> Self {
        self.command = Some(format!("cluster-cli {command}"));
        self
    }
}

/// The worst that is wrong, if anything is; mere advice does not count.
pub fn worst(findings: &[Finding]) -> Option<Severity> {
    let severities = findings.iter().map(|finding| finding.severity);
    severities.max().filter(|severity| *severity > Severity::Advice)
}

/// Everything that is to be said about a survey, the worst first.
pub fn judge(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(raft::judge(survey));
    findings.extend(slots::judge(survey));
    findings.extend(shards::judge(survey));
    findings.extend(agreement::judge(survey));
    findings.extend(nodes::judge(survey));
    if !accepts_changes(survey) {
        findings.retain(|finding| finding.severity > Severity::Advice || finding.command.is_none());
    }
    sort(&mut findings);
    findings
}

/// Whether every Raft group can commit. Otherwise commands that move nodes or slots would fail, and must
/// not be recommended.
pub fn accepts_changes(survey: &Survey) -> bool {
    let shards = survey.view.shards.iter().map(|shard| Group::shard(survey, shard));
    shards.chain([Group::topology(survey)]).all(|group| group.committer().is_some())
}

/// The worst first, otherwise as they were found.
pub fn sort(findings: &mut [Finding]) {
    findings.sort_by_key(|finding| Reverse(finding.severity));
}

/// The findings as lines, for tests.
#[cfg(test)]
fn texts(findings: &[Finding]) -> Vec<String> {
    let line = |finding: &Finding| format!("{}: {}", finding.severity.name(), finding.text);
    findings.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn nothing_is_wrong_with_a_whole_cluster() {
        assert_eq!(judge(&survey(whole())), []);
    }

    #[test]
    fn advice_is_no_illness() {
        let advice = [Finding::advice(String::new(), "")];
        assert_eq!(worst(&advice), None);
        assert_eq!(worst(&[]), None);
    }
}
