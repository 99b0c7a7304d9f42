//! The undo log: the earlier state of each key that a speculative entry has changed.
//!
//! An entry that is deleted or overwritten moves to the log. One that is changed in place is cloned
//! first, which is cheap for a collection of any size. A long string would have to be copied, so
//! changing one in place leaves the log incomplete.
//!
//! A single command can make a collection copy all the storage that it shares with its clone. The
//! log therefore *reserves* the whole size of each clone, and is incomplete if that exceeds its limit.

use alloc::vec::Vec;

use hashbrown::HashTable;

use super::{Content, Entry, Key, Keyspace, StringRef, ValueRef};

/// The length of the longest string that is copied.
const STRING_BYTES_MAX: usize = 16 << 10;

/// The undo log of one database.
#[derive(Debug, Default)]
pub(super) struct UndoLog {
    records: HashTable<UndoRecord>,
    /// The memory of the records, without the storage that they share with live values.
    unshared_bytes: usize,
    /// The most by which the log can raise the memory in use, or `usize::MAX` if it lacks a record.
    reserved_bytes: usize,
    reserved_bytes_max: usize,
}

#[derive(Debug)]
struct UndoRecord {
    hash: u64,
    /// Holds only the name if the key did not exist.
    entry: Entry,
    existed: bool,
}

impl UndoLog {
    /// Whether the key is about to change for the first time.
    pub(super) fn needs(&self, key: &Key<'_>) -> bool {
        self.records.find(key.hash, |record| record.entry.key() == key.bytes).is_none()
    }

    pub(super) fn keep_missing(&mut self, key: &Key<'_>) {
        let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(0)), None);
        let bytes = entry.memory_bytes();
        self.push(UndoRecord { hash: key.hash, entry, existed: false }, bytes, bytes);
    }

    pub(super) fn keep_removed(&mut self, key: &Key<'_>, entry: Entry) {
        let bytes = entry.memory_bytes();
        self.push(UndoRecord { hash: key.hash, entry, existed: true }, bytes, 0);
    }

    pub(super) fn keep_copy(&mut self, key: &Key<'_>, entry: &Entry) {
        let bytes = entry.memory_bytes();
        if matches!(entry.value(), ValueRef::String(string) if string.len() > STRING_BYTES_MAX)
            || self.reserved_bytes.saturating_add(bytes) > self.reserved_bytes_max
        {
            self.reserved_bytes = usize::MAX;
        } else {
            let record = UndoRecord { hash: key.hash, entry: entry.copy(), existed: true };
            self.push(record, entry.unshared_bytes(), bytes);
        }
    }

    fn push(&mut self, record: UndoRecord, unshared_bytes: usize, reserved_bytes: usize) {
        self.unshared_bytes += unshared_bytes + size_of::<UndoRecord>();
        self.reserved_bytes =
            self.reserved_bytes.saturating_add(reserved_bytes + size_of::<UndoRecord>());
        self.records.insert_unique(record.hash, record, |record| record.hash);
    }
}

impl Keyspace {
    /// Sets the memory that the undo logs which start from now on may reserve.
    pub(crate) fn limit_undo(&mut self, bytes: usize) {
        self.undo_bytes_max = bytes;
    }

    /// Records the changes to database `db` from now on. Flushes and swaps are not recorded.
    pub(crate) fn record_undo(&mut self, db: u16) {
        if !self.undo_databases.contains(&db) {
            self.use_database(db);
            self.undo_databases.push(db);
            let log = UndoLog { reserved_bytes_max: self.undo_bytes_max, ..UndoLog::default() };
            self.database_mut(db).hooks_or_default().undo = Some(log);
        }
    }

    pub(crate) fn is_recording_undo(&self) -> bool {
        !self.undo_databases.is_empty()
    }

    fn undo_logs(&self) -> impl Iterator<Item = &UndoLog> {
        self.undo_databases.iter().filter_map(|db| self.database(*db).hooks.as_ref()?.undo.as_ref())
    }

    /// Whether the undo log has all changes, and is within its limit.
    pub(crate) fn can_undo(&self) -> bool {
        self.undo_logs().map(|log| log.reserved_bytes).fold(0, usize::saturating_add)
            < self.undo_bytes_max
    }

    /// A lower bound for the memory that discarding the undo log would free.
    pub(crate) fn undo_bytes(&self) -> usize {
        self.undo_logs().map(|log| log.unshared_bytes).sum()
    }

    /// Stops recording and keeps the changes.
    pub(crate) fn discard_undo(&mut self) {
        while let Some((_, log)) = self.pop_undo_log() {
            log.records.into_iter().for_each(|record| self.discard(record.entry));
        }
    }

    /// Stops recording and reverts the changes. Snapshots and migrations see ordinary writes.
    /// Returns the databases that were recorded.
    pub(crate) fn undo(&mut self) -> Vec<u16> {
        let databases = self.undo_databases.clone();
        while let Some((db, log)) = self.pop_undo_log() {
            assert_ne!(log.reserved_bytes, usize::MAX, "the undo log is complete");
            for UndoRecord { entry, existed, .. } in log.records {
                let name = Vec::from(entry.key());
                let key = self.key(&name);
                self.delete(db, &key);
                if existed {
                    self.insert(db, &key, entry);
                }
            }
        }
        // The requests that follow need this memory at once.
        self.garbage.clear();
        databases
    }

    fn pop_undo_log(&mut self) -> Option<(u16, UndoLog)> {
        let db = self.undo_databases.pop()?;
        let database = self.database_mut(db);
        let log = database.hooks_or_default().undo.take().expect("the database was not replaced");
        database.drop_unused_hooks();
        Some((db, log))
    }
}
