//! Identifiers of Raft nodes and groups.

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
