//! Decides whether this node may campaign and whether it may vote.
//!
//! With every acknowledgment, a follower promises not to help elect another leader for some time,
//! and the leader's lease reads depend on that promise. A restarted follower no longer knows when
//! it last promised, and openraft starts it without a promise. It is therefore *quarantined*: it
//! neither votes nor campaigns for as long as a promise can last. That duration is the timeout that
//! it recorded before making any promise, which may be longer than its current timeout. During the
//! quarantine it still follows a leader and may vote in a leadership transfer.
//!
//! A node that is leaving the group or is in maintenance does not campaign. It still votes, because
//! the group may need its vote to remove it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Shared by a group's election timer and its entry in the bus registry.
#[derive(Clone, Debug)]
pub(crate) struct Quarantine(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    is_in_force: AtomicBool,
    stands_back: AtomicBool,
    is_recovering: AtomicBool,
}

impl Quarantine {
    pub(crate) fn new(in_force: bool) -> Self {
        let is_in_force = AtomicBool::new(in_force);
        Self(Arc::new(Inner {
            is_in_force,
            stands_back: AtomicBool::new(false),
            is_recovering: AtomicBool::new(false),
        }))
    }

    pub(crate) fn is_in_force(&self) -> bool {
        self.0.is_in_force.load(Ordering::Relaxed)
    }

    pub(crate) fn lift(&self) {
        self.0.is_in_force.store(false, Ordering::Relaxed);
    }

    pub(crate) fn stand_back(&self, does: bool) {
        self.0.stands_back.store(does, Ordering::Relaxed);
    }

    /// Whether the node has lost state and not caught up: see [`crate::integrity`].
    pub(crate) fn is_recovering(&self) -> bool {
        self.0.is_recovering.load(Ordering::Relaxed)
    }

    pub(crate) fn set_recovering(&self, is_recovering: bool) {
        self.0.is_recovering.store(is_recovering, Ordering::Relaxed);
    }

    pub(crate) fn may_campaign(&self) -> bool {
        !self.is_recovering() && !self.is_in_force() && !self.0.stands_back.load(Ordering::Relaxed)
    }
}
