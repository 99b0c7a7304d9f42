//! Aborts replication to followers that hold back log compaction.

use quoris_types::LogIndex;
use tokio::sync::watch;

/// The index below which replication streams are aborted, so that the log can be purged. Cheap to
/// clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicationCutoff(watch::Sender<LogIndex>);

impl ReplicationCutoff {
    /// Completes once `next_index` is below the cutoff, whether or not the follower still responds.
    /// Never completes for `None`.
    pub(crate) async fn wait_until_cut_off(&self, next_index: Option<LogIndex>) {
        let Some(index) = next_index else { return std::future::pending().await };
        // `self` keeps the sender alive.
        let _ = self.0.subscribe().wait_for(|cutoff| index < *cutoff).await;
    }

    pub(crate) fn set(&self, cutoff: LogIndex) {
        self.0.send_replace(cutoff);
    }
}
