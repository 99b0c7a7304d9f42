//! `cluster-cli check` and `doctor`. Both report [`crate::findings`]: `check` lists them for
//! scripts, and `doctor` explains them and suggests fixes.

use serde_json::json;

use crate::{
    args::Target,
    failure::{Code, Failure, Outcome},
    findings::{Finding, Severity, accepts_changes, judge, judge_jobs, sort, worst},
    jobs::job::known_to,
    output::{say, show},
    status::summary_of,
    survey::{self, Survey},
    table::{counted, wrapped},
};

/// The default terminal width.
const WIDTH: usize = 80;

/// Runs `check`.
pub async fn check(args: &Target) -> Outcome {
    let survey = survey::take_confirmed(&args.node, args.access.password.as_deref()).await?;
    let findings = judge(&survey);
    if args.output.json {
        print_document(&survey, &findings);
    } else {
        if worst(&findings).is_none() {
            say(all_is_well(&survey));
        }
        for finding in &findings {
            say(format_args!("{}: {}", finding.severity.name(), finding.text));
        }
    }
    conclude(&findings)
}

/// Runs `doctor`.
pub async fn doctor(args: &Target) -> Outcome {
    let password = args.access.password.as_deref();
    let survey = survey::take_confirmed(&args.node, password).await?;
    let mut findings = judge(&survey);
    if accepts_changes(&survey) {
        findings.extend(judge_jobs(&known_to(&args.node, password).await, &survey.entrance()));
    }
    sort(&mut findings);
    if args.output.json {
        print_document(&survey, &findings);
    } else {
        let is_well = worst(&findings).is_none();
        say(if is_well { all_is_well(&survey) } else { summary_of(&survey, &findings) });
        show(explain(&findings));
    }
    conclude(&findings)
}

fn all_is_well(survey: &Survey) -> String {
    format!(
        "ok: {} on {}; every shard and the topology group can commit, and every replica is \
         receiving the log",
        counted(survey.view.shards.len() as u64, "shard"),
        counted(survey.answers.len() as u64, "node")
    )
}

fn print_document(survey: &Survey, findings: &[Finding]) {
    let state = worst(findings).map_or("ok", Severity::name);
    let (shards, nodes) = (survey.view.shards.len(), survey.answers.len());
    say(json!({ "state": state, "shards": shards, "nodes": nodes, "findings": findings }));
}

fn conclude(findings: &[Finding]) -> Outcome {
    let count = findings.iter().filter(|finding| finding.severity > Severity::Advice).count();
    let found = counted(count as u64, "finding");
    match worst(findings) {
        Some(Severity::Broken) => {
            Err(Failure::new(Code::Broken, format!("{found}; part of the cluster is unavailable")))
        }
        Some(Severity::Degraded) => {
            Err(Failure::new(Code::Degraded, format!("{found}; every slot is served")))
        }
        Some(Severity::Advice) | None => Ok(()),
    }
}

/// Succeeds if the cluster is healthy. Otherwise fails with the exit code of `check` and all findings.
pub fn require_healthy(survey: &Survey) -> Outcome {
    let findings = judge(survey);
    let problems = findings.iter().filter(|finding| finding.severity > Severity::Advice);
    let problems: Vec<&str> = problems.map(|finding| finding.text.as_str()).collect();
    conclude(&findings).map_err(|failure| Failure::new(failure.code, problems.join("; ")))
}

/// Formats each finding with its explanation and suggested command.
fn explain(findings: &[Finding]) -> String {
    let explain = |finding: &Finding| {
        let title = format!("{}: {}", finding.severity.name(), finding.text);
        let mut text = format!(
            "\n{}{}",
            wrapped(&title, WIDTH, ""),
            wrapped(&finding.explanation, WIDTH, "  ")
        );
        if let Some(command) = &finding.command {
            text.extend(["  $ ", command, "\n"]);
        }
        text
    };
    findings.iter().map(explain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn a_finding_is_explained_and_names_its_command() {
        let mut view = whole();
        view.shards[1].members[2].id = "silent".into();
        let expected = "
degraded: 127.0.0.1:7005 of shard B is unreachable
  Restart it, or replace it with an empty node if it is permanently lost. Error:
  no answer
  $ cluster-cli replace-node 127.0.0.1:7005 NEW:PORT --node 127.0.0.1:7000
";
        assert_eq!(explain(&judge(&survey(view))), expected);
    }
}
