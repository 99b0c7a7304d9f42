//! Status of a group's snapshot writes, whether automatic or requested.

use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Progress of the current snapshot and results of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Saving {
    /// Start time of the snapshot in progress, if any.
    pub since: Option<Instant>,
    /// Bytes of that snapshot passed to the writer so far.
    pub bytes: u64,
    /// Number of failed attempts since startup.
    pub failures: u64,
    /// Whether the most recent finished attempt failed.
    pub is_failing: bool,
}

/// Publishes the [`SnapshotStatus`]. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct SavingBoard {
    saving: watch::Sender<Saving>,
    hurry: Arc<Notify>,
}

impl SavingBoard {
    pub(crate) fn now(&self) -> Saving {
        *self.saving.borrow()
    }

    pub(crate) fn begun(&self) {
        let since = Some(Instant::now());
        self.saving.send_modify(|saving| *saving = Saving { since, bytes: 0, ..*saving });
    }

    pub(crate) fn written(&self, bytes: usize) {
        self.saving.send_modify(|saving| saving.bytes += bytes as u64);
    }

    pub(crate) fn ended(&self) {
        self.saving.send_modify(|saving| {
            *saving = Saving { since: None, is_failing: false, ..*saving };
        });
    }

    /// Ends an attempt whose state was replaced. It counts as neither a success nor a failure.
    pub(crate) fn dropped(&self) {
        self.saving.send_modify(|saving| saving.since = None);
    }

    pub(crate) fn failed(&self) {
        self.saving.send_modify(|saving| {
            let failures = saving.failures + 1;
            *saving = Saving { since: None, is_failing: true, failures, ..*saving };
        });
    }

    /// Cuts short the backoff of a failed snapshot.
    pub(crate) fn hurry(&self) {
        self.hurry.notify_waiters();
    }

    /// Completes when [`SnapshotTracker::retry_now`] is called.
    pub(crate) async fn hurried(&self) {
        self.hurry.notified().await;
    }
}
