//! Snapshots on request, for saves and backups.

use std::io;
use std::time::Duration;

use quoris_consensus::GroupHandle;
use quoris_storage::SnapshotFile;
use quoris_types::LogPosition;
use tokio::time::sleep;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns a file with everything applied so far. With `persistence none` it is temporary.
///
/// # Errors
/// Fails if the snapshot cannot be written.
pub(crate) async fn snapshot_file(group: &GroupHandle) -> io::Result<SnapshotFile> {
    if group.is_in_memory() {
        return group.export_state().await;
    }
    let is_taken = take_snapshot(group).await;
    let newest = group.newest_snapshot().await.map_err(io::Error::other)?;
    newest.filter(|_| is_taken).ok_or_else(|| io::Error::other("the snapshot could not be written"))
}

/// Ensures that a snapshot covers everything applied so far, and returns whether that
/// succeeded. An existing snapshot may suffice. After a write error it returns false, while the
/// group keeps retrying in the background.
async fn take_snapshot(group: &GroupHandle) -> bool {
    let index = |position: Option<LogPosition>| position.map(|position| position.index);
    let target_index = index(group.status().applied);
    let failures = group.snapshot_status().failures;
    loop {
        let (status, snapshot_status) = (group.status(), group.snapshot_status());
        if snapshot_status.failures > failures {
            return false;
        }
        if index(status.snapshot) >= target_index {
            return true;
        }
        if status.raft_state.fault.is_some() {
            return false;
        }
        // A snapshot in progress may have started too early, in which case another is triggered
        // after it.
        if snapshot_status.started_at.is_none()
            && let Err(error) = group.trigger_snapshot().await
        {
            tracing::error!(%error, "failed to trigger a snapshot");
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
}
