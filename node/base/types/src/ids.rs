//! Identifiers of Raft nodes, groups and jobs.

use alloc::borrow::ToOwned as _;
use alloc::string::String;

use derive_more::Display;

/// A node's Raft id: the first 16 hex digits of its 40-digit node id. Never reused for another data
/// directory.
pub type RaftId = u64;

/// Identifies a Raft group: `"topology"`, or the 40-digit hex id of a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub struct GroupId(pub String);

impl GroupId {
    /// The group that spans the whole cluster.
    pub fn topology() -> Self {
        Self("topology".to_owned())
    }
}

/// Returns the generation of the disaster recovery that changes slots under this job ID, which has 12
/// zero bytes and the generation. `None` for the ID of a migration.
pub fn recovery_generation(job: &[u8; 20]) -> Option<u64> {
    let (zeros, generation) = job.split_last_chunk()?;
    zeros.iter().all(|byte| *byte == 0).then(|| u64::from_be_bytes(*generation))
}
