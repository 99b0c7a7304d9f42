//! Access to the shard's Raft group, which starts after the replica has been created.

use std::cell::{Ref, RefCell};

use quoris_consensus::{GroupHandle, GroupStatus};
use quoris_types::Term;

/// Holds the group from its start until its shutdown.
#[derive(Default)]
pub(crate) struct GroupCell(RefCell<Option<GroupHandle>>);

impl GroupCell {
    pub(crate) fn set(&self, group: GroupHandle) {
        *self.0.borrow_mut() = Some(group);
    }

    pub(crate) fn take(&self) -> Option<GroupHandle> {
        self.0.take()
    }

    /// # Panics
    /// Panics before the group has started.
    pub(crate) fn get(&self) -> GroupHandle {
        self.0.borrow().clone().expect("the group has started")
    }

    /// Borrows the group, or returns `None` before it has started.
    #[inline]
    pub(crate) fn try_get(&self) -> Option<Ref<'_, GroupHandle>> {
        Ref::filter_map(self.0.borrow(), Option::as_ref).ok()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.try_get().is_some_and(|group| group.is_leader())
    }

    pub(crate) fn leader_term(&self) -> Option<Term> {
        self.try_get()?.leader_term()
    }

    /// Whether this node has lost state and has not caught up yet.
    pub(crate) fn is_recovering(&self) -> bool {
        self.try_get().is_some_and(|group| group.is_recovering())
    }

    /// Returns the group's status, or the default before it has started.
    pub(crate) fn status(&self) -> GroupStatus {
        self.try_get().map(|group| group.status()).unwrap_or_default()
    }
}
