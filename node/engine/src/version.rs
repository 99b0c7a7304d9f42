//! Engine versions, which gate behavior changes during a rolling upgrade.
//!
//! Replicas stay identical only if they all apply an entry in the same way. During a rolling
//! upgrade some replicas run the previous release, and any of them may become leader. The leader
//! therefore writes the newest version that all replicas support into each entry's
//! [`Stamp`](crate::Stamp), and code that changes a command's behavior checks that version with
//! `supports` on its context:
//!
//! - A request that both releases accept behaves as in the older release.
//! - A request that only the newer release accepts is rejected with [`UPGRADE_PENDING`]. A new
//!   command declares its version
//!   ([`Spec::min_engine_version`](crate::spec::Spec::min_engine_version)) and is rejected before
//!   it is proposed.
//!
//! Reads and scripts run on one node, and always use the newest behavior. The writes that a script
//! calls are gated like any other.
//!
//! # Versions below [`STAMPED_VERSION_MIN`]
//!
//! A leader never writes a version below [`STAMPED_VERSION_MIN`], that of commit `ae33105`, which
//! is the oldest supported build. Some supported builds did: they wrote version 1 until the leader
//! had heard from every replica or applied an entry with a higher version, as on a new shard or
//! right after a restart. Such entries remain in logs and archives and must replay with the same
//! results.
//!
//! | Stamp | Treatment |
//! |---|---|
//! | 1 | Applied with the original behavior, that is, without [`REDIS_8_8_BEHAVIOR`]. |
//! | 2 to 5 | Refused ([`is_obsolete`]): only a cluster with older builds stamped these. |
//! | 6 and above | Applied with the behavior of that version. |

use crate::error::CommandError;

/// The newest engine version that this release supports.
pub const VERSION: u32 = 14;

/// The lowest version that new entries are stamped with.
pub const STAMPED_VERSION_MIN: u32 = 6;

/// Commands match Redis 8.8 and Valkey 9.1 instead of Redis 8.0 and 7.0. Only entries that earlier
/// builds stamped with version 1 lack this behavior.
pub const REDIS_8_8_BEHAVIOR: u32 = 6;

/// Whether entries with this version come from an unsupported build and must not be applied.
pub const fn is_obsolete(version: u32) -> bool {
    1 < version && version < STAMPED_VERSION_MIN
}

/// The replication stream for Redis replicas puts `SELECT` inside `MULTI`, and propagates `LMPOP`
/// and `ZMPOP` as single-key pops. The stream's offset is replicated state, so its bytes must not
/// change for older entries.
pub const PLAIN_REPLICATION_COMMANDS: u32 = 7;
/// Entries can replay the writes of a Redis master or AOF: see [`crate::REPLAY`].
pub const REDIS_REPLAY: u32 = 7;

/// Entries can carry an allocation budget, work on repeated sources is bounded, and `RESTORE`
/// accepts every stream that commands can produce.
pub const RESOURCE_LIMITS: u32 = 7;

/// An operator can set the shard's replicated clock back.
pub const TIME_RESET: u32 = 7;
/// `RESTORE-CHUNKS` and `quoris.config` exist.
pub const BACKUP_COMMANDS: u32 = 7;

/// The working memory of searches, samples and scans is limited like their replies, and so is
/// what one entry adds to the replication stream for Redis replicas.
pub const WORKING_MEMORY_LIMITS: u32 = 8;

/// Listpacks and stream nodes have a size limit that the settings cannot raise; see
/// [`Settings::packed_bytes_max`](crate::Settings::packed_bytes_max).
pub const PACKED_SIZE_LIMIT: u32 = 9;

/// The log holds the writes of scripts. Entries with a lower version may hold the scripts
/// themselves, which [cannot be applied](crate::PayloadError::VerbatimScript).
pub const SCRIPT_EFFECTS: u32 = 10;

/// `quoris.evict-volatile` exists.
pub const VOLATILE_EVICTION: u32 = 11;

/// `SET` with an expiration time in the past deletes the key instead of storing an expired value.
pub const EXPIRED_SET_DELETES: u32 = 12;
/// A string that grows is charged for its new capacity, and a budget can carry the free memory of
/// the process, which limits the temporary copy.
pub const STRING_GROWTH_LIMITS: u32 = 12;

/// Redis replicas receive `ZREMRANGEBYLEX` as `ZREMRANGEBYRANK`.
pub const LEX_REMOVAL_BY_RANK: u32 = 12;

/// Entries can have the commands of [`crate::sessions`], and reads that belong to a request.
pub const SESSIONS: u32 = 13;

/// `quoris.colocation` and `quoris.relocate` exist.
pub const COLOCATION: u32 = 14;

/// The error for a request that needs a newer engine version than the shard has enabled.
pub const UPGRADE_PENDING: CommandError = CommandError::fixed(quoris_types::with_code!(
    UpgradePending,
    "ERR This form of the command is available once all nodes of the shard run the new release"
));
