//! The undo log: the earlier state of each key that the running script or transaction has changed.
//!
//! An entry that is deleted or overwritten moves to the log, whatever its size. One that is changed
//! in place is copied first. That would make every write to a large value cost O(n), so such a write
//! discards the log instead.

use alloc::vec::Vec;

use hashbrown::HashTable;

use super::{Content, Entry, Key, Keyspace, StringRef};

/// The size of the largest value that is copied.
const COPY_BYTES_MAX: usize = 16 << 10;

/// The undo log of one database.
#[derive(Debug, Default)]
pub(super) struct UndoLog {
    records: HashTable<UndoRecord>,
    /// The memory that the log has allocated, or `usize::MAX` if it lacks a record.
    bytes: usize,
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
        self.push(entry.memory_bytes(), UndoRecord { hash: key.hash, entry, existed: false });
    }

    pub(super) fn keep_removed(&mut self, key: &Key<'_>, entry: Entry) {
        self.push(0, UndoRecord { hash: key.hash, entry, existed: true });
    }

    pub(super) fn keep_copy(&mut self, key: &Key<'_>, entry: &Entry) {
        let bytes = entry.memory_bytes();
        if bytes <= COPY_BYTES_MAX {
            self.push(bytes, UndoRecord { hash: key.hash, entry: entry.copy(), existed: true });
        } else {
            self.bytes = usize::MAX;
        }
    }

    fn push(&mut self, allocated_bytes: usize, record: UndoRecord) {
        self.bytes = self.bytes.saturating_add(allocated_bytes + size_of::<UndoRecord>());
        self.records.insert_unique(record.hash, record, |record| record.hash);
    }
}

impl Keyspace {
    /// Records the changes to database `db` from now on. Flushes and swaps are not recorded.
    pub(crate) fn record_undo(&mut self, db: u16) {
        if !self.undo_databases.contains(&db) {
            self.use_database(db);
            self.undo_databases.push(db);
            self.database_mut(db).hooks_or_default().undo = Some(UndoLog::default());
        }
    }

    pub(crate) fn is_recording_undo(&self) -> bool {
        !self.undo_databases.is_empty()
    }

    /// The memory that the undo log has allocated, or `usize::MAX` if it is incomplete.
    pub(crate) fn undo_bytes(&self) -> usize {
        let bytes = |db: &u16| Some(self.database(*db).hooks.as_ref()?.undo.as_ref()?.bytes);
        self.undo_databases.iter().filter_map(bytes).fold(0, usize::saturating_add)
    }

    /// Stops recording and keeps the changes.
    pub(crate) fn discard_undo(&mut self) {
        while let Some((_, log)) = self.pop_undo_log() {
            log.records.into_iter().for_each(|record| self.discard(record.entry));
        }
    }

    /// Stops recording and reverts the changes. Snapshots and migrations see ordinary writes.
    pub(crate) fn undo(&mut self) {
        while let Some((db, log)) = self.pop_undo_log() {
            assert_ne!(log.bytes, usize::MAX, "the undo log is complete");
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
    }

    fn pop_undo_log(&mut self) -> Option<(u16, UndoLog)> {
        let db = self.undo_databases.pop()?;
        let database = self.database_mut(db);
        let log = database.hooks_or_default().undo.take().expect("the database was not replaced");
        database.drop_unused_hooks();
        Some((db, log))
    }
}
