//! Closes the clients of a node that is unfit as a gateway, so that they find another.
//!
//! A Sentinel client such as redis-py, or one behind a load balancer, stays with its node for as
//! long as the connection is open, whatever errors it gets.

use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Unfit;
use quoris_env::next_tick;
use tokio::time::{Instant, sleep};

use crate::gateway::Gateway;
use crate::session::Session;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Closes the clients at the end of every grace period in which the node is unfit. Runs until
/// dropped.
pub(crate) async fn release_clients(gateway: Rc<Gateway>) {
    let mut period_start = Instant::now();
    loop {
        next_tick(CHECK_INTERVAL).await;
        let timeout = gateway.config.borrow().standalone_timeout();
        let with_grace = |it| Some((it, gateway.cluster.fitness.client_grace(it, timeout)?));
        match gateway.standalone_readiness().err().and_then(with_grace) {
            Some((_, grace)) if period_start.elapsed() < grace => continue,
            Some((reason, _)) => release(&gateway, reason).await,
            None => {}
        }
        period_start = Instant::now();
    }
}

async fn release(gateway: &Gateway, reason: Unfit) {
    let close = |is_affected: fn(&Session) -> bool| {
        gateway
            .clients
            .list()
            .iter()
            .filter(|it| is_affected(it))
            .for_each(|it| it.transport.kill());
    };
    if gateway.cluster.membership.is_removed() {
        // They would miss the cluster's messages and changes.
        close(|session| session.is_sentinel() || session.is_subscriber());
    }
    if !gateway.clients.list().iter().any(|session| session.is_standalone()) {
        return;
    }
    tracing::warn!(%reason, "closing the clients of the standalone port");
    gateway.drain_standalone_port();
    let deadline = Instant::now() + gateway.cluster.peers.timing().quorum_timeout();
    while !gateway.is_drained() && Instant::now() < deadline {
        sleep(DRAIN_POLL_INTERVAL).await;
    }
    close(Session::is_standalone);
    gateway.forwarder.borrow_mut().end_drain();
}
