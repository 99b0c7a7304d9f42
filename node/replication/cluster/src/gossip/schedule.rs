//! Chooses the peers of each round of pings, so that a stable cluster costs every node the same
//! whatever its size. As in SWIM (Das et al., 2002), a few nodes watch each node and tell the others.
//!
//! A node pings
//!
//! - the other members of its shard, and the next reachable node of another shard in ID order, so
//!   that a failure is noticed within one round;
//! - every peer that is *due*: this node's status has changed since it last pinged that peer, or
//!   another node has reported the peer as unreachable;
//! - every peer that has not answered its last ping;
//! - the one remaining peer that it has not pinged for the longest time.
//!
//! In a large cluster, [`PingLimits`] spreads out the bursts.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use quoris_topology::NodeId;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A peer, as far as the schedule depends on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) is_in_shard: bool,
    /// It has answered its last ping.
    pub(super) is_reachable: bool,
}

#[derive(Debug, Default)]
pub(super) struct PingSchedule {
    /// For each peer that is not due, the sequence number of its last ping.
    pinged: BTreeMap<NodeId, u64>,
    sequence: u64,
}

impl PingSchedule {
    pub(super) fn set_due(&mut self, peer: NodeId) {
        self.pinged.remove(&peer);
    }

    pub(super) fn set_all_due(&mut self) {
        self.pinged.clear();
    }

    pub(super) fn record_ping(&mut self, peer: NodeId) {
        self.sequence += 1;
        self.pinged.insert(peer, self.sequence);
    }

    /// Returns the peers that node `me` pings in one round, with the `extra` least recently pinged.
    pub(super) fn select(&self, me: NodeId, peers: &[Peer], extra: usize) -> BTreeSet<NodeId> {
        let is_required = |peer: &&Peer| {
            peer.is_in_shard || !peer.is_reachable || !self.pinged.contains_key(&peer.id)
        };
        let mut selected: BTreeSet<_> =
            peers.iter().filter(is_required).map(|peer| peer.id).collect();
        let watchable = peers.iter().filter(|peer| !peer.is_in_shard && peer.is_reachable);
        selected.extend(watchable.map(|peer| peer.id).min_by_key(|id| (*id < me, *id)));
        let mut others: Vec<_> =
            peers.iter().map(|peer| peer.id).filter(|id| !selected.contains(id)).collect();
        others.sort_by_cached_key(|id| self.pinged[id]);
        selected.extend(others.into_iter().take(extra));
        selected
    }
}

/// With at most this many nodes, pings are not limited.
pub(super) const SMALL_CLUSTER_NODES: usize = 16;

/// Limits the concurrent pings to other shards. When all nodes start or change at once, unlimited
/// pings and their TLS handshakes overload the hosts until they time out, which causes more of them.
#[derive(Debug)]
pub(super) struct PingLimits {
    reachable: Semaphore,
    /// These pings need a new connection.
    unreachable: Semaphore,
    /// A moving average over the answered pings.
    round_trip: Cell<Duration>,
}

impl Default for PingLimits {
    fn default() -> Self {
        Self {
            reachable: Semaphore::new(2),
            unreachable: Semaphore::new(1),
            round_trip: Cell::default(),
        }
    }
}

impl PingLimits {
    pub(super) fn record_round_trip(&self, duration: Duration) {
        self.round_trip.update(|average| (average * 3 + duration) / 4);
    }

    /// Runs `ping` in its turn. One that is much slower than usual stops counting, so that failed
    /// peers delay the others only briefly. If all are slow, more pings would add to the overload.
    pub(super) async fn run<T>(&self, is_reachable: bool, ping: impl Future<Output = T>) -> T {
        let (permits, hold_ms) =
            if is_reachable { (&self.reachable, 100) } else { (&self.unreachable, 500) };
        let (permit, mut ping) = (permits.acquire().await, pin!(ping));
        let hold = Duration::from_millis(hold_ms).max(self.round_trip.get() * 4);
        let result = timeout(hold, &mut ping).await;
        drop(permit);
        match result {
            Ok(result) => result,
            Err(_) => ping.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::node;

    /// The peers of node 2, whose shard has the nodes 1 to 3.
    fn peers(nodes: u8) -> Vec<Peer> {
        let peer = |number| Peer { id: node(number), is_in_shard: number <= 3, is_reachable: true };
        (1..=nodes).filter(|number| *number != 2).map(peer).collect()
    }

    fn round(schedule: &mut PingSchedule, peers: &[Peer]) -> BTreeSet<NodeId> {
        let selected = schedule.select(node(2), peers, 1);
        selected.iter().for_each(|peer| schedule.record_ping(*peer));
        selected
    }

    #[test]
    fn stable_cluster_costs_four_pings_per_round_and_all_peers_get_a_turn() {
        for nodes in [6, 30, 250] {
            let (mut schedule, peers) = (PingSchedule::default(), peers(nodes));
            assert_eq!(round(&mut schedule, &peers).len(), peers.len());
            let rounds: Vec<_> = (4..nodes).map(|_| round(&mut schedule, &peers)).collect();
            assert!(rounds.iter().all(|pinged| pinged.len() == 4));
            assert_eq!(rounds.iter().flatten().collect::<BTreeSet<_>>().len(), peers.len());
        }
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn unanswered_pings_start_at_a_limited_rate_and_do_not_delay_reachable_peers() {
        let (limits, origin) = (PingLimits::default(), tokio::time::Instant::now());
        let unanswered = async || {
            let started_ms = origin.elapsed().as_millis();
            tokio::time::sleep(Duration::from_secs(10)).await;
            started_ms
        };
        let pings =
            [false, false, false, true].map(|is_reachable| limits.run(is_reachable, unanswered()));
        assert_eq!(futures::future::join_all(pings).await, [0, 500, 1000, 0]);

        limits.record_round_trip(Duration::from_millis(800));
        let started_ms =
            futures::future::join_all([(); 3].map(|()| limits.run(true, unanswered()))).await;
        assert_eq!(started_ms[2] - started_ms[0], 800, "slow replies lower the rate");
    }

    #[test]
    fn unreachable_and_due_peers_are_added() {
        let (mut schedule, mut peers) = (PingSchedule::default(), peers(30));
        round(&mut schedule, &peers);
        peers[2].is_reachable = false;
        schedule.set_due(node(20));
        assert_eq!(round(&mut schedule, &peers), [1, 3, 4, 5, 6, 20].map(node).into());
        assert_eq!(round(&mut schedule, &peers), [1, 3, 4, 5, 7].map(node).into());
    }
}
