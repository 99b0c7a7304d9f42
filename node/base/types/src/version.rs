//! Cluster versions. One number gates every change that an older release would not understand: in
//! the engine, the topology, the cluster bus and the data directory.
//!
//! To add a version, declare a constant here that names the new behavior, and raise [`NEWEST`] to it.

use core::fmt;

/// The version of the first release.
pub const FIRST: u32 = 1;

/// Transactions across shards, and scripts whose declared keys have different slots.
pub const TRANSACTIONS: u32 = 2;

/// Transactions across shards with several `WATCH` clients, and parts that a writer may abort after
/// their home was lost. Changes of colocation rules that move keys between shards.
pub const SHARDING: u32 = 3;

/// Bloom filters.
pub const BLOOM_FILTERS: u32 = SHARDING;

/// JSON documents.
pub const JSON: u32 = SHARDING;

/// Search indexes in the topology, and the calls by which nodes query them.
pub const SEARCH: u32 = SHARDING;

/// One meter per command, limits by the size of a value once it is loaded or encoded, RFC 9535
/// escapes in JSON paths, and members that never serve alone.
pub const SAFE_DEFAULTS: u32 = 4;

/// `FT.HYBRID`, `FT.SPELLCHECK`, dictionaries, suggestions, and a stored topology that is followed by its
/// changes. In the definition of a search index: synonyms, `TEMPORARY`, `GEOSHAPE`, `PHONETIC`,
/// `IGNOREACCENTS`, `SVS-VAMANA`, and the languages without a stemmer of their own.
pub const EXTENDED_SEARCH: u32 = SAFE_DEFAULTS;

/// Shards answer an aggregation with partial groups instead of rows.
pub const PARTIAL_GROUPS: u32 = SAFE_DEFAULTS;

/// Leaders accept several blocking pops in one forwarded request.
pub const PIPELINED_POPS: u32 = SAFE_DEFAULTS;

/// Change feeds.
pub const FEEDS: u32 = SAFE_DEFAULTS;

/// Standby sites, and migrated keys that their source retains for them.
pub const SITES: u32 = SAFE_DEFAULTS;

/// The oldest version at which this release serves clients: the newest of the previous release.
/// Stored data is readable from [`FIRST`] on, and an older cluster raises its version by itself.
pub const OLDEST: u32 = SHARDING;

/// The newest version that this release supports.
pub const NEWEST: u32 = SAFE_DEFAULTS;

/// The error for a cluster whose version is below [`OLDEST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooOld(u32);

/// Checks that a node of this release can join a cluster of `version`.
///
/// # Errors
/// Fails below [`OLDEST`].
pub fn check_oldest(version: u32) -> Result<(), TooOld> {
    if version < OLDEST { Err(TooOld(version)) } else { Ok(()) }
}

impl fmt::Display for TooOld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a cluster of version {} takes no new nodes; start this release on all of its nodes, \
             and remove those that are gone, which upgrades it",
            self.0
        )
    }
}

impl core::error::Error for TooOld {}
