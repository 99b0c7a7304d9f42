//! Shows the progress of migration jobs until they finish. Ctrl-C stops watching; the jobs
//! continue.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::{
    signal::ctrl_c,
    time::{Instant, sleep},
};

use super::job::{JobState, MigrationJob, list_jobs, total_slots};
use crate::{
    connect::{Client, Connection},
    error::{CliError, CliResult},
    table::{format_bytes, format_count},
    terminal::{Progress, print_line},
    view::{Member, View},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer, because each poll prints a line.
const JSON_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node that responds may take to learn the new owners of the slots.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Polls the given jobs until all have finished, and returns them. With `as_json`, prints one line
/// per poll.
pub async fn watch(
    client: &mut Client,
    ids: &[String],
    as_json: bool,
) -> CliResult<Vec<MigrationJob>> {
    let mut progress = Progress::new(as_json);
    let polling = async {
        loop {
            let jobs = list_jobs(client).await?;
            let jobs: Vec<MigrationJob> =
                jobs.into_iter().filter(|job| ids.contains(&job.id)).collect();
            progress.set_fraction(fraction_done(&jobs), summary(&jobs));
            if as_json {
                print_line(json!({ "jobs": jobs }));
            }
            // The cluster drops old jobs from its history, but never an active one.
            if jobs.iter().all(MigrationJob::has_ended) {
                wait_until_nodes_agree(client, &progress).await?;
                return Ok(jobs);
            }
            sleep(if as_json { JSON_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    };
    let result = tokio::select! {
        result = polling => result,
        _ = ctrl_c() => Err(CliError::unfinished(
            "the migration continues in the background; follow it with `cluster-cli jobs \
             watch`",
        )),
    };
    progress.finish();
    result
}

/// Waits until every reachable node has the slot map of the client's node. Until then even the
/// target of a completed job can redirect clients to the source.
async fn wait_until_nodes_agree(client: &mut Client, progress: &Progress) -> CliResult {
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;
    let mut view = client.view().await?;
    let mut lagging: Vec<Member> = view.members().cloned().collect();
    loop {
        let checks = lagging.into_iter().map(async |member| {
            let mut node = Connection::open(&member.endpoint(), client.connector()).await.ok()?;
            (!have_same_owners(&view, &node.view().await.ok()?)).then_some(member)
        });
        lagging = join_all(checks).await.into_iter().flatten().collect();
        if lagging.is_empty() || Instant::now() >= deadline {
            break;
        }
        sleep(POLL_INTERVAL).await;
        view = client.view().await?;
    }
    for Member { address, .. } in lagging {
        progress.warn(&format!("{address} has an outdated slot map; see `cluster-cli doctor`"));
    }
    Ok(())
}

fn have_same_owners(view: &View, other: &View) -> bool {
    let mut owners = view.shards.iter().filter(|shard| !shard.slots.is_empty());
    owners.all(|shard| other.shards.iter().any(|it| it.id == shard.id && it.slots == shard.slots))
}

/// Fails if any of the finished jobs was canceled.
pub fn require_success(jobs: &[MigrationJob]) -> CliResult {
    let Some(job) = jobs.iter().find(|job| job.state == JobState::Cancelled) else { return Ok(()) };
    let reason = if job.last_error.is_empty() { "cancelled on request" } else { &job.last_error };
    Err(CliError::unfinished(format!(
        "job {} ended without migrating its slots: {reason}; the source shard still serves \
         them",
        job.id
    )))
}

/// Returns the overall progress from 0 to 1, weighted by slot count.
fn fraction_done(jobs: &[MigrationJob]) -> f64 {
    let done = |job: &MigrationJob| job.fraction_done() * total_slots([job]) as f64;
    let total = total_slots(jobs) as f64;
    if total == 0.0 { 1.0 } else { jobs.iter().map(done).sum::<f64>() / total }
}

/// Formats the combined progress, such as
/// `455/1,365 slots, 12,345/40,000 keys, 56.2 MiB/s, 34 s left`.
pub fn summary(jobs: &[MigrationJob]) -> String {
    let completed = jobs.iter().filter(|job| job.state == JobState::Completed);
    let sum = |number: fn(&MigrationJob) -> u64| jobs.iter().map(number).sum::<u64>();
    let mut text = format!(
        "{}/{} slots, {}/{} keys",
        format_count(total_slots(completed) as u64),
        format_count(total_slots(jobs) as u64),
        format_count(sum(|job| job.keys_sent.min(job.keys_total))),
        format_count(sum(|job| job.keys_total)),
    );
    let active: Vec<&MigrationJob> = jobs.iter().filter(|job| !job.has_ended()).collect();
    if active.is_empty() {
        return text;
    }
    if active.iter().all(|job| job.state == JobState::Paused) {
        return text + ", paused";
    }
    let speed = active.iter().map(|job| job.bytes_per_second).sum();
    text.extend([", ", &format_bytes(speed), "/s"]);
    if let Some(seconds) = active.iter().filter_map(|job| job.seconds_left()).max() {
        text.extend([", ", &format_duration(seconds), " left"]);
    }
    text
}

/// Formats a duration as `34 s`, `2:05 min` or `3:10 h`.
pub fn format_duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{}:{:02} min", seconds / 60, seconds % 60),
        _ => format!("{}:{:02} h", seconds / 3600, seconds % 3600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::jobs::job::fixture::job;

    #[test]
    fn jobs_are_summed() {
        let mut jobs = [job("a", "x", "y"), job("b", "x", "z")];
        jobs[0].state = JobState::Completed;
        jobs[0].keys_sent = 1000;
        assert_eq!(summary(&jobs), "100/200 slots, 1,500/2,000 keys, 10.0 MiB/s, 5 s left");
        assert_eq!(fraction_done(&jobs), 0.75);
        jobs[1].state = JobState::Paused;
        assert_eq!(summary(&jobs), "100/200 slots, 1,500/2,000 keys, paused");
        jobs[1].state = JobState::Cancelled;
        assert_eq!(summary(&jobs), "100/200 slots, 1,500/2,000 keys");
        assert!(require_success(&jobs[..1]).is_ok() && require_success(&jobs).is_err());
    }

    #[test]
    fn a_duration_has_one_unit() {
        assert_eq!(
            [59, 60, 3599, 3600].map(format_duration),
            ["59 s", "1:00 min", "59:59 min", "1:00 h"]
        );
    }
}
