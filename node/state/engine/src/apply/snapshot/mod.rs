//! Snapshots: serialization of the whole engine state.
//!
//! ```text
//! "REDIS0010"
//! 0xFA name value        metadata: hash seed, time and seed of the last entry, settings, scripts,
//!                        sessions, transactions, feeds, colocation rules
//! 0xF5 source            a function library
//! 0xFE number            selects the database
//! 0xFB count count       database size hint: all keys, and keys with a TTL
//! [0xFC ms u64] [0xF1] type key value
//!                        a key, with its expiration time and its exemption from eviction
//! …
//! 0xFF, CRC-64 of everything before
//! ```
//!
//! A snapshot is an RDB file (see [`crate::keyspace::rdb`]), so other tools can read a backup. Both
//! directions are incremental. [`crate::Engine::begin_snapshot`] fixes the point in time, and
//! [`crate::Engine::write_snapshot`] emits it in steps while log entries continue to be applied.
//! [`Loader`] accepts it in chunks and can run on another thread. The order of keys is not
//! significant: keys that are modified early are written early.

mod checker;
mod error;
mod read;
mod skipped;
mod to_commands;
mod write;

pub use checker::SnapshotChecker;
pub use error::FileError;
pub use read::Loader;
pub use skipped::Skipped;
pub use to_commands::RdbToCommands;
pub(crate) use write::SnapshotWriter;

// Names of the auxiliary fields.
const HASH_SEED: &str = "quoris-hash-seed";
const LAST_NOW_MS: &str = "quoris-last-now-ms";
const LAST_SEED: &str = "quoris-last-seed";
const LAST_VERSION: &str = "quoris-engine-version";
const CHARGED_BYTES: &str = "quoris-charged-bytes";
const SETTING_PREFIX: &str = "quoris-setting-";
const SLOTS: &str = "quoris-slots";
const COLOCATION: &str = "quoris-colocation";
const REPLICATION_STREAM: &str = "quoris-replication-stream";
