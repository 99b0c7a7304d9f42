//! The error type of `cluster-cli`: a one-line message and an exit code.

use std::fmt::Display;
use std::io;
use std::path::Path;

use quoris_diagnostics::leadership::{Failure, OperationError};
use quoris_diagnostics::{MalformedReply, status::ReportError};
use quoris_types::ReplyCode;

/// The exit codes listed in `cluster-cli --help`. Code 2 is clap's usage error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ErrorCode {
    /// `check` found part of the cluster unavailable, or `compare` found differences.
    CheckFailed = 1,
    /// A node could not be reached or rejected the credentials.
    Unreachable = 3,
    /// The cluster was not changed: a precondition failed, an input was unreadable or invalid, or
    /// the user declined.
    Aborted = 4,
    /// The operation started but did not finish.
    Unfinished = 5,
    /// `check` found every slot served, but with reduced redundancy.
    Degraded = 6,
}

/// An error that ends a command.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct CliError {
    pub code: ErrorCode,
    message: String,
    /// The error reply that has caused this error, or empty.
    pub reply: String,
    /// Whether the server sent invalid RESP or TLS, as a port of another protocol does.
    pub is_protocol_error: bool,
}

impl CliError {
    /// Creates an error. The message should say what to do; line breaks become spaces.
    pub fn new(code: ErrorCode, message: impl Display) -> Self {
        Self {
            code,
            message: message.to_string().replace(['\r', '\n'], " "),
            reply: String::new(),
            is_protocol_error: false,
        }
    }

    /// Creates an error with [`ErrorCode::Aborted`].
    pub fn aborted(message: impl Display) -> Self {
        Self::new(ErrorCode::Aborted, message)
    }

    /// Like [`Self::aborted`], for a problem with the file or directory at `path`.
    pub fn file(path: &Path, problem: impl Display) -> Self {
        Self::aborted(format!("{}: {problem}", path.display()))
    }

    /// Creates an error with [`ErrorCode::Unreachable`].
    pub fn unreachable(message: impl Display) -> Self {
        Self::new(ErrorCode::Unreachable, message)
    }

    /// Like [`Self::unreachable`], for a connection that has failed with `cause`.
    pub fn connection(cause: &io::Error, message: impl Display) -> Self {
        let is_protocol_error = cause.kind() == io::ErrorKind::InvalidData;
        Self { is_protocol_error, ..Self::unreachable(message) }
    }

    pub fn has_code(&self, code: ReplyCode) -> bool {
        ReplyCode::of(&self.reply) == Some(code)
    }

    /// Whether the node refused because it is running a long script.
    pub fn is_from_busy_node(&self) -> bool {
        self.reply.starts_with("BUSY ")
    }

    /// Creates an error with [`ErrorCode::Unfinished`].
    pub fn unfinished(message: impl Display) -> Self {
        Self::new(ErrorCode::Unfinished, message)
    }

    /// Whether the user lacks a permission, so that a retry is pointless.
    pub fn is_permission_denied(&self) -> bool {
        self.reply.starts_with("NOPERM")
    }
}

impl From<MalformedReply> for CliError {
    fn from(reply: MalformedReply) -> Self {
        Self::aborted(reply)
    }
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Rejected(message) => Self::aborted(message),
            Failure::Unfinished(message) => Self::unfinished(message),
        }
    }
}

impl OperationError for CliError {
    fn reply(&self) -> &str {
        &self.reply
    }
}

impl From<CliError> for ReportError {
    fn from(error: CliError) -> Self {
        if error.is_from_busy_node() {
            Self::Busy(error.message)
        } else {
            Self::Failed(error.message)
        }
    }
}

pub type CliResult<T = ()> = Result<T, CliError>;
