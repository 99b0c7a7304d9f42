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

use std::collections::{BTreeMap, BTreeSet};

use quoris_topology::NodeId;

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
