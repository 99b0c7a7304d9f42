//! Tracks the last contact with a group's leader, so that the next leader can tell how long the
//! group had none.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

/// The time of the last contact with the leader. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderContact(Arc<Mutex<Option<Instant>>>);

impl LeaderContact {
    /// Records that a request from a leader has arrived.
    pub(super) fn record(&self, now: Instant) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
    }

    /// Returns the time of the last contact, or `None` if there has been none since startup.
    pub(crate) fn last(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
