//! Tells the search indexes of a replica which *documents*, that is hashes and JSON values, have
//! changed.
//!
//! A database records the names of changed documents while it has a *change feed*. All
//! modifications go through [`Database`], so none is missed, whether it comes from a command, a
//! rollback, a migration or an expiry. The feed is not part of the replicated state, and no
//! command can observe it.
//!
//! Two kinds of change are not recorded key by key when they happen:
//!
//! - A flush, `SWAPDB` and the installation of a snapshot remove the feed. The consumer must then
//!   [scan](Keyspace::scan_documents) the database again.
//! - The documents of a [detached](super::detached) table are recorded when they are freed. Until
//!   then, [`Database::has_unrecorded_removals`] holds for its slot.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::ops::ControlFlow;

use quoris_types::{SLOT_COUNT, Slot, SlotSet};

use super::{Database, Entry, Keyspace, ValueRef};
use crate::types::json::Document;
use crate::work::WorkBudget;

/// The memory of a recorded key beyond its name, in bytes.
const KEY_OVERHEAD_BYTES: usize = 48;

/// A database's feed, if it has one. The consumer shares the engine with readers, so it needs no
/// exclusive borrow.
#[derive(Debug, Default)]
pub(super) struct FeedCell(RefCell<Option<Box<ChangeFeed>>>);

#[derive(Debug, Default)]
struct ChangeFeed {
    /// Sorted. None starts with another.
    prefixes: Vec<Vec<u8>>,
    keys: BTreeSet<Box<[u8]>>,
    key_bytes: usize,
    /// Includes all detached tables that still have entries.
    detached: SlotSet,
}

impl FeedCell {
    /// Records a key if `entry`, its old or its new value, is a document.
    #[inline]
    pub(super) fn record(&mut self, entry: &Entry) {
        if let Some(feed) = self.0.get_mut() {
            feed.record(entry);
        }
    }

    /// `is_first` tells that no other detached table has entries.
    pub(super) fn record_detached(&mut self, table: Slot, is_first: bool) {
        if let Some(feed) = self.0.get_mut() {
            if is_first {
                feed.detached = SlotSet::default();
            }
            feed.detached.insert(table);
        }
    }
}

impl ChangeFeed {
    #[inline(never)]
    fn record(&mut self, entry: &Entry) {
        if self.covers(entry) && !self.keys.contains(entry.key()) {
            self.key_bytes += entry.key().len() + KEY_OVERHEAD_BYTES;
            self.keys.insert(entry.key().into());
        }
    }

    fn covers(&self, entry: &Entry) -> bool {
        let is_document = match entry.value() {
            ValueRef::Hash(_) => true,
            ValueRef::Boxed(value) => value.downcast_ref::<Document>().is_some(),
            _ => false,
        };
        is_document && {
            let key = entry.key();
            let end = self.prefixes.partition_point(|prefix| **prefix <= *key);
            self.prefixes[..end].last().is_some_and(|prefix| key.starts_with(prefix))
        }
    }
}

impl Database {
    /// Records the changes of the documents whose keys start with one of `prefixes`, from now on.
    /// Keeps the keys that have been recorded.
    pub fn follow_changes<'a>(&self, prefixes: impl IntoIterator<Item = &'a [u8]>) {
        let mut prefixes: Vec<_> = prefixes.into_iter().map(<[u8]>::to_vec).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        self.feed.0.borrow_mut().get_or_insert_default().prefixes = prefixes;
    }

    /// Adds a prefix to the feed, if there is one.
    pub fn follow_prefix(&self, prefix: &[u8]) {
        let mut feed = self.feed.0.borrow_mut();
        let Some(prefixes) = feed.as_mut().map(|feed| &mut feed.prefixes) else { return };
        let start = prefixes.partition_point(|other| **other <= *prefix);
        if !prefixes[..start].last().is_some_and(|shorter| prefix.starts_with(shorter)) {
            let longer = prefixes[start..].partition_point(|other| other.starts_with(prefix));
            prefixes.splice(start..start + longer, [prefix.to_vec()]);
        }
    }

    pub fn remove_change_feed(&self) {
        self.feed.0.take();
    }

    pub fn has_change_feed(&self) -> bool {
        self.feed.0.borrow().is_some()
    }

    /// The number of recorded keys, and their memory in bytes.
    pub fn changed_key_count(&self) -> (usize, usize) {
        self.feed.0.borrow().as_ref().map_or((0, 0), |feed| (feed.keys.len(), feed.key_bytes))
    }

    pub fn has_changed(&self, key: &[u8]) -> bool {
        self.feed.0.borrow().as_ref().is_some_and(|feed| feed.keys.contains(key))
    }

    /// Removes a recorded key from the feed.
    pub fn pop_changed_key(&self) -> Option<Box<[u8]>> {
        let mut feed = self.feed.0.borrow_mut();
        let feed = feed.as_mut()?;
        let key = feed.keys.pop_first()?;
        feed.key_bytes -= key.len() + KEY_OVERHEAD_BYTES;
        Some(key)
    }

    /// Whether documents of these tables may have been removed without being recorded yet.
    pub fn has_unrecorded_removals(&self, tables: &SlotSet) -> bool {
        !self.detached_tables.is_empty()
            && self
                .feed
                .0
                .borrow()
                .as_ref()
                .is_some_and(|feed| feed.detached.iter().any(|table| tables.contains(table)))
    }
}

/// The position of a [scan for documents](Keyspace::scan_documents).
#[derive(Clone, Copy, Debug, Default)]
pub struct DocumentCursor {
    table: usize,
    /// See [`Database::walk_from`].
    position: u64,
}

impl DocumentCursor {
    /// The share of the tables that have been scanned, from 0 to 1.
    pub fn progress(&self) -> f64 {
        self.table as f64 / SLOT_COUNT as f64
    }
}

impl Keyspace {
    /// Runs one step of a scan for the documents that the feed of database `db` covers, staged ones
    /// included. `visit` gets each key, and charges its own work. Returns whether the scan is
    /// complete. A document that it has missed is in the feed.
    pub fn scan_documents(
        &self,
        db: u16,
        cursor: &mut DocumentCursor,
        work: &mut WorkBudget,
        visit: &mut dyn FnMut(&[u8], &mut WorkBudget),
    ) -> bool {
        let database = self.database(db);
        let feed = database.feed.0.borrow();
        let Some(feed) = feed.as_ref() else { return true };
        for (index, table) in database.slots.occupied(cursor.table..SLOT_COUNT) {
            let from = if index == cursor.table { cursor.position } else { 0 };
            let mut previous = None;
            let flow = table.walk(from, &self.hasher, &mut |position, entry| {
                // A cursor cannot point between two keys with the same position.
                if work.is_exhausted() && previous != Some(position) {
                    *cursor = DocumentCursor { table: index, position };
                    return ControlFlow::Break(());
                }
                previous = Some(position);
                work.charge(1);
                if feed.covers(entry) {
                    visit(entry.key(), work);
                }
                ControlFlow::Continue(())
            });
            if flow.is_break() {
                return false;
            }
        }
        true
    }
}
