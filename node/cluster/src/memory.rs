//! Tracks how much memory the members of this shard can use. The leader must not admit more data
//! than a follower can hold. Also tracks the free memory of all nodes, which all hold the topology.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use quoris_consensus::RaftId;

use super::Cluster;

/// The memory capacities, in bytes, that are exchanged in pings.
#[derive(Debug, Default)]
pub(super) struct MemoryCapacities {
    /// `None` until it has been measured.
    pub(super) local: Cell<Option<u64>>,
    /// The last report of each other member of this shard.
    by_peer: RefCell<BTreeMap<RaftId, u64>>,
    /// The unused part of `local`.
    pub(super) local_free: Cell<Option<u64>>,
    /// The last report of each other node of the cluster.
    pub(super) free_by_peer: RefCell<BTreeMap<RaftId, u64>>,
}

impl Cluster {
    /// Records how many bytes this node can use, and how many of them it uses.
    pub fn set_memory_capacity(&self, bytes: u64, used_bytes: u64) {
        self.memory_capacities.local.set(Some(bytes));
        self.memory_capacities.local_free.set(Some(bytes.saturating_sub(used_bytes)));
    }

    /// Returns the least free memory in bytes that another node has reported, or `u64::MAX`.
    pub fn peer_free_memory_min(&self) -> u64 {
        let (topology, reports) = (self.topology(), self.memory_capacities.free_by_peer.borrow());
        let free = topology.nodes().filter_map(|node| reports.get(&node.id.raft_id()));
        free.min().copied().unwrap_or(u64::MAX)
    }

    pub(super) fn set_peer_memory_capacity(&self, node: RaftId, bytes: u64) {
        self.memory_capacities.by_peer.borrow_mut().insert(node, bytes);
    }

    /// Returns the lowest capacity in bytes that another voter of this shard has reported, or
    /// `u64::MAX`. Learners do not count, so adding a node that is too small cannot stop writes.
    /// Neither does a voter that is far too small for the `used_bytes` that are already stored.
    pub fn voter_memory_capacity_min(&self, used_bytes: u64) -> u64 {
        let Some(group) = self.shard_group() else { return u64::MAX };
        let (state, by_peer) = (group.watch(), self.memory_capacities.by_peer.borrow());
        let lowest = state
            .borrow()
            .voters
            .iter()
            .filter_map(|id| by_peer.get(id))
            .filter(|bytes| bytes.saturating_add(**bytes / 4) >= used_bytes)
            .min()
            .copied();
        lowest.unwrap_or(u64::MAX)
    }
}
