//! The state of the members of this node's shard, which pings report to its leader.

pub(crate) mod digests;
pub(crate) mod memory;
pub(crate) mod migrations;
pub(crate) mod redis_replicas;
pub(crate) mod standbys;
pub(crate) mod sync_pacing;
