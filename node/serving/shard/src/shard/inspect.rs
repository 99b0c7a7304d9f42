//! Queries and maintenance for server commands, which have no access to the engine.

use std::cell::Ref;

use quoris_engine::ScriptingStats;
use quoris_engine::inspect::KeyInfo;
use quoris_engine::keyspace::{Database, DefragCursor, Entry};
use quoris_engine::{Engine, MigratingKey, ReplicationStream, Slot};
use quoris_shard_api::error::UNCOMMITTED;

use super::Shard;
use crate::budget::BackgroundTask;
use crate::engine_cell::KeyCount;

const DEFRAG_TASK: BackgroundTask = BackgroundTask::new("active-defrag-cycle", 8000);

/// As `now_ms`, makes the engine evaluate expiry at the time of the last applied log entry.
const AT_LAST_APPLIED_TIME: u64 = 0;

/// Statistics of the engine. They may include uncommitted writes.
#[derive(Clone, Copy, Debug)]
pub struct EngineStats {
    /// Key lookups of reads that found their key, and that did not.
    pub hits: u64,
    pub misses: u64,
    /// Keys that are exempt from eviction.
    pub blessed_keys: usize,
    /// The keys written so far and the total keys of the snapshot in progress.
    pub snapshot_progress: Option<(u64, u64)>,
}

/// Why [`Shard::reload`] failed. The state is unchanged.
#[derive(Debug)]
pub enum ReloadError {
    /// A script or a transaction is running.
    Busy,
    /// A snapshot or a verification is reading the state.
    ScanInProgress,
    /// The snapshot could not be loaded.
    Load(String),
}

/// The result of [`Shard::defragment_step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefragStep {
    /// This many keys were moved, and the pass continues.
    Moved(usize),
    Finished,
}

impl Shard {
    /// Whether the engine holds no uncommitted writes of scripts.
    pub fn is_committed(&self) -> bool {
        self.engine.is_committed()
    }

    /// Waits until [`Shard::is_committed`] holds. It stays so until the caller yields.
    pub async fn committed(&self) {
        self.engine.committed().await;
    }

    /// # Errors
    /// `-TRYAGAIN` during a speculation that the caller is not a part of.
    pub fn keys(&self) -> quoris_engine::Result<KeyView<'_>> {
        self.accountant.limit_step_bytes();
        let engine = self.engine.borrow_if_visible().ok_or(UNCOMMITTED)?;
        Ok(KeyView { shard: self, engine })
    }

    /// Like [`Shard::keys`], but waits for the end of a speculation.
    pub async fn committed_keys(&self) -> KeyView<'_> {
        KeyView { shard: self, engine: self.engine.borrow_committed().await }
    }

    /// The committed key counts of the databases that have keys.
    pub fn key_counts(&self) -> Vec<KeyCount> {
        self.engine.key_counts()
    }

    pub fn engine_stats(&self) -> EngineStats {
        let engine = self.engine.metadata();
        EngineStats {
            hits: engine.lookups().hits.get(),
            misses: engine.lookups().misses.get(),
            blessed_keys: engine.blessed_key_count(),
            snapshot_progress: engine.snapshot_progress(),
        }
    }

    pub fn scripting_stats(&self) -> ScriptingStats {
        self.engine.metadata().scripting_stats()
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset_stats(&self) {
        self.stats.reset();
        self.lazy_free.reset_stats();
        self.steps.stats().reset();
        self.engine.metadata().lookups().reset();
    }

    /// Calls `read` with the state of the stream for Redis replicas, if that is enabled.
    #[inline]
    pub fn replication_stream<T>(&self, read: impl FnOnce(&ReplicationStream) -> T) -> Option<T> {
        self.engine.metadata().replication_stream().map(read)
    }

    /// Whether the shard replicates the setting with this name.
    pub fn has_setting(&self, name: &str) -> bool {
        self.engine.metadata().settings().get(name).is_some()
    }

    /// Like [`Shard::sync_settings`], unless the settings are pending or may be uncommitted.
    pub fn sync_committed_settings(&self) {
        if self.settings.pending().is_empty()
            && self.try_group().is_some()
            && self.engine.try_borrow().is_ok()
        {
            self.sync_settings();
        }
    }

    /// `DEBUG RELOAD`: replaces the state with the result of loading its snapshot.
    ///
    /// # Errors
    /// See [`ReloadError`].
    pub fn reload(&self) -> Result<(), ReloadError> {
        let mut engine = self.engine.try_borrow_mut().map_err(|_| ReloadError::Busy)?;
        if engine.is_writing_snapshot() || engine.is_digesting() {
            return Err(ReloadError::ScanInProgress);
        }
        let mut restored = Engine::restore(&engine.snapshot())
            .map_err(|error| ReloadError::Load(error.to_string()))?;
        restored.inherit_script_host(&mut engine);
        let replaced = std::mem::replace(&mut *engine, restored);
        self.lazy_free.free(vec![replaced.into_garbage()]);
        Ok(())
    }

    /// Moves some allocations of the keys from `cursor` onward.
    pub fn defragment_step(&self, cursor: &mut DefragCursor) -> DefragStep {
        // A script that has yielded still borrows the engine, so its keys must not move.
        let Ok(mut engine) = self.engine.maintenance() else {
            return DefragStep::Moved(0);
        };
        let moved = self.step(&DEFRAG_TASK, |budget| engine.defragment(cursor, budget));
        moved.map_or(DefragStep::Finished, DefragStep::Moved)
    }
}

