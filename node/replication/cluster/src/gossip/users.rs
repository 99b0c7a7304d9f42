//! Tracks which nodes have received a change to the ACL users. Each change increments the ACL
//! version, which peers report in their pings.

use std::rc::Rc;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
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

    /// Waits, without a time limit, until this node has the newest ACL version among a majority of
    /// the topology group's voters. That includes the changes acknowledged before the call, which
    /// wait for [`Gossip::wait_for_user_version`]. It needs no leader and writes no log entry.
    pub async fn catch_up_on_users(self: &Rc<Self>) {
        let mut voters = self.view.topology().voters().to_vec();
        // The topology lists lost nodes until a disaster recovery has restored its data.
        voters.retain(|it| self.membership.is_fenced() || !self.membership.is_lost(it.raft_id()));
        let versions: FuturesUnordered<_> =
            voters.iter().map(|voter| self.fetch_user_version(*voter)).collect();
        let versions: Vec<u64> = versions.take(voters.len() / 2 + 1).collect().await;
        let is_current =
            |(): &()| versions.iter().all(|it| self.view.topology().user_version() >= *it);
        // The sender lives as long as this node.
        let _ = self.view.changes().wait_for(is_current).await;
    }

    /// Returns the newest ACL version among the reachable nodes, if they include a majority of the
    /// topology group's voters or of some shard. It sends nothing.
    pub fn reachable_user_version(&self) -> Option<u64> {
        let (versions, detector) =
            (self.state.peer_user_versions.borrow(), self.monitor.detector());
        let topology = self.view.topology();
        let version_of = |node: NodeId| {
            if node == self.view.local_id() {
                return Some(topology.user_version());
            }
            versions.get(&node).copied().filter(|_| detector.is_reachable(node))
        };
        let is_majority = |nodes: &[NodeId]| {
            2 * nodes.iter().filter_map(|node| version_of(*node)).count() > nodes.len()
        };
        // The topology does not tell the voters of a shard from its learners.
        let has_majority = self.groups.shard_group().is_some_and(|group| group.has_quorum())
            || is_majority(topology.voters())
            || topology.shards().iter().any(|shard| is_majority(&shard.members))
            || topology.has_standbys() && self.monitor.reaches_shard_quorum();
        topology.nodes().filter_map(|node| version_of(node.id)).max().filter(|_| has_majority)
    }

    /// Pings a node until it answers.
    async fn fetch_user_version(self: &Rc<Self>, node: NodeId) -> u64 {
        let mut backoff = self.peers.retry_backoff();
        while node != self.view.local_id() {
            if self.groups.topology_group().is_some()
                && let Ok(Some(payload)) = self.exchange_ping(node.raft_id(), None).await
            {
                return payload.users;
            }
            sleep(backoff.next_delay()).await;
        }
        self.view.topology().user_version()
    }

    /// Returns the live, awaited peers that have not reported this ACL version yet.
    fn peers_below_user_version(&self, version: u64) -> Vec<NodeId> {
        let (versions, health) = (self.state.peer_user_versions.borrow(), self.monitor.detector());
        let (now, timeout) = (Instant::now(), self.peers.timing().failure_timeout());
        let mut peers = self.view.awaited_peers();
        peers.retain(|node| {
            health.health(*node, now, timeout).liveness == Liveness::Alive
                && versions.get(node).is_none_or(|reported| *reported < version)
        });
        peers
    }
}
