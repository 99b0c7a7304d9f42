//! The error type of `cluster-cli`: a one-line message and an exit code.

use std::fmt;

use quoris_diagnostics::MalformedReply;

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
#[derive(Debug)]
pub struct CliError {
    pub code: ErrorCode,
    message: String,
}

impl CliError {
    /// Creates an error. The message should say what to do; line breaks become spaces.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into().replace(['\r', '\n'], " ") }
    }

    /// Creates an error with [`ErrorCode::Aborted`].
    pub fn aborted(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Aborted, message)
    }

    /// Creates an error with [`ErrorCode::Unreachable`].
    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unreachable, message)
    }

    /// Whether the node refused because its cluster has removed it.
    pub fn is_from_removed_node(&self) -> bool {
        self.message.contains("was removed from its cluster")
    }

    /// Whether the node refused because it is running a long script.
    pub fn is_from_busy_node(&self) -> bool {
        quoris_diagnostics::status::is_busy_error(&self.message)
    }

    /// Creates an error with [`ErrorCode::Unfinished`].
    pub fn unfinished(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unfinished, message)
    }

    /// Whether the user lacks a permission, so that a retry is pointless.
    pub fn is_permission_denied(&self) -> bool {
        self.message.contains("NOPERM")
    }
}

impl From<MalformedReply> for CliError {
    fn from(reply: MalformedReply) -> Self {
        Self::aborted(reply.to_string())
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.message)
    }
}

pub type CliResult<T = ()> = Result<T, CliError>;
