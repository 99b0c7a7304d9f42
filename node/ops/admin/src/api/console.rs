//! `POST /api/console`: runs the lines of a session on one connection, as redis-cli does.
//!
//! A lost connection is replaced, and its database is selected again. If it had a transaction or
//! watched keys, the next line is refused instead, because it would run without them.

use std::time::Duration;

use quoris_resp::{Reply, split_words};
use serde::{Deserialize, Serialize};

use super::access::{Access, within};
use super::connection_state::{is_one_of, refusal, refusal_for_one_request};
use super::error::ApiError;
use super::node_connection::{ClientError, Command, NodeConnection, Purpose};
use super::terminal::Output;
use crate::memory::to_json;

const TIMEOUT: Duration = Duration::from_secs(55);

/// These run only after a confirmation.
const DESTRUCTIVE: &[&str] = &[
    "acl delrole",
    "acl deluser",
    "acl load",
    "client kill",
    "cluster forget",
    "cluster recover",
    "cluster reset",
    "debug",
    "feed.drop",
    "flushall",
    "flushdb",
    "ft._dropifx",
    "ft._dropindexifx",
    "ft.drop",
    "ft.dropindex",
    "function delete",
    "function flush",
    "function restore",
    "replicaof",
    "script flush",
    "shutdown",
    "slaveof",
    "swapdb",
];

