//! Hooks that run before an entry is modified.
//!
//! A database normally has no [`WriteHooks`], so a write costs a single check. During a snapshot
//! ([`super::saving`]), the hooks keep pre-images of unsaved entries. During a slot migration
//! ([`super::dirty_keys`]), they record modified keys.

use alloc::boxed::Box;

use super::database::Database;
use super::key::Key;
use super::layout::Entry;
use super::leaving::Leaving;
use super::saving::Saving;
use super::value::Content;

/// The background operations that must observe writes to a database.
#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) saving: Option<Saving>,
    pub(super) leaving: Leaving,
}

impl Watch {
    #[cold]
    pub(super) fn changes(&mut self, key: &Key<'_>, entry: &Entry, mark: bool) {
        self.leaving.note(key);
        if let Some(saving) = &mut self.saving {
            saving.keep(entry, mark);
        }
    }

    #[cold]
    pub(super) fn arrives(&mut self, key: &Key<'_>) {
        self.leaving.note(key);
    }

    /// Replaces an entry's value. Returns an old entry that can be freed.
    #[cold]
    pub(super) fn overwrite(
        &mut self,
        key: &Key<'_>,
        entry: &mut Entry,
        content: Content<'_>,
        mark: bool,
    ) -> Option<Entry> {
        self.leaving.note(key);
        match &mut self.saving {
            Some(saving) => saving.overwrite(entry, content, mark),
            None => entry.overwrite(content),
        }
    }

    /// Handles a deleted entry. Returns it if it can be freed.
    #[cold]
    pub(super) fn departs(&mut self, key: &Key<'_>, entry: Entry, mark: bool) -> Option<Entry> {
        self.leaving.note(key);
        match &mut self.saving {
            Some(saving) => saving.keep_departed(entry, mark),
            None => Some(entry),
        }
    }
}

impl Database {
    pub(super) fn saving(&self) -> Option<&Saving> {
        self.watch.as_ref()?.saving.as_ref()
    }

    pub(super) fn saving_mut(&mut self) -> Option<&mut Saving> {
        self.watch.as_mut()?.saving.as_mut()
    }

    pub(super) fn watched(&mut self) -> &mut Watch {
        self.watch.get_or_insert_with(Box::default)
    }

    /// Removes the hooks once no snapshot or migration needs them.
    pub(super) fn relax(&mut self) {
        let is_needed = |watch: &Watch| watch.saving.is_some() || !watch.leaving.is_over();
        if !self.watch.as_deref().is_some_and(is_needed) {
            self.watch = None;
        }
    }
}
