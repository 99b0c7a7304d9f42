//! The errors of operations on a group.

use std::io;

use quoris_types::RaftId;
use thiserror::Error;

/// This node does not lead the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("not the leader")]
pub struct NotLeader {
    /// The leader known to this node, if any. Never this node itself.
    pub leader: Option<RaftId>,
}

/// Why a group could not be started or changed.
#[derive(Debug, Error)]
pub enum GroupError {
    /// The operation requires leadership.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The group rejected the operation for the given reason.
    #[error("{0}")]
    Refused(String),
    /// The group's storage failed.
    #[error("{operation}: {source}")]
    Storage {
        /// The failed operation, as a verb phrase.
        operation: &'static str,
        source: io::Error,
    },
    /// Entries are missing between the newest intact snapshot and the log.
    #[error("{0}")]
    Gap(String),
    /// A part of the data directory is missing or outdated, and there is no replica to catch up
    /// from.
    #[error(
        "state has been lost: {0}. This node has no replica: start it on an empty directory and \
         run cluster-cli restore, or, if some data is left, start with that after cluster-cli \
         repair --accept-loss"
    )]
    LostState(String),
    /// The group has stopped.
    #[error("the group has stopped: {0}")]
    Stopped(String),
}
