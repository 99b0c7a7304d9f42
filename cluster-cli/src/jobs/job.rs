//! Fetches slot migration jobs from the cluster.

pub use quoris_survey::job::*;

use crate::{client::Client, endpoint::Endpoint, failure::Outcome, wire::Connection};

/// Returns all active and recently finished jobs, newest first.
pub async fn list(client: &mut Client) -> Outcome<Vec<Job>> {
    Ok(read(&client.call(&STATUS).await?)?)
}

/// Returns the jobs that one node knows, or none if it is unreachable or does not support
/// migration.
pub async fn known_to(node: &Endpoint, password: Option<&str>) -> Vec<Job> {
    let Ok(mut connection) = Connection::open(node, password).await else { return Vec::new() };
    let reply = connection.call(&STATUS).await;
    reply.ok().and_then(|reply| read(&reply).ok()).unwrap_or_default()
}
