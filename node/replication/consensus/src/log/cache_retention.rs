//! Decides which entries of a shard's log stay cached in memory.
//!
//! A shard with followers keeps the configured amount of log in memory, so that it can replicate
//! recent entries without reading the disk. On a sole member only the state machine reads the log,
//! so applied entries can be evicted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use quoris_types::LogIndex;

use crate::types::Membership;

/// The applied index and membership, shared by the state machine with the log store. Cheap to
/// clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogCacheRetention(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The applied index plus one.
    next_index: AtomicU64,
    has_followers: AtomicBool,
}

impl LogCacheRetention {
    pub(crate) fn set_applied(&self, index: LogIndex) {
        self.0.next_index.store(index.next().0, Relaxed);
    }

    pub(crate) fn has_applied(&self, index: LogIndex) -> bool {
        self.0.next_index.load(Relaxed) > index.0
    }

    pub(crate) fn set_membership(&self, membership: &Membership) {
        self.0.has_followers.store(membership.nodes().nth(1).is_some(), Relaxed);
    }

    /// Returns the highest index that no longer needs to be cached, or `None` if there are
    /// followers.
    pub(crate) fn evictable_up_to(&self) -> Option<LogIndex> {
        if self.0.has_followers.load(Relaxed) {
            return None;
        }
        self.0.next_index.load(Relaxed).checked_sub(1).map(LogIndex)
    }
}
