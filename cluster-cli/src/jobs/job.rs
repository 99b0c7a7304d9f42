//! The moves of slots, as the nodes are asked for them.

pub use quoris_survey::job::*;

use crate::{client::Client, endpoint::Endpoint, failure::Outcome, wire::Connection};

/// All jobs that the cluster remembers, the newest first.
pub async fn list(client: &mut Client) -> Outcome<Vec<Job>> {
    Ok(read(&client.call(&STATUS).await?)?)
}

/// The jobs that one node knows; none if it does not answer, or is of a release without them.
pub async fn known_to(node: &Endpoint, password: Option<&str>) -> Vec<Job> {
    let Ok(mut connection) = Connection::open(node, password).await else { return Vec::new() };
    let reply = connection.call(&STATUS).await;
    reply.ok().and_then(|reply| read(&reply).ok()).unwrap_or_default()
}
