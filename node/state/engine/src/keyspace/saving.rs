//! Point-in-time snapshots of a database that keeps changing (copy-on-write without `fork`).
//!
//! Every entry has a one-bit mark. A snapshot starts by flipping the database's mark, which makes
//! all existing entries "unsaved" in constant time. An incremental walk then saves the entries, one
//! *part* (a subtable of a slot) at a time, and gives each the database's mark. New entries start
//! with that mark, because they do not belong to the snapshot.
//!
//! Before an unsaved entry is modified, its *pre-image* is kept: a copy, or the entry itself if it
//! is being deleted. Every entry is therefore saved exactly once, as it was at the start, and a
//! write pays for at most one copy. Pre-images are saved before the walk continues.
//!
//! Pre-images can double the memory in use, so they have a [limit](PreImageLimit). A snapshot that
//! would exceed it is abandoned.
//!
//! When the walk ends, all entries have the database's mark and the next snapshot can start.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicUsize};

use quoris_types::{SLOT_COUNT, Slot};

use super::Keyspace;
use super::database::Database;
use super::key::{Key, KeyHasher};
use super::layout::Entry;
use super::prefetch;
use super::value::{Content, ValueRef};
use crate::keyspace::rdb::is_large;

/// How many entries ahead of the walk to prefetch.
const PREFETCH_DISTANCE: usize = 8;
/// Pre-images are taken in batches of this many bytes …
const PRE_IMAGE_BATCH_BYTES: usize = 256 << 10;
/// … or of the total divided by this, so that saving keeps up with any write load.
const PRE_IMAGE_BATCH_DIVISOR: usize = 32;

/// Progress of a snapshot through one database.
#[derive(Debug)]
pub(super) struct SaveProgress {
    /// The database's number when the snapshot started.
    db: u16,
    /// The next slot to save.
    slot: usize,
    /// The position (48 bits of the key hash) within `slot` from which to continue.
    position: u64,
    pub(super) pre_images: PreImages,
    limit: Arc<PreImageLimit>,
}

/// The memory that all databases together may still use to copy pre-images. It is local to a
/// replica. The fields are atomic only because a keyspace is loaded on another thread.
#[derive(Debug)]
pub(crate) struct PreImageLimit {
    remaining_bytes: AtomicUsize,
    /// The latest snapshot lacks a pre-image, or has used up the memory.
    is_exceeded: AtomicBool,
}

impl Default for PreImageLimit {
    fn default() -> Self {
        Self { remaining_bytes: AtomicUsize::new(usize::MAX), is_exceeded: AtomicBool::new(false) }
    }
}

impl PreImageLimit {
    /// Sets the remaining bytes. Zero counts as exceeded, because a large collection that shares
    /// its storage with a pre-image copies it gradually, without asking.
    pub(crate) fn set(&self, bytes: usize) {
        self.remaining_bytes.store(bytes, Relaxed);
        self.is_exceeded.fetch_or(bytes == 0, Relaxed);
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Relaxed)
    }

    /// Subtracts the size of a copy, and returns whether it may be made.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        self.set(self.remaining_bytes.load(Relaxed).saturating_sub(bytes));
        !self.is_exceeded()
    }
}

/// Old versions of entries that were modified or deleted before the snapshot saved them.
#[derive(Debug, Default)]
pub(super) struct PreImages {
    entries: Vec<Entry>,
    /// The whole size of the entries, including storage that they still share with live values.
    bytes: usize,
    /// The sum of [`Entry::unshared_bytes`].
    unshared_bytes: usize,
}

impl PreImages {
    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += entry.memory_bytes();
        self.unshared_bytes += entry.unshared_bytes();
        self.entries.push(entry);
    }

    fn remove(&mut self, index: usize) -> Entry {
        let entry = self.entries.swap_remove(index);
        self.bytes -= entry.memory_bytes();
        self.unshared_bytes = self.unshared_bytes.saturating_sub(entry.unshared_bytes());
        entry
    }
}

