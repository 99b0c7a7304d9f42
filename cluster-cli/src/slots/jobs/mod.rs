//! `cluster-cli jobs`: lists and controls slot migrations, which the cluster runs on its own.

pub mod job;
pub mod watch;

use serde_json::json;

use self::{
    job::{MigrationJob, list_jobs},
    watch::{format_duration, require_success, watch},
};
use crate::{
    args::{ClusterTarget, JobSelection, Jobs, JobsCommand},
    connect::{
        Client, Connector,
        naming::{shard_letter, short_id},
    },
    error::{CliError, CliResult},
    table::{format_bytes, format_count, format_table},
    terminal::{print_line, print_text},
    view::{View, slot_count},
};

pub async fn run(args: &Jobs, connector: &Connector) -> CliResult {
    match &args.command {
        None => print_jobs(&args.target, connector).await,
        Some(JobsCommand::List(target)) => print_jobs(target, connector).await,
        Some(JobsCommand::Watch(watch_args)) => {
            let (mut client, jobs) = connect_and_list(&watch_args.target, connector).await?;
            let ids = match &watch_args.ids[..] {
                [] => active_ids(&jobs),
                ids => resolve_ids(&jobs, ids)?,
            };
            let finished = watch(&mut client, &ids, watch_args.target.output.json).await?;
            if !watch_args.target.output.json {
                print_line("all migrations have finished");
            }
            require_success(&finished)
        }
        Some(JobsCommand::Pause(selection)) => {
            control_jobs(selection, "PAUSE", "paused", connector).await
        }
        Some(JobsCommand::Resume(selection)) => {
            control_jobs(selection, "RESUME", "resumed", connector).await
        }
        Some(JobsCommand::Cancel(selection)) => {
            control_jobs(selection, "CANCEL", "cancelled", connector).await
        }
    }
}

async fn connect_and_list(
    target: &ClusterTarget,
    connector: &Connector,
) -> CliResult<(Client, Vec<MigrationJob>)> {
    let mut client = Client::open(&target.node, connector).await?;
    let jobs = list_jobs(&mut client).await?;
    Ok((client, jobs))
}

async fn print_jobs(target: &ClusterTarget, connector: &Connector) -> CliResult {
    let (mut client, jobs) = connect_and_list(target, connector).await?;
    if target.output.json {
        print_line(json!({ "jobs": jobs }));
    } else if jobs.is_empty() {
        print_line("no active or recent slot migrations");
    } else {
        print_text(format_jobs(&jobs, &client.view().await?));
    }
    Ok(())
}

/// Sends `CLUSTER MIGRATION <verb>` for each selected job. `past_tense` is the word for the output.
async fn control_jobs(
    selection: &JobSelection,
    verb: &str,
    past_tense: &str,
    connector: &Connector,
) -> CliResult {
    let (mut client, jobs) = connect_and_list(&selection.target, connector).await?;
    let ids = if selection.all { active_ids(&jobs) } else { resolve_ids(&jobs, &selection.ids)? };
    for id in &ids {
        client.call(&["CLUSTER", "MIGRATION", verb, "ID", id]).await?;
    }
    if selection.target.output.json {
        print_line(json!({ past_tense: ids }));
    } else if ids.is_empty() {
        print_line("no active slot migrations");
    } else {
        ids.iter().for_each(|id| print_line(format_args!("{past_tense} {id}")));
    }
    Ok(())
}

fn active_ids(jobs: &[MigrationJob]) -> Vec<String> {
    jobs.iter().filter(|job| !job.has_ended()).map(|job| job.id.clone()).collect()
}

/// Resolves ID prefixes to job IDs. Each prefix must match exactly one job.
fn resolve_ids(jobs: &[MigrationJob], names: &[String]) -> CliResult<Vec<String>> {
    let find = |name: &String| {
        let mut found = jobs.iter().filter(|job| job.id.starts_with(name.as_str()));
        match (found.next(), found.next()) {
            (Some(job), None) => Ok(job.id.clone()),
            (None, _) => Err(CliError::aborted(format!(
                "unknown job {name}; `cluster-cli jobs` lists the jobs"
            ))),
            _ => Err(CliError::aborted(format!("{name:?} is an ambiguous job ID prefix"))),
        }
    };
    names.iter().map(find).collect()
}

fn format_jobs(jobs: &[MigrationJob], view: &View) -> String {
    let shard_name = |id: &str| {
        let index = view.shards.iter().position(|shard| shard.id == id);
        index.map_or_else(|| short_id(id).to_owned(), |index| shard_letter(index).to_string())
    };
    let row = |job: &MigrationJob| {
        let speed = match job.seconds_left() {
            Some(seconds) => {
                format!(
                    "{}/s, {} left",
                    format_bytes(job.bytes_per_second),
                    format_duration(seconds)
                )
            }
            None => job.last_error.clone(),
        };
        vec![
            short_id(&job.id).to_owned(),
            job.state.name().to_owned(),
            format!("{} > {}", shard_name(&job.source), shard_name(&job.dest)),
            format_count(slot_count(&job.slots) as u64),
            format!("{}/{}", format_count(job.keys_sent), format_count(job.keys_total)),
            format_bytes(job.bytes_sent),
            speed,
        ]
    };
    let rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    format_table(&["JOB", "STATE", "SHARDS", "SLOTS", "KEYS", "SENT", ""], &rows, &[3, 4, 5])
}

#[cfg(test)]
mod tests {
    use super::{job::JobState, *};
    use crate::connect::diagnostics::fixture::healthy_view;

    #[test]
    fn the_table_names_shards_by_their_letters() {
        let view = healthy_view();
        let mut jobs =
            vec![job::fixture::job("0123456789", &view.shards[0].id, &view.shards[1].id)];
        jobs.push(job::fixture::job("ab", "gone", &view.shards[1].id));
        jobs[1].state = JobState::Cancelled;
        jobs[1].last_error = "the target lost its majority".into();
        let expected = "\
JOB       STATE      SHARDS    SLOTS       KEYS      SENT
01234567  streaming  A > B       100  500/1,000  50.0 MiB  10.0 MiB/s, 5 s left
ab        cancelled  gone > B    100  500/1,000  50.0 MiB  the target lost its majority
";
        assert_eq!(format_jobs(&jobs, &view), expected);
    }

    #[test]
    fn job_is_found_by_id_prefix() {
        let jobs = [job::fixture::job("aab", "", ""), job::fixture::job("abb", "", "")];
        assert_eq!(resolve_ids(&jobs, &["aa".into()]).expect("exactly one job matches"), ["aab"]);
        assert!(
            resolve_ids(&jobs, &["a".into()]).is_err()
                && resolve_ids(&jobs, &["c".into()]).is_err()
        );
    }
}
