//! Cluster versions. One number gates every change that an older release would not understand: in
//! the engine, the topology, the cluster bus and the data directory.
//!
//! To add a version, declare a constant here that names the new behavior, and raise [`NEWEST`] to it.

/// The version of the first release.
pub const FIRST: u32 = 1;

/// Transactions across shards, and scripts whose declared keys have different slots.
pub const TRANSACTIONS: u32 = 2;

/// The newest version that this release supports. It also supports all earlier ones.
pub const NEWEST: u32 = TRANSACTIONS;
