//! Tags: node-local proposal IDs that identify a log entry to the node that proposed it.
//!
//! Client batches are numbered from 1, and migration entries from the start of [`MIGRATION`]. Every
//! other kind of internal entry has one fixed tag. A new kind takes the next free number counting
//! down from `u64::MAX`.

use std::ops::Range;

/// Tags for slot migration and for writes from an upstream master. Each entry takes the next one.
pub const MIGRATION: Range<u64> = 1 << 62..1 << 63;
/// Removes expired keys.
pub const EXPIRY: u64 = 0;
/// Replicates the settings from the leader's configuration.
pub const SETTINGS: u64 = u64::MAX;
/// Installs the cluster's function libraries.
pub const FUNCTIONS: u64 = u64::MAX - 1;
/// Removes keys that `MIGRATE` has transferred to another server.
pub const MIGRATED_KEYS: u64 = u64::MAX - 2;
/// Evicts keys, or replicates the out-of-memory state.
pub const EVICTION: u64 = u64::MAX - 4;
/// Propagates a command to Redis replicas.
pub const PROPAGATION: u64 = u64::MAX - 5;
/// Starts a round of replica verification.
pub const VERIFY: u64 = u64::MAX - 3;
