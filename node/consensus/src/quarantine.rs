//! When a node may not stand for election, and when it may not even vote.
//!
//! The second is the time after a restart.
//!
//! With every acknowledgement a follower promises its leader not to help elect
//! another one for a while, and the leader answers reads on the strength of it.
//! A follower that restarts has forgotten when it promised; openraft starts it
//! with no promise at all. So it keeps out of elections for as long as a
//! promise can last, according to the timeout that it recorded before making any
//! (which may be longer than the one it was restarted with). It does follow a leader meanwhile, and it may take part
//! in an election that the leader itself has asked for.
//!
//! A node that is to leave the group votes as ever, because the group may need it
//! to let it go; but it does not want to lead any more. Nor does one whose machine
//! is to be worked on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Shared by a group's election timer and its place in the registry.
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

    /// The node does not want to lead, or does again.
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
