//! Checks for slot migrations that need attention.

use super::Finding;
use crate::{
    job::{JobState, MigrationJob},
    naming::short_id,
    table::pluralize,
    view::slot_count,
};

/// Reports active jobs that are paused or have restarted. `seed_node` is the node to name in
/// suggested commands.
pub fn diagnose_migrations(jobs: &[MigrationJob], seed_node: &str) -> Vec<Finding> {
    jobs.iter()
        .filter(|job| !job.has_ended())
        .filter_map(|job| check_migration(job, seed_node))
        .collect()
}

fn check_migration(job: &MigrationJob, seed_node: &str) -> Option<Finding> {
    let id = short_id(&job.id);
    let name = format!("migration {id} ({})", pluralize(slot_count(&job.slots) as u64, "slot"));
    if job.state == JobState::Paused {
        let finding = Finding::advice(
            format!("{name} is paused"),
            "The source shard still serves the slots. Resume or cancel the migration.",
        );
        return Some(finding.with_fix(format_args!("jobs resume {id} --node {seed_node}")));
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
        .with_fix(format_args!("jobs watch {id} --node {seed_node}"))
    })
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::job::fixture::job;

    #[test]
    fn paused_and_restarted_jobs_are_reported() {
        let mut jobs =
            [job("a", "x", "y"), job("b", "x", "y"), job("c", "x", "y"), job("d", "x", "y")];
        jobs[1].state = JobState::Paused;
        jobs[2].attempt = 3;
        (jobs[3].attempt, jobs[3].state) = (2, JobState::Completed);
        assert_eq!(
            finding_lines(&diagnose_migrations(&jobs, "n:1")),
            [
                "advice: migration b (100 slots) is paused",
                "advice: migration c (100 slots) has restarted (attempt 3): a leader changed",
            ]
        );
    }
}
