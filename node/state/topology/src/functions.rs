//! The function libraries that every shard must load.
//!
//! The whole cluster has to agree on the libraries; otherwise two clients that load different
//! libraries on different shards at the same time could leave the shards inconsistent. They are
//! therefore stored in the topology with a version. A change states the version it creates and is
//! rejected if another change got there first (compare-and-swap). Storing the libraries does not
//! load them: each shard's leader does that, and then records the version its shard has loaded.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::ShardId;
use crate::text::ByteString;

/// One version of the cluster's function libraries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Functions {
    /// Starts at 1 and increases by one with each change.
    pub version: u64,
    /// The shard that received the command which created this version.
    pub origin: ShardId,
    /// The source code of every library.
    pub libraries: Vec<ByteString>,
}