impl Entry {
    /// Returns the bytes that a copy of this entry allocates. A large collection shares its elements
    /// with the live value, so they do not count.
    pub(super) fn unshared_bytes(&self) -> usize {
        let value = self.value();
        let is_shared = !matches!(value, ValueRef::String(_)) && is_large(value);
        if is_shared { 0 } else { self.memory_bytes() }
    }
}

impl SaveProgress {
    /// Keeps a pre-image of an entry that is about to change, unless it is already saved.
    pub(super) fn keep_pre_image(&mut self, entry: &Entry, mark: bool) {
        if entry.snapshot_mark() != mark {
            if self.limit.try_reserve(entry.unshared_bytes()) {
                self.pre_images.push(entry.copy());
            }
            entry.set_snapshot_mark(mark);
        }
    }

    /// Replaces an entry's value and keeps the old one if it is unsaved. Returns an old entry that
    /// can be freed.
    pub(super) fn overwrite(
        &mut self,
        entry: &mut Entry,
        content: Content<'_>,
        mark: bool,
    ) -> Option<Entry> {
        if entry.snapshot_mark() == mark {
            return entry.overwrite(content);
        }
        let replaced = entry.replace_value(content);
        entry.set_snapshot_mark(mark);
        self.keep_deleted(replaced, mark)
    }

    /// Keeps a deleted entry if it is unsaved, otherwise returns it to be freed.
    pub(super) fn keep_deleted(&mut self, entry: Entry, mark: bool) -> Option<Entry> {
        if entry.snapshot_mark() == mark {
            return Some(entry);
        }
        self.pre_images.push(entry);
        None
    }
}

impl Keyspace {
    /// Starts a point-in-time snapshot of all databases.
    pub(crate) fn begin_saving(&mut self) {
        self.pre_image_limit.is_exceeded.store(false, Relaxed);
        for (number, database) in (0..self.used_count).zip(&mut self.databases) {
            database.begin_saving(number, Arc::clone(&self.pre_image_limit));
        }
    }

    /// See [`Engine::pre_image_bytes`](crate::Engine::pre_image_bytes).
    pub(crate) fn pre_image_bytes(&self) -> usize {
        let flushed_bytes: usize = self.flushed.iter().map(Database::used_bytes).sum();
        let savings =
            self.used_databases().iter().chain(&self.flushed).filter_map(Database::saving);
        flushed_bytes + savings.map(|saving| saving.pre_images.bytes).sum::<usize>()
    }

    /// A lower bound for the memory that abandoning the snapshot would free.
    pub(crate) fn unshared_pre_image_bytes(&self) -> usize {
        let savings =
            self.used_databases().iter().chain(&self.flushed).filter_map(Database::saving);
        savings.map(|saving| saving.pre_images.unshared_bytes).sum()
    }

    pub(crate) fn pre_image_limit(&self) -> &PreImageLimit {
        &self.pre_image_limit
    }

    /// Ends the snapshot in progress and frees its pre-images. Visits every entry, because the next
    /// snapshot requires all of them to be marked as saved.
    pub(crate) fn abandon_saving(&mut self) {
        let mut pre_images = Vec::new();
        for database in self.unsaved_databases().0 {
            database.detached_tables.release_unsaved();
            while database.save_part(&mut |_| ControlFlow::Continue(())).is_some() {}
            if let Some(saving) = database.saving_mut() {
                pre_images.append(&mut saving.pre_images.entries);
            }
            database.end_saving();
        }
        pre_images.into_iter().for_each(|entry| self.discard(entry));
        self.release_flushed();
    }
}

impl Database {
    /// Starts a snapshot. [`Database::save_part`] and [`Database::take_pre_images`] will yield
    /// every current entry in its current state.
    fn begin_saving(&mut self, db: u16, limit: Arc<PreImageLimit>) {
        assert!(self.saving().is_none(), "one snapshot is taken at a time");
        self.snapshot_mark = !self.snapshot_mark;
        self.detached_tables.release_unsaved();
        self.hooks_or_default().saving = Some(SaveProgress {
            db,
            slot: 0,
            position: 0,
            pre_images: PreImages::default(),
            limit,
        });
    }

