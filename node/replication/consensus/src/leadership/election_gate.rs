//! Decides whether this node may campaign. Callers check `is_quarantined` before granting a vote.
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
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quoris_types::RaftId;

use crate::types::NO_LEADER;

/// Shared by a group's election timer and its entry in the cluster bus's group registry.
#[derive(Clone, Debug)]
pub(crate) struct ElectionGate(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    is_quarantined: AtomicBool,
    campaign_disabled: AtomicBool,
    is_suspended: AtomicBool,
    is_recovering: AtomicBool,
    is_stopping: AtomicBool,
    is_disk_full: AtomicBool,
    /// The member from which the group resumes, or [`NO_LEADER`].
    survivor: AtomicU64,
}

impl ElectionGate {
    pub(crate) fn new(quarantined: bool) -> Self {
        let is_quarantined = AtomicBool::new(quarantined);
        Self(Arc::new(Inner { is_quarantined, survivor: NO_LEADER.into(), ..Inner::default() }))
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.0.is_quarantined.load(Ordering::Relaxed)
    }

    pub(crate) fn lift_quarantine(&self) {
        self.0.is_quarantined.store(false, Ordering::Relaxed);
    }

    pub(crate) fn set_campaign_disabled(&self, disabled: bool) {
        self.0.campaign_disabled.store(disabled, Ordering::Relaxed);
    }

    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.0.is_suspended.store(is_suspended, Ordering::Relaxed);
    }

    /// Whether the node has lost or discarded part of its Raft state and has not caught up yet: see
    /// [`crate::integrity`].
    pub(crate) fn is_recovering(&self) -> bool {
        self.0.is_recovering.load(Ordering::Relaxed)
    }

    pub(crate) fn set_recovering(&self, is_recovering: bool) {
        self.0.is_recovering.store(is_recovering, Ordering::Relaxed);
    }

    /// See [`GroupHandle::prepare_stop`](crate::GroupHandle::prepare_stop).
    pub(crate) fn set_stopping(&self) {
        self.0.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.0.is_disk_full.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.0.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether the node has a state that it could serve as the leader, will keep it, and can record
    /// a vote.
    pub(crate) fn has_usable_state(&self) -> bool {
        !self.is_recovering() && !self.is_stopping() && !self.is_disk_full()
    }

    /// Sets the one candidate for which this node votes while it is recovering; see
    /// [`crate::resume`].
    pub(crate) fn set_survivor(&self, survivor: Option<RaftId>) {
        self.0.survivor.store(survivor.unwrap_or(NO_LEADER), Ordering::Relaxed);
    }

    pub(crate) fn is_survivor(&self, candidate: RaftId) -> bool {
        candidate != NO_LEADER && self.0.survivor.load(Ordering::Relaxed) == candidate
    }

    /// Whether this node may campaign as the survivor, for which there is no substitute.
    pub(crate) fn may_resume(&self) -> bool {
        !self.is_quarantined() && !self.0.is_suspended.load(Ordering::Relaxed)
    }

    pub(crate) fn may_campaign(&self) -> bool {
        !self.is_recovering()
            && !self.is_stopping()
            && self.may_resume()
            && !self.0.campaign_disabled.load(Ordering::Relaxed)
    }
}
