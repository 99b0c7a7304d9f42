//! Engine versions, which gate behavior changes during a rolling upgrade.
//!
//! Replicas stay identical only if they all apply an entry in the same way. During a rolling
//! upgrade some replicas run the previous release, and any of them may become leader. The leader
//! therefore stamps each entry with the newest version that all replicas support, and code that
//! changes a command's behavior checks that version with `supports` on its context:
//!
//! - A request that both releases accept behaves as in the older release.
//! - A request that only the newer release accepts is rejected with [`UPGRADE_PENDING`]. A new
//!   command declares its version
//!   ([`Spec::min_engine_version`](crate::spec::Spec::min_engine_version)) and is rejected before
//!   it is proposed.
//!
//! Replies to commands called by a script in a log entry are gated too, because the script can
//! store them. Reads outside the log affect no other replica and always use the newest behavior.
//!
//! Two differences that scripts rarely observe are not gated: the wording of errors, and the
//! rejection of a non-numeric `SCAN` cursor. A script that stores either during an upgrade makes
//! the replicas diverge, which they detect and repair ([`STATE_VERIFICATION`]).

use crate::error::CommandError;

/// The newest engine version that this release supports.
pub const VERSION: u32 = 7;

/// Replicas compare state digests.
pub const STATE_VERIFICATION: u32 = 2;
/// Keys can be evicted.
pub const EVICTION: u32 = 3;
/// Slots can be migrated to other shards.
pub const MIGRATION: u32 = 3;
/// Scripts run with the ACL permissions of their caller.
pub const SCRIPT_ACL: u32 = 4;
/// Commands match Redis 8.8 in additional edge cases.
pub const REDIS_8_8_EDGE_CASES: u32 = 5;
/// Commands match Redis 8.8 instead of 8.0 and 7.0.
pub const REDIS_8_8: u32 = 4;
/// Every replica produces the same replication stream for Redis replicas.
pub const REPLICATION_STREAM: u32 = 5;

/// The stream for Redis replicas has `SELECT` inside `MULTI`, and plain pops for `LMPOP` and `ZMPOP`.
/// The stream's offset is replicated state, so its bytes must not change for older entries.
pub const PLAIN_REPLICATION_COMMANDS: u32 = 7;
/// Entries can replay the writes of a Redis master or AOF: see [`crate::REPLAY`].
pub const REDIS_REPLAY: u32 = 7;

/// Commands match Redis 8.8 and Valkey 9.1 in further edge cases, and new commands exist.
pub const VALKEY_9_1_COMPAT: u32 = 6;
/// Entries can carry an allocation budget, work on repeated sources is bounded, and `RESTORE` accepts
/// every stream that commands can produce.
pub const RESOURCE_LIMITS: u32 = 7;

/// An operator can set the shard's time back.
pub const TIME_RESET: u32 = 7;
/// `RESTORE-CHUNKS` and `quoris.config` exist.
pub const BACKUP_COMMANDS: u32 = 7;

/// The error for a request that needs a newer engine version than the shard has enabled.
pub const UPGRADE_PENDING: CommandError = CommandError::fixed(
    "ERR This form of the command is available once all nodes of the shard run the new release",
);
