//! Answers clients whose writes wait for a majority that is not there.
//!
//! A leader that is cut off keeps its entries: they commit if its followers come back before
//! another leader is elected, and are lost if not. Until then nobody knows, and clients should not
//! wait for as long as a cable stays unplugged. So writes that have waited for a failover's length are
//! answered with "outcome unknown" if the lease cannot be renewed either; where it can, the
//! majority is there and merely slow.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::failing;
use crate::gateway::Gateway;
use crate::turn::Failure;

/// How often somebody looks.
const LOOK: Duration = Duration::from_millis(500);

/// Looks for stranded writes, until it is dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    // What had been proposed at each of the last looks, the oldest first.
    let limit = gateway.cluster().timing().leaderless_timeout();
    let mut proposed = VecDeque::from(vec![0; (limit.as_millis() / LOOK.as_millis()) as usize]);
    loop {
        sleep(LOOK).await;
        proposed.push_back(gateway.pending.borrow().newest());
        let newest = proposed.pop_front().expect("it never gets shorter");
        if gateway.scripts.is_running() {
            // It is why they wait.
            continue;
        }
        if gateway.pending.borrow().up_to(newest).is_empty() || has_majority(&gateway).await {
            continue;
        }
        let tags = gateway.pending.borrow().up_to(newest);
        if !tags.is_empty() {
            tracing::warn!("no majority answers: the outcome of {} entries is unknown", tags.len());
        }
        for tag in tags {
            failing::fail(&gateway, tag, &Failure::Unknown);
            gateway.pending.borrow_mut().strand(tag);
        }
    }
}

async fn has_majority(gateway: &Gateway) -> bool {
    let group = gateway.shard.group();
    matches!(
        timeout(gateway.cluster().timing().leaderless_timeout(), group.renew_lease()).await,
        Ok(Ok(()))
    )
}
