//! `cluster-cli jobs`: lists and controls slot migrations, which the cluster runs on its own.

pub mod job;
pub mod watch;

use serde_json::json;

use self::{
    job::{Job, list},
    watch::{conclude, duration, watch},
};
use crate::{
    args::{ClusterTarget, Jobs, JobsCommand, Picked},
    client::Client,
    failure::{Failure, Outcome},
    naming::{letter, short},
    output::{say, show},
    table::{bytes, grouped, layout},
    view::{View, slot_count},
};

pub async fn run(args: &Jobs) -> Outcome {
    match &args.command {
        None => print(&args.target).await,
        Some(JobsCommand::List(target)) => print(target).await,
        Some(JobsCommand::Watch(chosen)) => {
            let (mut client, jobs) = open(&chosen.target).await?;
            let ids = match &chosen.ids[..] {
                [] => active(&jobs),
                ids => find(&jobs, ids)?,
            };
            let ended = watch(&mut client, &ids, chosen.target.output.json).await?;
            if !chosen.target.output.json {
                say("all migrations have finished");
            }
            conclude(&ended)
        }
        Some(JobsCommand::Pause(picked)) => change(picked, "PAUSE", "paused").await,
        Some(JobsCommand::Resume(picked)) => change(picked, "RESUME", "resumed").await,
        Some(JobsCommand::Cancel(picked)) => change(picked, "CANCEL", "cancelled").await,
    }
}

async fn open(target: &ClusterTarget) -> Outcome<(Client, Vec<Job>)> {
    let mut client = Client::open(&target.node, target.access.password.as_deref()).await?;
    let jobs = list(&mut client).await?;
    Ok((client, jobs))
}

async fn print(target: &ClusterTarget) -> Outcome {
    let (mut client, jobs) = open(target).await?;
    if target.output.json {
        say(json!({ "jobs": jobs }));
    } else if jobs.is_empty() {
        say("no active or recent slot migrations");
    } else {
        show(table(&jobs, &client.view().await?));
    }
    Ok(())
}

async fn change(picked: &Picked, verb: &str, done: &str) -> Outcome {
    let (mut client, jobs) = open(&picked.target).await?;
    let ids = if picked.all { active(&jobs) } else { find(&jobs, &picked.ids)? };
    for id in &ids {
        client.call(&["CLUSTER", "MIGRATION", verb, "ID", id]).await?;
    }
    if picked.target.output.json {
        say(json!({ done: ids }));
    } else if ids.is_empty() {
        say("no active slot migrations");
    } else {
        ids.iter().for_each(|id| say(format_args!("{done} {id}")));
    }
    Ok(())
}

fn active(jobs: &[Job]) -> Vec<String> {
    jobs.iter().filter(|job| !job.has_ended()).map(|job| job.id.clone()).collect()
}

/// Resolves ID prefixes to job IDs. Each prefix must match exactly one job.
fn find(jobs: &[Job], names: &[String]) -> Outcome<Vec<String>> {
    let find = |name: &String| {
        let mut found = jobs.iter().filter(|job| job.id.starts_with(name.as_str()));
        match (found.next(), found.next()) {
            (Some(job), None) => Ok(job.id.clone()),
            (None, _) => Err(Failure::refused(format!(
                "unknown job {name}; `cluster-cli jobs` lists the jobs"
            ))),
            _ => Err(Failure::refused(format!("{name:?} is an ambiguous job ID prefix"))),
        }
    };
    names.iter().map(find).collect()
}

fn table(jobs: &[Job], view: &View) -> String {
    let name = |id: &str| {
        let place = view.shards.iter().position(|shard| shard.id == id);
        place.map_or_else(|| short(id).to_owned(), |place| letter(place).to_string())
    };
    let row = |job: &Job| {
        let speed = match job.seconds_left() {
            Some(seconds) => {
                format!("{}/s, {} left", bytes(job.bytes_per_second), duration(seconds))
            }
            None => job.last_error.clone(),
        };
        vec![
            short(&job.id).to_owned(),
            job.state.name().to_owned(),
            format!("{} > {}", name(&job.source), name(&job.dest)),
            grouped(slot_count(&job.slots) as u64),
            format!("{}/{}", grouped(job.keys_sent), grouped(job.keys_total)),
            bytes(job.bytes_sent),
            speed,
        ]
    };
    let rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    layout(&["JOB", "STATE", "SHARDS", "SLOTS", "KEYS", "SENT", ""], &rows, &[3, 4, 5])
}

#[cfg(test)]
mod tests {
    use super::{job::State, *};
    use crate::survey::fixture::whole;

    #[test]
    fn the_table_names_shards_by_their_letters() {
        let view = whole();
        let mut jobs =
            vec![job::fixture::job("0123456789", &view.shards[0].id, &view.shards[1].id)];
        jobs.push(job::fixture::job("ab", "gone", &view.shards[1].id));
        jobs[1].state = State::Cancelled;
        jobs[1].last_error = "the target lost its majority".into();
        let expected = "\
JOB       STATE      SHARDS    SLOTS       KEYS      SENT
01234567  streaming  A > B       100  500/1,000  50.0 MiB  10.0 MiB/s, 5 s left
ab        cancelled  gone > B    100  500/1,000  50.0 MiB  the target lost its majority
";
        assert_eq!(table(&jobs, &view), expected);
    }

    #[test]
    fn a_job_is_found_by_the_beginning_of_its_id() {
        let jobs = [job::fixture::job("aab", "", ""), job::fixture::job("abb", "", "")];
        assert_eq!(find(&jobs, &["aa".into()]).expect("there is one"), ["aab"]);
        assert!(find(&jobs, &["a".into()]).is_err() && find(&jobs, &["c".into()]).is_err());
    }
}
