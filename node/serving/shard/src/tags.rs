//! Proposal IDs. A proposal's `tag` is a node-local ID by which the proposing node recognizes the
//! log entry when it is applied. It is unrelated to Redis hash tags.
//!
//! Client batches are numbered from 1. Entries for slot migration and for replication from Redis
//! (`REPLICAOF`) are numbered within [`MIGRATION_AND_UPSTREAM_RANGE`]. Every other kind of internal
//! entry has one fixed ID. A new kind takes the next free number counting down from `u64::MAX`.

use std::ops::Range;

/// IDs for slot migration and for writes from an upstream master. Each entry takes the next one.
pub const MIGRATION_AND_UPSTREAM_RANGE: Range<u64> = 1 << 62..1 << 63;
/// ID of the entry that removes expired keys.
pub const EXPIRY: u64 = 0;
/// ID of the entry that replicates the settings from the leader's configuration.
pub const SETTINGS: u64 = u64::MAX;
/// ID of the entry that installs the cluster's function libraries.
pub const FUNCTIONS: u64 = u64::MAX - 1;
/// ID of the entry that removes keys that `MIGRATE` has transferred to another server.
pub const MIGRATE_COMMAND_DELETE: u64 = u64::MAX - 2;
/// ID of the entry that starts a round of replica verification.
pub const VERIFY: u64 = u64::MAX - 3;
/// ID of the entry that evicts keys or replicates the out-of-memory state.
pub const EVICTION: u64 = u64::MAX - 4;
/// ID of the entry that propagates a command to Redis replicas.
pub const PROPAGATION: u64 = u64::MAX - 5;
