//! Tracks which nodes have received a change to the ACL users. Each change increments the ACL
//! version, which peers report in their pings.

use std::rc::Rc;

use futures::future::join_all;
use quoris_topology::NodeId;
use quoris_topology::format::Liveness;
use tokio::time::{Instant, sleep};

use super::{Gossip, ping};

impl Gossip {
    /// Pings peers until every live one has at least this ACL version, or until `deadline`.
    pub async fn wait_for_user_version(self: &Rc<Self>, version: u64, deadline: Instant) {
        let mut backoff = self.peers.retry_backoff();
        loop {
            let lagging = self.peers_below_user_version(version);
            if lagging.is_empty() || Instant::now() >= deadline {
                return;
            }
            let now = self.monitor.now();
            let try_begin_ping = |node: &NodeId| self.monitor.detector_mut().begin_ping(*node, now);
            let requests =
                lagging.into_iter().filter(try_begin_ping).map(|node| ping(Rc::clone(self), node));
            join_all(requests).await;
            if !self.peers_below_user_version(version).is_empty() {
                sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Returns the live peers that have not reported this ACL version yet.
    fn peers_below_user_version(&self, version: u64) -> Vec<NodeId> {
        let (versions, health) = (self.state.peer_user_versions.borrow(), self.monitor.detector());
        let (now, timeout) = (Instant::now(), self.peers.timing().failure_timeout());
        let mut peers = self.view.peer_ids();
        peers.retain(|node| {
            health.health(*node, now, timeout).liveness == Liveness::Alive
                && versions.get(node).is_none_or(|reported| *reported < version)
        });
        peers
    }

    /// Records the ACL version from a peer's ping.
    pub(crate) fn set_peer_user_version(&self, node: NodeId, version: u64) {
        self.state.peer_user_versions.borrow_mut().insert(node, version);
    }
}
