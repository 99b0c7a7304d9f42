//! Fetches slot migration jobs from the cluster.

pub use quoris_diagnostics::job::*;

use crate::{
    connect::{Client, Connection, Connector},
    endpoint::Endpoint,
    error::CliResult,
};

/// Returns all active and recently finished jobs, newest first.
pub async fn list_jobs(client: &mut Client) -> CliResult<Vec<MigrationJob>> {
    Ok(parse_jobs(&client.call(&STATUS_COMMAND).await?)?)
}

/// Returns the jobs that one node knows, or none if it is unreachable or does not support
/// migration.
pub async fn list_jobs_or_empty(node: &Endpoint, connector: &Connector) -> Vec<MigrationJob> {
    let Ok(mut connection) = Connection::open(node, connector).await else { return Vec::new() };
    let reply = connection.call(&STATUS_COMMAND).await;
    reply.ok().and_then(|reply| parse_jobs(&reply).ok()).unwrap_or_default()
}
