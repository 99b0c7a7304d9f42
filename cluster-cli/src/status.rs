//! `cluster-cli status`: prints a summary of the cluster, a table of its nodes and the slot map.

use quoris_survey::document::{document, health, leader_keys};

use crate::{
    args::Target,
    failure::Outcome,
    findings::{Finding, Severity, judge, worst},
    jobs::{
        job::{Job, known_to},
        watch::summary,
    },
    naming::letter,
    output::{say, show},
    slot_map,
    survey::{self, Answer, Survey},
    table::{bytes, counted, grouped, layout},
    view::{Role, Shard, slot_ranges},
};

pub async fn run(args: &Target) -> Outcome {
    let password = args.access.password.as_deref();
    let survey = survey::take_confirmed(&args.node, password).await?;
    let mut jobs = known_to(&args.node, password).await;
    jobs.retain(|job| !job.has_ended());
    if args.output.json {
        say(document(&survey, &jobs));
    } else {
        show(text(&survey, &jobs));
    }
    Ok(())
}

/// Formats the human-readable output.
pub fn text(survey: &Survey, jobs: &[Job]) -> String {
    let mut findings = judge(survey);
    findings.retain(|finding| finding.severity > Severity::Advice);
    let heading = ["SHARD", "SLOTS", "NODE", "ROLE", "HEALTH", "LAG", "KEYS", "MEMORY"];
    let rows: Vec<Vec<String>> = survey
        .view
        .shards
        .iter()
        .enumerate()
        .flat_map(|(place, shard)| shard_rows(place, shard, survey))
        .collect();
    let mut text = summary_of(survey, &findings) + "\n\n" + &layout(&heading, &rows, &[5, 6, 7]);
    text.extend(["\nSLOTS  one letter per 64 slots\n", &slot_map::draw(&survey.view.owners())]);
    if !jobs.is_empty() {
        text.extend(["\nmigrating: ", &summary(jobs), "; see `cluster-cli jobs`\n"]);
    }
    if !findings.is_empty() {
        text.push('\n');
    }
    for finding in &findings {
        text.extend([finding.severity.name(), ": ", finding.text.as_str(), "\n"]);
    }
    if !findings.is_empty() {
        text += "run `cluster-cli doctor` for explanations and fixes\n";
    }
    text
}

/// Formats the one-line summary: state, shards, nodes, keys and epoch.
pub fn summary_of(survey: &Survey, findings: &[Finding]) -> String {
    format!(
        "{}: {}, {}, {}, epoch {}",
        worst(findings).map_or("healthy", Severity::name),
        counted(survey.view.shards.len() as u64, "shard"),
        counted(survey.answers.len() as u64, "node"),
        counted(leader_keys(survey), "key"),
        survey.epoch()
    )
}

fn shard_rows(place: usize, shard: &Shard, survey: &Survey) -> Vec<Vec<String>> {
    let mut members: Vec<_> = shard.members.iter().collect();
    members.sort_by_key(|member| member.role);
    let row = |(place_in_shard, answer): (usize, &Answer)| {
        let is_first = place_in_shard == 0;
        let name = if is_first { letter(place).to_string() } else { String::new() };
        let slots = if is_first { slots_of(shard) } else { String::new() };
        let member = &answer.member;
        let role = match member.role {
            Role::Leader => "leader",
            Role::Follower => "follower",
        };
        let lag = survey.lag(member).map_or_else(String::new, grouped);
        let mut row = vec![name, slots, member.address.to_string(), role.into()];
        row.extend(match &answer.report {
            Ok(report) => [
                health(answer, survey).into(),
                lag,
                grouped(report.key_count),
                bytes(report.memory_bytes),
            ],
            Err(_) => ["no answer".into(), lag, "-".into(), "-".into()],
        });
        row
    };
    members.iter().filter_map(|member| survey.answer(&member.id)).enumerate().map(row).collect()
}

/// Shows a single range, or else only the count; the slot map has the details.
fn slots_of(shard: &Shard) -> String {
    if shard.slots.len() <= 1 {
        slot_ranges(&shard.slots)
    } else {
        counted(shard.slot_count() as u64, "slot")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn the_table_shows_who_does_what() {
        let mut view = whole();
        view.shards[1].members[2].id = "silent".into();
        let mut survey = survey(view);
        let slow = survey.answers[1].report.as_mut().expect("it answered");
        slow.view.shards[0].members[1].offset = 7;
        let expected = "\
degraded: 2 shards, 6 nodes, 3,000 keys, epoch 3

SHARD  SLOTS       NODE            ROLE      HEALTH     LAG   KEYS   MEMORY
A      0-8191      127.0.0.1:7000  leader    ok              1,500  1.0 MiB
                   127.0.0.1:7001  follower  ok           3  1,500  1.0 MiB
                   127.0.0.1:7002  follower  ok           0  1,500  1.0 MiB
B      8192-16383  127.0.0.1:7003  leader    ok              1,500  1.0 MiB
                   127.0.0.1:7004  follower  ok           0  1,500  1.0 MiB
                   127.0.0.1:7005  follower  no answer           -        -

SLOTS  one letter per 64 slots
";
        let text = text(&survey, &[]);
        let (table, rest) = text.split_at(expected.len());
        assert_eq!(table, expected);
        assert!(rest.contains("\n12288  BBBB"), "{rest}");
        let finding = "\ndegraded: 127.0.0.1:7005 of shard B is unreachable\n";
        assert!(rest.contains(finding), "{rest}");
    }
}
