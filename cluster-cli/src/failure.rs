//! The error type of `cluster-cli`: a one-line message and an exit code.

use std::fmt;

use quoris_diagnostics::MalformedReply;

/// The exit codes listed in `cluster-cli --help`. Code 2 is clap's usage error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// `check` found part of the cluster unavailable, or `compare` found differences.
    Broken = 1,
    /// A node could not be reached or rejected the credentials.
    Unreachable = 3,
    /// Nothing was changed: a precondition failed or the user declined.
    Refused = 4,
    /// The operation started but did not finish.
    Unfinished = 5,
    /// `check` found every slot served, but with reduced redundancy.
    Degraded = 6,
}

/// An error that ends a command.
#[derive(Debug)]
pub struct Failure {
    pub code: Code,
    message: String,
}

impl Failure {
    /// Creates an error. The message should say what to do; line breaks become spaces.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into().replace(['\r', '\n'], " ") }
    }

    /// Creates an error with [`Code::Refused`].
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(Code::Refused, message)
    }

    /// Creates an error with [`Code::Unreachable`].
    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(Code::Unreachable, message)
    }

    /// Whether the node refused because its cluster has removed it.
    pub fn is_from_removed_node(&self) -> bool {
        self.message.contains("was removed from its cluster")
    }

    /// Creates an error with [`Code::Unfinished`].
    pub fn unfinished(message: impl Into<String>) -> Self {
        Self::new(Code::Unfinished, message)
    }

    /// Whether the user lacks a permission, so that a retry is pointless.
    pub fn is_denied(&self) -> bool {
        self.message.contains("NOPERM")
    }
}

impl From<MalformedReply> for Failure {
    fn from(reply: MalformedReply) -> Self {
        Self::refused(reply.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.message)
    }
}

pub type CliResult<T = ()> = Result<T, Failure>;
