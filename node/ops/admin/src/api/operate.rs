//! `POST /api/operate`: the leadership operations of `cluster-cli`.

use std::time::Duration;

use hyper::StatusCode;
use quoris_commands::admin::Member;
use quoris_diagnostics::endpoint::Endpoint;
use quoris_diagnostics::leadership::{self, Failure, Nodes, OperationError, Transfer};
use quoris_diagnostics::status::{NodeReport, ReportError};
use quoris_resp::Reply;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::access::{Access, endpoint};
use super::error::ApiError;
use super::node_connection::{ClientError, Command, Purpose, command};
use super::status;
use crate::memory::to_json;

/// The default `--timeout` of `cluster-cli`.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct OperateRequest {
    /// A node ID.
    node: String,
    operation: Operation,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) enum Operation {
    Drain,
    Undrain,
    Failover,
}

/// The verified result of an operation.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct Outcome {
    message: String,
}

pub(super) async fn run(access: &Access, request: OperateRequest) -> Result<Vec<u8>, ApiError> {
    access.check_credentials().await?;
    let node = endpoint(&access.member(&request.node).await?)?;
    let mut members = Members { access, all: access.registry.members().await };
    let result = match request.operation {
        Operation::Drain => leadership::drain(&mut members, &node, TIMEOUT).await,
        Operation::Undrain => leadership::undrain(&members, &node, TIMEOUT).await,
        Operation::Failover => match Transfer::plan(&members, &node).await {
            Ok(transfer) => transfer.run(&mut members, TIMEOUT).await,
            Err(error) => Err(error),
        },
    };
    let message = result.map_err(|error| ApiError::new(StatusCode::CONFLICT, error))?;
    Ok(to_json(&Outcome { message }, &access.reservation)?)
}

#[derive(Debug, thiserror::Error)]
enum OperateError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Report(#[from] ReportError),
    #[error(transparent)]
    Operation(#[from] Failure),
}

impl OperationError for OperateError {
    fn reply(&self) -> &str {
        match self {
            Self::Client(ClientError::Rejected(reply))
            | Self::Report(ReportError::Busy(reply) | ReportError::Failed(reply)) => reply,
            _ => "",
        }
    }
}

struct Members<'a> {
    access: &'a Access,
    all: Vec<Member>,
}

impl Members<'_> {
    /// An address that a node has reported is not used, but only the ID.
    fn find(&self, node: &Endpoint) -> Result<&Member, ClientError> {
        let found = self.all.iter().find(|member| Some(&*member.id) == node.node_id());
        found.ok_or(ClientError::NotMember)
    }

    async fn run(
        &self,
        member: &Member,
        commands: &[Command],
        timeout: Duration,
    ) -> Result<Vec<Reply>, ClientError> {
        // An operation polls, and keeps none of the replies.
        let access =
            Access { reservation: self.access.reservation.sibling(), ..self.access.clone() };
        access.run_on_member(member, Purpose::Page, commands, timeout).await
    }
}

impl Nodes for Members<'_> {
    type Error = OperateError;

    async fn call(
        &self,
        node: &Endpoint,
        words: &[&str],
        timeout: Duration,
    ) -> Result<Reply, OperateError> {
        match self.run(self.find(node)?, &[command(words)], timeout).await?.remove(0) {
            Reply::Error(text) => Err(ClientError::Rejected(text).into()),
            reply => Ok(reply),
        }
    }

    async fn report(&self, node: &Endpoint) -> Result<NodeReport, OperateError> {
        let (member, started_at) = (self.find(node)?, Instant::now());
        let replies = self.run(member, &status::report_commands(), status::TIMEOUT).await?;
        Ok(status::parse_report(&replies, member, started_at)?)
    }

    fn show_step(&mut self, _: String) {}
}
