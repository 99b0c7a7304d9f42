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

use tokio::time::{sleep, timeout};

use crate::batch::Failure;
use crate::batch_failure;
use crate::gateway::Gateway;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks for timed-out proposals until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    // Proposals are numbered by increasing tags. `recent_tags` holds the newest tag at each of the
    // recent checks, oldest first, so its front is the newest proposal that has timed out.
    let proposal_timeout = gateway.cluster().peers.timing().leaderless_timeout();
    let mut recent_tags = VecDeque::from(vec![
        0;
        (proposal_timeout.as_millis() / CHECK_INTERVAL.as_millis())
            as usize
    ]);
    loop {
        sleep(CHECK_INTERVAL).await;
        recent_tags.push_back(gateway.pending_batches.borrow().newest_tag());
        let cutoff_tag = recent_tags.pop_front().expect("an element was just pushed");
        if gateway.scripts.is_running() {
            // The proposals are waiting for the script, not for a quorum.
            continue;
        }
        if gateway.pending_batches.borrow().tags_up_to(cutoff_tag).is_empty()
            || has_quorum(&gateway).await
        {
            continue;
        }
        let tags = gateway.pending_batches.borrow().tags_up_to(cutoff_tag);
        if !tags.is_empty() {
            tracing::warn!(entries = tags.len(), "no quorum; outcome of pending writes is unknown");
        }
        for tag in tags {
            batch_failure::fail_batch(&gateway, tag, &Failure::Unknown);
            gateway.pending_batches.borrow_mut().mark_in_doubt(tag);
        }
    }
}

async fn has_quorum(gateway: &Gateway) -> bool {
    let group = gateway.shard.group();
    matches!(
        timeout(gateway.cluster().peers.timing().leaderless_timeout(), group.renew_lease()).await,
        Ok(Ok(()))
    )
}
