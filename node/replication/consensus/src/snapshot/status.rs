//! Status of a group's snapshot writes, whether automatic or requested.

use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Progress of the current snapshot and results of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// Start time of the snapshot in progress, if any.
    pub started_at: Option<Instant>,
    /// Bytes of that snapshot passed to the writer so far.
    pub bytes: u64,
    /// Number of failed attempts since startup.
    pub failures: u64,
    /// Whether the most recent finished attempt failed.
    pub is_failing: bool,
}

/// Publishes the [`SnapshotStatus`]. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotTracker {
    status: watch::Sender<SnapshotStatus>,
    retry: Arc<Notify>,
}

impl SnapshotTracker {
    pub(crate) fn status(&self) -> SnapshotStatus {
        *self.status.borrow()
    }

    pub(crate) fn on_started(&self) {
        let started_at = Some(Instant::now());
        self.status
            .send_modify(|status| *status = SnapshotStatus { started_at, bytes: 0, ..*status });
    }

    pub(crate) fn on_written(&self, bytes: usize) {
        self.status.send_modify(|status| status.bytes += bytes as u64);
    }

    pub(crate) fn on_completed(&self) {
        self.status.send_modify(|status| {
            *status = SnapshotStatus { started_at: None, is_failing: false, ..*status };
        });
    }

    /// Ends an attempt that must be restarted. It counts as neither a success nor a failure.
    pub(crate) fn on_abandoned(&self) {
        self.status.send_modify(|status| status.started_at = None);
    }

    pub(crate) fn on_failed(&self) {
        self.status.send_modify(|status| {
            let failures = status.failures + 1;
            *status = SnapshotStatus { started_at: None, is_failing: true, failures, ..*status };
        });
    }

    /// Cuts short the backoff of a failed snapshot.
    pub(crate) fn retry_now(&self) {
        self.retry.notify_waiters();
    }

    /// Completes when [`SnapshotTracker::retry_now`] is called.
    pub(crate) async fn retry_requested(&self) {
        self.retry.notified().await;
    }
}
