//! Confirms with other nodes that this node's users are current, so that a revoked user cannot
//! administer a node that lags or is cut off.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use tokio::time::{Instant, timeout};

/// Below the time that `cluster-cli` waits for a reply.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// For this long after a failed attempt, requests that may run unconfirmed do not wait for another.
const OUTAGE_PERIOD: Duration = Duration::from_secs(5);

/// The results of the latest attempts.
#[derive(Default)]
pub(crate) struct Confirmation {
    /// When the last successful attempt began.
    confirmed_at: Cell<Option<Instant>>,
    /// When the last attempt ended, if it failed.
    failed_at: Cell<Option<Instant>>,
    is_running: Cell<bool>,
}

impl Confirmation {
    /// Whether the users are current for a request that had arrived by `received_at`.
    pub(crate) fn covers(&self, received_at: Instant) -> bool {
        self.confirmed_at.get().is_some_and(|at| received_at <= at)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed_at.get().is_some()
    }

    pub(crate) fn has_failed_recently(&self) -> bool {
        self.failed_at.get().is_some_and(|at| at.elapsed() < OUTAGE_PERIOD)
    }

    /// Returns a new attempt for the caller to run, unless one is running.
    pub(crate) fn begin(
        self: &Rc<Self>,
        cluster: &Cluster,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let (state, gossip) = (Rc::clone(self), Rc::clone(&cluster.gossip));
        (!self.is_running.replace(true)).then_some(async move {
            let started_at = Instant::now();
            let is_confirmed = timeout(ATTEMPT_TIMEOUT, gossip.catch_up_on_users()).await.is_ok();
            if is_confirmed {
                state.confirmed_at.set(Some(started_at));
            }
            state.failed_at.set((!is_confirmed).then(Instant::now));
            state.is_running.set(false);
        })
    }
}
