//! Which revision of the engine's behaviour an entry is for.
//!
//! Replicas of a shard reach the same state because each does the same with an entry. While a shard is
//! being upgraded node by node, some of them run the release before, which does a few things otherwise,
//! and any of them may lead. So a leader stamps its entries with the newest revision that all replicas
//! know, and whoever changes what a command does asks the context for it (`knows`):
//!
//! - What both releases accept is done as the older one does it.
//! - What only the newer one accepts is refused with [`NOT_YET`]. A command that only the newer one has
//!   is declared with its revision ([`Spec::revision`](crate::spec::Spec::revision)), and does not even
//!   become an entry.
//!
//! The same goes for what commands tell the scripts of an entry, since a script can store it. Reads
//! outside an entry concern nobody else, and are those of the newest revision at once.
//!
//! Left out is what hardly any script sees: how errors are worded, and that `SCAN` refuses a cursor which
//! is no number. One that stores that while its shard is being upgraded makes replicas differ, which they
//! notice and mend ([`VERIFY`]).

use crate::error::CommandError;

/// The newest revision that this release knows.
pub const VERSION: u32 = 7;

/// Replicas compare their states from here on.
pub const VERIFY: u32 = 2;
/// Keys make room for others.
pub const EVICTION: u32 = 3;
/// Slots move to other shards.
pub const MIGRATION: u32 = 3;
/// Scripts have the rights of whoever calls them.
pub const CALLERS: u32 = 4;
/// Commands follow Redis 8.8 in more corners.
pub const CORNERS: u32 = 5;
/// Commands follow Redis 8.8, where they followed 8.0 and 7.0 before.
pub const REDIS_8_8: u32 = 4;
/// Servers of another kind are told what entries do, by all replicas alike.
pub const FEED: u32 = 5;

/// The stream for Redis replicas has `SELECT` inside `MULTI`, and plain pops for `LMPOP` and `ZMPOP`.
/// The stream's offset is replicated state, so its bytes must not change for older entries.
pub const PLAIN_FEED: u32 = 7;
/// Entries can replay the writes of a Redis master or AOF: see [`crate::REPLAY`].
pub const REDIS_REPLAY: u32 = 7;

/// Commands follow Redis 8.8 and Valkey 9.1 in corners where they did not before, and some are new.
pub const FAITHFUL: u32 = 6;
/// Entries can carry an allocation budget, work on repeated sources is bounded, and `RESTORE` accepts
/// every stream that commands can produce.
pub const RESOURCE_LIMITS: u32 = 7;

/// An operator can set the shard's time back.
pub const TIME_RESET: u32 = 7;
/// `RESTORE-CHUNKS` and `quoris.config` exist.
pub const BACKUP_COMMANDS: u32 = 7;

/// What a client is told that asks for something new too early.
pub const NOT_YET: CommandError = CommandError::fixed(
    "ERR This form of the command is available once all nodes of the shard run the new release",
);
