//! The failures of a slot migration.

/// Why a stream, an attempt or a job has ended. The text appears in the job's status.
#[derive(Debug, thiserror::Error)]
pub(super) enum MigrationError {
    /// The reason in an acknowledgment from the target.
    #[error("{0}")]
    Target(String),
    #[error("the target has no leader")]
    NoTargetLeader,
    #[error("failed to reach node {0}: {1}")]
    Unreachable(quoris_topology::NodeId, std::io::Error),
    #[error("the state of the source was replaced")]
    StateReplaced,
    #[error("the source has no quorum")]
    NoQuorum,
    #[error("the source cannot seal the slots")]
    SealRejected,
    #[error("timed out waiting for the target to acknowledge the last chunks")]
    SealTimeout,
    #[error("the source has too little free memory to send a large element")]
    SourceMemory,
    #[error("the target has reached its memory limit and cannot store {0} more bytes")]
    TargetMemory(u64),
    #[error("the target has reached maxmemory and cannot store {0} more bytes")]
    Maxmemory(u64),
    #[error("the source has keys in database {db}, but the target has 'databases {databases}'")]
    Databases { db: u32, databases: u16 },
    #[error(transparent)]
    Time(#[from] crate::time::TimeMismatch),
}
