//! Tracks the last contact with a group's leader, so that the next leader can tell how long the
//! group had none.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quoris_types::RaftId;
use tokio::time::Instant;

/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderContact(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    last: Option<Instant>,
    /// The members that have campaigned with a shorter log than this node's since then.
    outdated_candidates: Vec<RaftId>,
}

impl LeaderContact {
    /// Records that a request from a leader has arrived.
    pub(crate) fn record(&self, now: Instant) {
        let mut state = self.state();
        state.last = Some(now);
        state.outdated_candidates.clear();
    }

    /// Returns the time of the last contact, or `None` if there has been none since startup.
    pub(crate) fn last(&self) -> Option<Instant> {
        self.state().last
    }

    pub(crate) fn record_outdated_candidate(&self, candidate: RaftId) {
        if !self.is_outdated_candidate(candidate) {
            self.state().outdated_candidates.push(candidate);
        }
    }

    pub(crate) fn is_outdated_candidate(&self, member: RaftId) -> bool {
        self.state().outdated_candidates.contains(&member)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
