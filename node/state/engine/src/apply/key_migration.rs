//! Support for `MIGRATE`: serializes a key for another server and detects changes made before the
//! key is deleted here.

use alloc::vec::Vec;

use crate::apply::engine::Engine;
use crate::command::growth::logical_bytes;
use crate::keyspace::digest::entry_digest;
use crate::keyspace::rdb;

/// A key serialized for `MIGRATE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigratingKey {
    /// The value in `DUMP` format.
    pub payload: Vec<u8>,
    /// Expiration time in milliseconds since the Unix epoch.
    pub expire_at_ms: Option<u64>,
    /// Digest of the key. After the transfer, the internal command `quoris.delete-migrated` deletes
    /// the key only if it still has this digest.
    pub digest: u128,
}

impl Engine {
    /// Serializes a key for `MIGRATE`. Returns `None` if it is missing or expired at `now_ms`.
    pub fn dump_for_migrate(&self, db: u16, key: &[u8], now_ms: u64) -> Option<MigratingKey> {
        let entry = self.live_entry(db, key, now_ms)?;
        let digest = entry_digest(db, entry, &mut Vec::new());
        Some(MigratingKey { payload: rdb::dump(entry), expire_at_ms: entry.expire_at_ms(), digest })
    }

    /// Returns the approximate size of a key's payload in bytes, or 0 if the key is missing.
    pub fn payload_bytes(&self, db: u16, key: &[u8], now_ms: u64) -> usize {
        self.live_entry(db, key, now_ms).map_or(0, |entry| logical_bytes(entry.value()))
    }

    /// Returns whether the key still exists and matches [`MigratingKey::digest`].
    pub fn is_unchanged(&self, db: u16, key: &[u8], digest: u128, now_ms: u64) -> bool {
        let current = self.live_entry(db, key, now_ms);
        current.is_some_and(|entry| entry_digest(db, entry, &mut Vec::new()) == digest)
    }

    /// Returns whether the key exists and has not expired at `now_ms`.
    pub fn is_live(&self, db: u16, key: &[u8], now_ms: u64) -> bool {
        self.live_entry(db, key, now_ms).is_some()
    }
}
