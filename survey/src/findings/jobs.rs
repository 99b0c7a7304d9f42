//! Checks for slot migrations that need attention.

use super::Finding;
use crate::{
    job::{Job, State},
    naming::short,
    table::counted,
    view::slot_count,
};

/// Reports active jobs that are paused or have restarted. `contact` is the node to name in
/// suggested commands.
pub fn judge_jobs(jobs: &[Job], entrance: &str) -> Vec<Finding> {
    jobs.iter().filter(|job| !job.has_ended()).filter_map(|job| judge(job, entrance)).collect()
}

fn judge(job: &Job, entrance: &str) -> Option<Finding> {
    let id = short(&job.id);
    let name = format!("migration {id} ({})", counted(slot_count(&job.slots) as u64, "slot"));
    if job.state == State::Paused {
        let finding = Finding::advice(
            format!("{name} is paused"),
            "The source shard still serves the slots. Resume or cancel the migration.",
        );
        return Some(finding.mended_by(format_args!("jobs resume {id} --node {entrance}")));
    }
    (job.attempt > 1).then(|| {
        let reason = match job.last_error.as_str() {
            "" => "a leader changed",
            reason => reason,
        };
        Finding::advice(
            format!("{name} has restarted (attempt {}): {reason}", job.attempt),
            "The migration continues automatically and no data is lost. If it never finishes, \
             check the shard whose leader keeps changing.",
        )
        .mended_by(format_args!("jobs watch {id} --node {entrance}"))
    })
}

#[cfg(test)]
mod tests {
    use super::{super::texts, *};
    use crate::job::fixture::job;

    #[test]
    fn jobs_that_rest_or_begin_again_are_told_of() {
        let mut jobs =
            [job("a", "x", "y"), job("b", "x", "y"), job("c", "x", "y"), job("d", "x", "y")];
        jobs[1].state = State::Paused;
        jobs[2].attempt = 3;
        (jobs[3].attempt, jobs[3].state) = (2, State::Moved);
        assert_eq!(
            texts(&judge_jobs(&jobs, "n:1")),
            [
                "advice: migration b (100 slots) is paused",
                "advice: migration c (100 slots) has restarted (attempt 3): a leader changed",
            ]
        );
    }
}
