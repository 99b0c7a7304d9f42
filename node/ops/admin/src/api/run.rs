//! `POST /api/run`: the commands of the dashboard's pages.

use std::time::Duration;

use hyper::StatusCode;
use quoris_resp::Reply;
use serde::{Deserialize, Serialize};

use super::access::{Access, within};
use super::connection_state::refusal_for_one_request;
use super::error::ApiError;
use super::json::{Encoding, Json};
use super::node_connection::{ClientError, Command, Purpose, command};
use crate::memory::to_json;

const DEFAULT_TIMEOUT_MS: u64 = 5_000;
const TIMEOUT_MS_MAX: u64 = 60_000;

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub(super) struct RunRequest {
    /// The IDs of the nodes whose cluster ports run the commands, or `["*"]` for all. Without any,
    /// the commands run as on the standalone port.
    nodes: Option<Vec<String>>,
    /// The database of data commands, which then do not affect eviction. It excludes `nodes`.
    db: Option<u16>,
    commands: Vec<Vec<String>>,
    encoding: Option<Encoding>,
    /// The time limit for each node.
    timeout_ms: Option<u64>,
}

/// One node's replies, or the reason why it has none.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub(super) struct NodeReplies<R> {
    /// Empty for the standalone port.
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    replies: Vec<R>,
}

pub(super) async fn run(access: &Access, request: RunRequest) -> Result<Vec<u8>, ApiError> {
    let encoding = request.encoding.unwrap_or_default();
    let commands = encode(request.commands, encoding).ok_or_else(ApiError::malformed_request)?;
    if let Some(reason) = commands.iter().find_map(refusal_for_one_request) {
        return Err(ApiError::new(StatusCode::BAD_REQUEST, reason));
    }
    let timeout_ms = request.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS).min(TIMEOUT_MS_MAX);
    let time_limit = Duration::from_millis(timeout_ms);
    let nodes = request.nodes.unwrap_or_default();
    let results = if nodes.is_empty() {
        let replies = within(time_limit, run_standalone(access, request.db, &commands)).await?;
        vec![(String::new(), Ok(replies))]
    } else if request.db.is_none() {
        let mut members = access.registry.members().await;
        members.retain(|member| nodes == ["*"] || nodes.contains(&member.id));
        let results = access.run_on_members(members, commands, time_limit).await;
        results.into_iter().map(|(member, result)| (member.id, result)).collect()
    } else {
        return Err(ApiError::malformed_request());
    };
    let documents = results.iter().map(|(id, result)| NodeReplies {
        id: id.clone(),
        error: result.as_ref().err().map(ToString::to_string),
        replies: result.iter().flatten().map(|reply| Json(reply, encoding)).collect(),
    });
    Ok(to_json(&documents.collect::<Vec<_>>(), &access.reservation)?)
}

/// Returns `None` unless there are commands, and all are valid.
fn encode(commands: Vec<Vec<String>>, encoding: Encoding) -> Option<Vec<Command>> {
    if commands.is_empty() || commands.iter().any(Vec::is_empty) {
        return None;
    }
    let encode_args = |args: Vec<String>| -> Option<Command> {
        args.into_iter().map(|arg| encoding.encode(arg)).collect()
    };
    commands.into_iter().map(encode_args).collect()
}

async fn run_standalone(
    access: &Access,
    db: Option<u16>,
    commands: &[Command],
) -> Result<Vec<Reply>, ClientError> {
    let reservation = &access.reservation;
    let mut connection = access.connect(Purpose::Page).await?;
    if let Some(db) = db {
        // A user who is denied this option can still read.
        connection.pipeline(&[command(&["CLIENT", "NO-TOUCH", "ON"])], reservation).await?;
        connection.select(db, reservation).await?;
    }
    connection.pipeline(commands, reservation).await
}
