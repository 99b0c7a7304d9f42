//! Hooks that run before an entry is modified.
//!
//! A database normally has no [`WriteHooks`], so a write costs a single check. During a snapshot
//! ([`super::saving`]), the hooks keep pre-images (old versions) of the entries that it has not
//! saved yet. During a slot migration ([`super::dirty_keys`]), they record modified keys.
//!
//! The `mark` parameters are the database's snapshot mark: an entry with a different mark is
//! unsaved.

use alloc::boxed::Box;

use super::database::Database;
use super::dirty_keys::DirtyKeys;
use super::key::Key;
use super::layout::Entry;
use super::saving::SaveProgress;
use super::value::Content;

/// The background operations that must observe writes to a database.
#[derive(Debug, Default)]
pub(super) struct WriteHooks {
    pub(super) saving: Option<SaveProgress>,
    pub(super) dirty: DirtyKeys,
}

impl WriteHooks {
    #[cold]
    pub(super) fn before_modify(&mut self, key: &Key<'_>, entry: &Entry, mark: bool) {
        self.dirty.record(key);
        if let Some(saving) = &mut self.saving {
            saving.keep_pre_image(entry, mark);
        }
    }

    #[cold]
    pub(super) fn on_insert(&mut self, key: &Key<'_>) {
        self.dirty.record(key);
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
        self.dirty.record(key);
        match &mut self.saving {
            Some(saving) => saving.overwrite(entry, content, mark),
            None => entry.overwrite(content),
        }
    }

    /// Handles a deleted entry. Returns it if it can be freed.
    #[cold]
    pub(super) fn on_delete(&mut self, key: &Key<'_>, entry: Entry, mark: bool) -> Option<Entry> {
        self.dirty.record(key);
        match &mut self.saving {
            Some(saving) => saving.keep_deleted(entry, mark),
            None => Some(entry),
        }
    }
}

impl Database {
    pub(super) fn saving(&self) -> Option<&SaveProgress> {
        self.hooks.as_ref()?.saving.as_ref()
    }

    pub(super) fn saving_mut(&mut self) -> Option<&mut SaveProgress> {
        self.hooks.as_mut()?.saving.as_mut()
    }

    pub(super) fn hooks_or_default(&mut self) -> &mut WriteHooks {
        self.hooks.get_or_insert_with(Box::default)
    }

    /// Removes the hooks once no snapshot or migration needs them.
    pub(super) fn drop_unused_hooks(&mut self) {
        let is_needed = |hooks: &WriteHooks| hooks.saving.is_some() || !hooks.dirty.is_inactive();
        if !self.hooks.as_deref().is_some_and(is_needed) {
            self.hooks = None;
        }
    }
}