/// The keys, without uncommitted writes of other clients.
pub struct KeyView<'s> {
    shard: &'s Shard,
    engine: Ref<'s, Engine>,
}

impl KeyView<'_> {
    /// Describes a key for `DEBUG`.
    pub fn inspect_key(&self, db: u16, key: &[u8], now_ms: u64) -> Option<KeyInfo> {
        self.engine.inspect(db, key, now_ms)
    }

    /// `DEBUG DIGEST`, or `None` if an element does not fit into memory.
    pub fn content_digest(&self) -> Option<u128> {
        self.engine.content_digest()
    }

    /// The number of keys in a slot of one database, or of all.
    pub fn slot_key_count(&self, db: Option<u16>, slot: Slot) -> usize {
        match db {
            Some(db) => self.engine.keyspace().try_database(db).map_or(0, |it| it.slot_len(slot)),
            None => databases(&self.engine).map(|database| database.slot_len(slot)).sum(),
        }
    }

    /// Visits the names of the first `limit` keys in a slot.
    pub fn for_each_slot_key(
        &self,
        db: u16,
        slot: Slot,
        limit: usize,
        mut visit: impl FnMut(&[u8]),
    ) {
        let Some(database) = self.engine.keyspace().try_database(db) else { return };
        database.slot_entries(slot).take(limit).for_each(|entry| visit(entry.key()));
    }

    /// Estimates the bytes of a slot from `sample_size` keys per database.
    pub fn estimate_slot_bytes(&self, slot: Slot, sample_size: usize) -> u64 {
        let database_bytes = |database: &Database| {
            let sampled = database.slot_len(slot).min(sample_size);
            let bytes: usize =
                database.slot_entries(slot).take(sampled).map(Entry::memory_bytes).sum();
            bytes as u64 * database.slot_len(slot) as u64 / sampled.max(1) as u64
        };
        databases(&self.engine).map(database_bytes).sum()
    }

    /// Whether something in `db` is due to expire.
    pub fn has_pending_expiry(&self, db: u16) -> bool {
        self.engine.has_pending_expiry(db, self.shard.now_ms())
    }

    /// The approximate size of a key's `DUMP` payload, or `None` if the key does not exist.
    pub fn dump_bytes(&self, db: u16, key: &[u8]) -> Option<usize> {
        let is_live = self.engine.is_live(db, key, AT_LAST_APPLIED_TIME);
        is_live.then(|| self.engine.payload_bytes(db, key, AT_LAST_APPLIED_TIME))
    }

    /// Serializes a key for `MIGRATE`.
    pub fn dump_key(&self, db: u16, key: &[u8]) -> Option<MigratingKey> {
        self.engine.dump_for_migrate(db, key, AT_LAST_APPLIED_TIME)
    }

    /// Whether a key still has the value that [`KeyView::dump_key`] returned with `digest`.
    pub fn is_key_unchanged(&self, db: u16, key: &[u8], digest: u128) -> bool {
        self.engine.is_unchanged(db, key, digest, AT_LAST_APPLIED_TIME)
    }
}

fn databases(engine: &Engine) -> impl Iterator<Item = &Database> {
    let keyspace = engine.keyspace();
    (0..keyspace.used_database_count()).map(|db| keyspace.database(db))
}
