//! `POST /api/status`: the state of the cluster, as `cluster-cli status` determines it.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_commands::admin::Member;
use quoris_diagnostics::COMMANDS;
use quoris_diagnostics::address::Address;
use quoris_diagnostics::job::{self, MigrationJob, READ_ONLY_STATUS_COMMAND};
use quoris_diagnostics::json::StatusDocument;
use quoris_diagnostics::status::{ClusterStatus, Fields, NodeReport, ReportError};
use quoris_resp::Reply;
use serde::Serialize;
use tokio::time::Instant;

use super::access::Access;
use super::error::ApiError;
use super::node_connection::{ClientError, Command, command};
use crate::memory::to_json;

/// The time limit for each node. The dashboard displays the status live.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct Status<'a> {
    #[serde(flatten)]
    document: StatusDocument,
    /// Why `jobs` is empty although there may be migrations.
    jobs_error: Option<String>,
    /// The `INFO` fields of the nodes that have responded, by node ID.
    info: BTreeMap<&'a str, &'a Fields>,
    /// The node that has served this status.
    local_node: &'a str,
}

pub(super) fn report_commands() -> Vec<Command> {
    COMMANDS.iter().map(|words| command(words)).collect()
}

pub(super) async fn fetch(access: &Access) -> Result<Vec<u8>, ApiError> {
    let members = access.registry.members().await;
    let local_ids = access.registry.running_ids();
    let mut commands = report_commands();
    commands.push(command(&READ_ONLY_STATUS_COMMAND));
    let started_at = Instant::now();
    let (mut reports, mut job_replies) = (BTreeMap::new(), Vec::new());
    for (member, result) in access.run_on_members(members, commands, TIMEOUT).await {
        let is_local = local_ids.contains(&member.id);
        let report = match result {
            Ok(mut replies) => {
                job_replies.extend(replies.pop());
                let mut errors = replies.iter().filter_map(Reply::as_error);
                // Without this check, a healthy cluster would be reported as broken.
                if is_local && let Some(denial) = errors.find(|error| error.starts_with("NOPERM")) {
                    return Err(ClientError::Rejected(denial.to_owned()).into());
                }
                parse_report(&replies, &member, started_at)
            }
            Err(error) if is_local && error.is_authentication_failure() => return Err(error.into()),
            Err(error) => Err(ReportError::from_reply(&error.to_string())),
        };
        reports.insert(member.id, report);
    }
    let has_report = |id: &&String| reports.get(*id).is_some_and(Result::is_ok);
    let Some(seed_id) = local_ids.iter().chain(reports.keys()).find(has_report).cloned() else {
        return Err(match reports.into_values().find_map(Result::err) {
            Some(error) => ApiError::unavailable(error),
            None => ClientError::NotRunning.into(),
        });
    };
    let cluster = ClusterStatus::from_reports(&seed_id, reports);
    let jobs = parse_jobs(&job_replies);
    let first_error = job_replies.iter().find_map(Reply::as_error);
    let status = Status {
        jobs_error: jobs.is_none().then(|| first_error.unwrap_or("invalid reply").to_owned()),
        document: StatusDocument::new(&cluster, jobs.unwrap_or_default()),
        info: cluster.reports().map(|report| (&*report.id, &report.server_info)).collect(),
        local_node: &seed_id,
    };
    Ok(to_json(&status, &access.reservation)?)
}

/// Returns the longest list of jobs that a node has reported.
fn parse_jobs(replies: &[Reply]) -> Option<Vec<MigrationJob>> {
    let lists = replies.iter().filter(|reply| reply.as_error().is_none());
    lists.filter_map(|reply| job::parse_jobs(reply).ok()).max_by_key(Vec::len)
}

/// Parses one node's replies to [`report_commands`].
pub(super) fn parse_report(
    replies: &[Reply],
    member: &Member,
    started_at: Instant,
) -> Result<NodeReport, ReportError> {
    let address = member.address.parse().unwrap_or_else(|_| Address::new("127.0.0.1", 0));
    NodeReport::parse(replies, &address, false, started_at)
}