    /// Returns the database number recorded by the snapshot in progress, if any.
    pub(crate) fn snapshot_db_number(&self) -> Option<u16> {
        self.saving().map(|saving| saving.db)
    }

    /// Calls `save` with the unsaved entries of the next table part. If `save` breaks, that entry
    /// stays unsaved and the next call revisits it. Returns the number of entries visited, or
    /// `None` when the walk is complete.
    pub(crate) fn save_part(
        &mut self,
        save: &mut dyn FnMut(&Entry) -> ControlFlow<()>,
    ) -> Option<usize> {
        let mark = self.snapshot_mark;
        let saving = self.hooks.as_mut()?.saving.as_mut()?;
        let Some((slot, table)) = self.slots.next_occupied(saving.slot) else {
            saving.slot = SLOT_COUNT;
            return self.save_detached();
        };
        if slot != saving.slot {
            // The previous table may have been emptied in the middle of its walk.
            (saving.slot, saving.position) = (slot, 0);
        }
        let (part, next) = table.part_at_position(saving.position);
        let mut lookahead = part.iter().skip(PREFETCH_DISTANCE);
        let flow = part.iter().try_for_each(|entry| {
            if let Some(upcoming) = lookahead.next() {
                prefetch(upcoming.byte_ptr(0));
            }
            if entry.snapshot_mark() != mark {
                save(entry)?;
                entry.set_snapshot_mark(mark);
            }
            ControlFlow::Continue(())
        });
        if flow.is_continue() {
            saving.slot += usize::from(next.is_none());
            saving.position = next.unwrap_or(0);
        }
        Some(part.len())
    }

    pub(crate) fn has_pre_images(&self) -> bool {
        self.saving().is_some_and(|saving| !saving.pre_images.entries.is_empty())
    }

    /// Passes a batch of pre-images to `take`.
    pub(crate) fn take_pre_images(&mut self, mut take: impl FnMut(Entry)) {
        let Some(SaveProgress { pre_images, .. }) = self.saving_mut() else { return };
        let initial_bytes = pre_images.bytes;
        while initial_bytes - pre_images.bytes
            < PRE_IMAGE_BATCH_BYTES.max(initial_bytes / PRE_IMAGE_BATCH_DIVISOR)
            && let Some(last) = pre_images.entries.len().checked_sub(1)
        {
            take(pre_images.remove(last));
        }
    }

    /// Takes the pre-image of one key, also searching the tables of emptied slots.
    pub(crate) fn take_pre_image(&mut self, key: &[u8], hasher: &KeyHasher) -> Option<Entry> {
        let pre_images = &mut self.saving_mut()?.pre_images;
        match pre_images.entries.iter().position(|entry| entry.key() == key) {
            Some(index) => Some(pre_images.remove(index)),
            None => self.take_detached(&Key::new(key, hasher)),
        }
    }

    /// Returns the live entry of a key if it is unsaved, and hence unmodified.
    pub(crate) fn unsaved_entry(&self, key: &Key<'_>) -> Option<&Entry> {
        self.get(key).filter(|entry| entry.snapshot_mark() != self.snapshot_mark)
    }

    /// Like [`Database::unsaved_entry`], for the key at which the walk has stopped. The current
    /// colocation rules may name another table for it if this database has been flushed.
    pub(crate) fn current_unsaved_entry(&self, key: &[u8], hasher: &KeyHasher) -> Option<&Entry> {
        let slot = Slot::new(self.saving()?.slot as u16)?;
        self.unsaved_entry(&Key { slot, ..Key::new(key, hasher) })
    }

    pub(crate) fn mark_saved(&self, entry: &Entry) {
        entry.set_snapshot_mark(self.snapshot_mark);
    }

    /// Ends the snapshot after all entries were saved.
    pub(crate) fn end_saving(&mut self) {
        debug_assert!(self.is_memory_count_consistent());
        if let Some(hooks) = &mut self.hooks {
            hooks.saving = None;
        }
        self.drop_unused_hooks();
    }
}
