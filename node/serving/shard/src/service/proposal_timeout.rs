//! Times out writes that are waiting for an unreachable quorum.
//!
//! A partitioned leader keeps its uncommitted entries. They commit if its followers return before
//! another leader is elected, and are lost otherwise. Clients should not wait for the whole
//! partition to find out. A write that has waited as long as a failover takes is therefore answered
//! with "outcome unknown", but only if the lease cannot be renewed either. If it can, the quorum is
//! reachable and merely slow.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::Outcome;
use quoris_env::next_tick;
use quoris_shard_api::{Frontend, Leadership as _};

use super::Service;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl<F: Frontend> Service<F> {
    /// Checks for timed-out proposals until dropped.
    pub(super) async fn time_out_proposals(self: Rc<Self>) {
        // Proposals are numbered by increasing tags. `recent_tags` holds the newest tag at each of the
        // recent checks, oldest first, so its front is the newest proposal that has timed out.
        let proposal_timeout = self.shard.cluster().peers.timing().leaderless_timeout();
        let mut recent_tags = VecDeque::from(vec![
            0;
            (proposal_timeout.as_millis() / CHECK_INTERVAL.as_millis())
                as usize
        ]);
        loop {
            next_tick(CHECK_INTERVAL).await;
            recent_tags.push_back(self.pending_batches.borrow().newest_tag());
            let cutoff_tag = recent_tags.pop_front().expect("an element was just pushed");
            if self.scripts.is_running() {
                // The proposals are waiting for the script, not for a quorum.
                continue;
            }
            if self.pending_batches.borrow().tags_up_to(cutoff_tag).is_empty()
                || self
                    .group
                    .get()
                    .deadline(proposal_timeout)
                    .run(self.confirm_leadership())
                    .await
                    .unwrap_or(false)
            {
                continue;
            }
            let tags = self.pending_batches.borrow().tags_up_to(cutoff_tag);
            if !tags.is_empty() {
                tracing::warn!(
                    entries = tags.len(),
                    "no quorum; outcome of pending writes is unknown"
                );
            }
            for tag in tags {
                self.fail_batch(tag, Outcome::Unknown);
                self.pending_batches.borrow_mut().mark_in_doubt(tag);
            }
        }
    }
}
