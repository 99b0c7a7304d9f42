//! Collects the status of all nodes of a cluster concurrently.
//!
//! The seed node is queried first; its view lists the other nodes.

use std::collections::BTreeMap;

use futures::future::join_all;
pub use quoris_diagnostics::status::*;
use quoris_diagnostics::{COMMANDS, leadership::Nodes};
use quoris_resp::Reply;
use tokio::time::{Duration, Instant, sleep};

use crate::{
    address::Address,
    connect::{Connection, Connector, ReplyExt},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    findings::{diagnose, worst_severity},
    terminal::Progress,
    view::Member,
};

/// The pause before an unhealthy status is collected again.
const RECHECK_DELAY: Duration = Duration::from_millis(300);

/// Collects the status of the cluster that `seed` belongs to. Fails only if the seed cannot be
/// queried.
pub async fn collect(seed: &Endpoint, connector: &Connector) -> CliResult<ClusterStatus> {
    let seed_report = fetch_report(seed, connector).await?;
    let mut reports = BTreeMap::new();
    let others: Vec<&Member> =
        seed_report.view.members().filter(|member| member.id != seed_report.id).collect();
    let requests =
        others.iter().map(async |member| fetch_report(&member.endpoint(), connector).await);
    for (member, result) in others.iter().zip(join_all(requests).await) {
        reports.insert(member.id.clone(), result.map_err(ReportError::from));
    }
    let id = seed_report.id.clone();
    reports.insert(id.clone(), Ok(seed_report));
    Ok(ClusterStatus::from_reports(&id, reports))
}

/// Like [`collect`], but tries a second time if all nodes respond and the cluster is not healthy: a
/// leader transfer or a topology change in progress looks like a fault for a few milliseconds.
pub async fn collect_with_recheck(
    seed: &Endpoint,
    connector: &Connector,
) -> CliResult<ClusterStatus> {
    let status = collect(seed, connector).await?;
    if worst_severity(&diagnose(&status)).is_none() || status.reports().count() < status.nodes.len()
    {
        return Ok(status);
    }
    sleep(RECHECK_DELAY).await;
    collect(seed, connector).await
}

/// Connects to one node and fetches its report.
pub async fn fetch_report(address: &Endpoint, connector: &Connector) -> CliResult<NodeReport> {
    query_report(&mut Connection::open(address, connector).await?, address).await
}

/// Fetches a report over an existing connection to `address`.
pub async fn query_report(node: &mut Connection, address: &Address) -> CliResult<NodeReport> {
    let (mut replies, mut requested_at) = (Vec::new(), Instant::now());
    let [info_commands @ .., health] = COMMANDS;
    for command in info_commands {
        requested_at = Instant::now();
        replies.push(node.call(command).await?);
    }
    replies.push(node.call_raw(health).await?);
    NodeReport::parse(&replies, address, node.is_tls(), requested_at).map_err(CliError::aborted)
}

/// Gives the leadership operations a new connection for each request.
pub struct ConnectedNodes<'a> {
    pub connector: &'a Connector,
    pub progress: Progress,
}

impl Nodes for ConnectedNodes<'_> {
    type Error = CliError;

    async fn call(&self, node: &Endpoint, command: &[&str], timeout: Duration) -> CliResult<Reply> {
        Connection::open(node, self.connector).await?.call_with_timeout(command, timeout).await
    }

    async fn report(&self, node: &Endpoint) -> CliResult<NodeReport> {
        fetch_report(node, self.connector).await
    }

    fn show_step(&mut self, text: String) {
        self.progress.step(text);
    }
}

/// Returns a node's clock in Unix milliseconds. The local clock may differ from the cluster's.
pub async fn now_ms(node: &mut Connection) -> CliResult<u64> {
    let time = node.call(&["TIME"]).await?;
    let part = |index: usize| time.items().get(index)?.text()?.parse::<u64>().ok();
    let ms = part(0).zip(part(1)).map(|(seconds, micros)| seconds * 1000 + micros / 1000);
    ms.ok_or_else(|| CliError::aborted("the node sent a malformed reply to TIME"))
}