const TRANSACTION_LOST: &str = "the connection has closed, which ends MULTI and WATCH; \
                                this line was not executed";

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub(super) struct ConsoleRequest {
    /// An empty line only returns the state.
    line: String,
    /// The ID of a node whose cluster port runs the line, on a connection of its own.
    node: Option<String>,
    is_confirmed: Option<bool>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct ConsoleResponse {
    outcome: ConsoleOutcome,
    db: u16,
    is_in_transaction: bool,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) enum ConsoleOutcome {
    Reply {
        #[cfg_attr(test, ts(as = "String"))]
        text: Output,
    },
    Error {
        text: String,
    },
    /// The command is destructive, and has not run.
    Unconfirmed,
}

impl ConsoleOutcome {
    fn of_reply(command: &Command, reply: Reply) -> Self {
        match reply {
            Reply::Error(text) => Self::error(&text),
            reply => Self::Reply { text: Output::new(command, reply) },
        }
    }

    fn error(text: &str) -> Self {
        Self::Error { text: format!("(error) {text}") }
    }

    /// For a failure after the command may have been sent.
    fn unknown(error: &ClientError) -> Self {
        Self::error(&format!("{error}; the command may have been executed"))
    }
}

#[derive(Default)]
pub(super) struct Console {
    connection: Option<NodeConnection>,
    db: u16,
    /// In a transaction: for each queued command, the database that it selects.
    queued: Option<Vec<Option<u16>>>,
    is_watching: bool,
}

impl Console {
    pub(super) async fn run(
        &mut self,
        access: &Access,
        request: ConsoleRequest,
    ) -> Result<Vec<u8>, ApiError> {
        let outcome = self.run_line(access, request).await?;
        let response =
            ConsoleResponse { outcome, db: self.db, is_in_transaction: self.queued.is_some() };
        Ok(to_json(&response, &access.reservation)?)
    }

    async fn run_line(
        &mut self,
        access: &Access,
        request: ConsoleRequest,
    ) -> Result<ConsoleOutcome, ApiError> {
        // Each argument takes at least two bytes of the line.
        access.reservation.grow(request.line.len() * size_of::<Vec<u8>>())?;
        let Some(command) = split(&request.line) else {
            return Ok(ConsoleOutcome::Error { text: "Invalid argument(s)".to_owned() });
        };
        if command.is_empty() {
            return Ok(ConsoleOutcome::of_reply(&command, Reply::Simple(String::new())));
        }
        let node = request.node.filter(|id| !id.is_empty());
        let reason = match node {
            Some(_) if self.queued.is_some() => Some("end the transaction before selecting a node"),
            Some(_) => refusal_for_one_request(&command),
            None => refusal(&command),
        };
        if let Some(reason) = reason {
            return Ok(ConsoleOutcome::error(reason));
        }
        if is_one_of(&command, DESTRUCTIVE) && request.is_confirmed != Some(true) {
            return Ok(ConsoleOutcome::Unconfirmed);
        }
        // A changed password ends the session, although it would not close the connection.
        access.check_credentials().await?;
        match node {
            Some(id) => self.run_on_node(access, &id, command).await,
            None => self.run_standalone(access, command).await,
        }
    }

    async fn run_standalone(
        &mut self,
        access: &Access,
        command: Command,
    ) -> Result<ConsoleOutcome, ApiError> {
        // The connection returns to the console only if the request is not canceled.
        let mut kept = self.connection.take();
        if let Some(connection) = &mut kept
            && connection.is_broken().await
        {
            kept = None;
        }
        let mut connection = match kept {
            Some(connection) => connection,
            None if self.queued.is_some() || self.is_watching => {
                self.end_transaction();
                return Ok(ConsoleOutcome::error(TRANSACTION_LOST));
            }
            None => within(TIMEOUT, self.connect(access)).await?,
        };
        let exchange = connection.pipeline(std::slice::from_ref(&command), &access.reservation);
        let reply = match within(TIMEOUT, exchange).await {
            Ok(mut replies) => replies.remove(0),
            Err(error) => return Ok(ConsoleOutcome::unknown(&error)),
        };
        self.connection = Some(connection);
        self.track(&command, &reply);
        Ok(ConsoleOutcome::of_reply(&command, reply))
    }

    async fn connect(&mut self, access: &Access) -> Result<NodeConnection, ClientError> {
        let mut connection = access.connect(Purpose::Console).await?;
        let result = connection.select(self.db, &access.reservation).await;
        if matches!(result, Err(ClientError::Rejected(_))) {
            // Otherwise, every later line would fail too.
            self.db = 0;
        }
        result.map(|()| connection)
    }

    /// Uses database 0: the cluster port is for commands about the node.
    async fn run_on_node(
        &self,
        access: &Access,
        id: &str,
        line: Command,
    ) -> Result<ConsoleOutcome, ApiError> {
        if self.db != 0 {
            return Ok(ConsoleOutcome::error("run SELECT 0 before selecting a node"));
        }
        let member = access.member(id).await?;
        let commands = std::slice::from_ref(&line);
        Ok(match access.run_on_member(&member, Purpose::Console, commands, TIMEOUT).await {
            Ok(mut replies) => ConsoleOutcome::of_reply(&line, replies.remove(0)),
            Err(ClientError::Rejected(text)) => ConsoleOutcome::error(&text),
            Err(error) => ConsoleOutcome::unknown(&error),
        })
    }

    /// Follows the state of the connection.
    fn track(&mut self, command: &Command, reply: &Reply) {
        let is = |name| is_one_of(command, &[name]);
        let selected_db = command.get(1).filter(|_| is("select"));
        let selected_db = selected_db.and_then(|db| str::from_utf8(db).ok()?.parse().ok());
        match (&mut self.queued, reply) {
            (_, Reply::Error(text)) if is("exec") && text.starts_with("EXECABORT") => {
                self.end_transaction();
            }
            (Some(queued), Reply::Simple(status)) if status == "QUEUED" => queued.push(selected_db),
            // A denied `EXEC` is answered with `EXECABORT`, so this one has ended the transaction.
            (Some(queued), _) if is("exec") => {
                let results = queued.iter().zip(reply.as_slice().unwrap_or_default());
                let succeeded = results.filter(|(_, result)| result.as_error().is_none());
                self.db = succeeded.filter_map(|(db, _)| *db).next_back().unwrap_or(self.db);
                self.end_transaction();
            }
            (_, Reply::Error(_)) => {}
            _ if is("discard") || is("unwatch") || is("quit") => self.end_transaction(),
            _ if is("multi") => self.queued = Some(Vec::new()),
            _ if is("watch") => self.is_watching = true,
            _ => self.db = selected_db.unwrap_or(self.db),
        }
    }

    fn end_transaction(&mut self) {
        self.queued = None;
        self.is_watching = false;
    }
}

/// Returns `None` if the line has unbalanced quotes.
fn split(line: &str) -> Option<Command> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    split_words(line.as_bytes(), &mut spans, &mut bytes).ok()?;
    let args = spans.iter().map(|span| bytes[span.start as usize..][..span.len as usize].to_vec());
    Some(args.collect())
}
