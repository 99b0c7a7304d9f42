//! Errors of the log, with messages that tell the operator what to do.

use std::io;
use std::path::{Path, PathBuf};

use quoris_types::LogIndex;

const REPAIR_ADVICE: &str = "let this node be rebuilt by its peers with `cluster-cli repair`, or if \
    it has no replica, start it on an empty directory and run `cluster-cli restore`";

/// An error of a [`Log`](super::Log) or an archive.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{path}: cannot {action}: {source}; check the device and its free space")]
    Io {
        /// The failed operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A record that had been completely written is corrupt.
    #[error(
        "{path}: the record at byte {offset} is damaged ({detail}) and is not the torn end of the \
         log; {REPAIR_ADVICE}"
    )]
    Corrupt {
        /// The segment.
        path: PathBuf,
        /// Where the bad record starts, in bytes.
        offset: u64,
        detail: String,
    },
    /// Records follow an incomplete one in a segment that was written with fsync disabled. Only
    /// [`LogTail::rejecting_gaps`](crate::LogTail::rejecting_gaps) reports it.
    #[error(
        "{path}: the record at byte {offset} is incomplete, and a restart discards the records \
         after it; with appendfsync no, a crash can leave such an end, which needs no repair, and a \
         running node may still be writing the record"
    )]
    Gap {
        /// The segment.
        path: PathBuf,
        /// Where the incomplete record starts, in bytes.
        offset: u64,
    },
    /// A segment's header is unreadable, or of another format.
    #[error("{path}: {detail}; {REPAIR_ADVICE}")]
    InvalidSegment {
        /// The segment.
        path: PathBuf,
        detail: String,
    },
    /// The directory contains a file that does not belong to the log.
    #[error("{path}: not a segment of this log; move it away or choose another directory")]
    UnknownFile { path: PathBuf },
    /// An earlier write or sync failed, so the end of the log is unknown.
    #[error("{path}: not written because an earlier attempt failed ({detail})")]
    Failed {
        /// The directory of the log.
        path: PathBuf,
        /// The kind of the earlier failure.
        kind: io::ErrorKind,
        /// The earlier failure.
        detail: String,
    },
    /// Records must follow each other without a gap, above what is purged.
    #[error(
        "{path}: log index {got} is out of order, expected {expected}; this is a bug, please \
     report it"
    )]
    OutOfOrder {
        /// The directory of the log.
        path: PathBuf,
        /// The index that would have been accepted, or the lowest such.
        expected: LogIndex,
        got: LogIndex,
    },
    /// A record's payload exceeds what the format can hold.
    #[error(
        "{path}: a record of {len} bytes is larger than a log record can be; send smaller commands"
    )]
    TooLarge {
        /// The directory of the log.
        path: PathBuf,
        /// Bytes of the payload.
        len: usize,
    },
}

impl LogError {
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LogError {
        move |source| LogError::Io { action, path: path.to_owned(), source }
    }

    pub(super) fn corrupt(path: &Path, offset: u64, detail: impl Into<String>) -> LogError {
        LogError::Corrupt { path: path.to_owned(), offset, detail: detail.into() }
    }

    pub(super) fn invalid_segment(path: &Path, detail: impl Into<String>) -> LogError {
        LogError::InvalidSegment { path: path.to_owned(), detail: detail.into() }
    }

    pub(super) fn kind(&self) -> io::ErrorKind {
        match self {
            LogError::Io { source, .. } => source.kind(),
            LogError::Corrupt { .. }
            | LogError::Gap { .. }
            | LogError::InvalidSegment { .. }
            | LogError::UnknownFile { .. } => io::ErrorKind::InvalidData,
            LogError::OutOfOrder { .. } | LogError::TooLarge { .. } => io::ErrorKind::InvalidInput,
            LogError::Failed { kind, .. } => *kind,
        }
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> io::Error {
        io::Error::new(error.kind(), error)
    }
}
