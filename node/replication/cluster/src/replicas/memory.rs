//! Tracks how much memory the members of this shard can use. The leader must not admit more data
//! than a follower can hold. Also tracks the free memory of all nodes, which all hold the topology.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_types::RaftId;
use serde::{Deserialize, Serialize};

use crate::peers::addresses::Addresses;
use crate::topology::groups::Groups;
use crate::topology::view::ClusterView;

/// The number of a peer's reports that are compared, which spans about three seconds.
const REPORTS: usize = 6;

/// A node's share of the memory of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessMemory {
    /// The value of `used_bytes` at which the process nears a limit of the operating system;
    /// `u64::MAX` if none is known.
    pub capacity_bytes: u64,
    /// Bytes in the pages that the allocator has in use.
    pub used_bytes: u64,
    /// `used_bytes` without fragmentation.
    pub allocated_bytes: u64,
}

/// The memory that a node can attribute to one of its classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttributedMemory {
    pub data_bytes: u64,
    pub buffer_bytes: u64,
}

/// The memory measurement that a node sends in its pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    pub process: ProcessMemory,
    /// The part of [`ProcessMemory::used_bytes`] that is neither data nor buffers, and thus
    /// independent of replication lag. Negative if the node has more than its share of the data of
    /// its process.
    pub overhead_bytes: i64,
}

impl ProcessMemory {
    /// The bytes that can still be allocated.
    pub fn free_bytes(self) -> u64 {
        self.capacity_bytes.saturating_sub(self.used_bytes)
    }
}

/// The memory that the other voters of the shard leave for its data.
#[derive(Clone, Copy, Debug)]
pub struct VoterMemory {
    /// The lowest capacity, or `u64::MAX`.
    pub capacity_bytes: u64,
    /// The least free memory.
    pub free_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct PeerMemory {
    memory: ProcessMemory,
    /// How much more overhead than this node the peer had in its last reports, newest first. A restart
    /// removes the fragmentation of one replica only. Only the minimum counts, because the two
    /// nodes measure at different times.
    extra_bytes: [u64; REPORTS],
}

/// The latest memory measurements of this node and its peers.
pub struct MemoryReports {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    addresses: Addresses,
    /// `None` until it has been measured.
    local: Cell<Option<MemoryReport>>,
    by_peer: RefCell<BTreeMap<RaftId, PeerMemory>>,
}

impl MemoryReports {
    pub(crate) fn new(view: Rc<ClusterView>, groups: Rc<Groups>, addresses: Addresses) -> Self {
        Self { view, groups, addresses, local: Cell::default(), by_peer: RefCell::default() }
    }

    pub(crate) fn local_memory(&self) -> Option<MemoryReport> {
        self.local.get()
    }

    /// Records a measurement of this node's memory.
    pub fn set_memory(&self, memory: MemoryReport) {
        self.local.set(Some(memory));
    }

    /// Returns the least free memory in bytes that another node has reported, or `u64::MAX`.
    pub fn peer_free_memory_min(&self) -> u64 {
        let (nodes, by_peer) = (self.view.awaited_peers(), self.by_peer.borrow());
        let peers = nodes.iter().filter_map(|node| by_peer.get(&node.raft_id()));
        peers.map(|peer| peer.memory.free_bytes()).min().unwrap_or(u64::MAX)
    }

    pub(crate) fn set_peer_memory(&self, node: RaftId, report: MemoryReport) {
        let (local, memory) = (self.local.get().unwrap_or(report), report.process);
        let extra = report.overhead_bytes.saturating_sub(local.overhead_bytes).max(0) as u64;
        let mut by_peer = self.by_peer.borrow_mut();
        let peer =
            by_peer.entry(node).or_insert(PeerMemory { memory, extra_bytes: [extra; REPORTS] });
        peer.memory = memory;
        peer.extra_bytes.rotate_right(1);
        peer.extra_bytes[0] = extra;
    }

    /// Estimates the memory of the other voters while this node uses `used_bytes`. Learners do not
    /// count, so adding a node that is too small cannot stop writes. Neither does a voter that is
    /// far too small for the data that is already stored.
    pub fn voter_memory(&self, used_bytes: u64) -> VoterMemory {
        let mut least = VoterMemory { capacity_bytes: u64::MAX, free_bytes: u64::MAX };
        let Some(group) = self.groups.shard_group() else { return least };
        let (state, by_peer) = (group.watch(), self.by_peer.borrow());
        for id in &state.borrow().voters {
            let Some(peer) = by_peer.get(id) else { continue };
            let capacity = peer.memory.capacity_bytes;
            if capacity.saturating_add(capacity / 4) >= used_bytes {
                // A voter that is down will restart without its fragmentation.
                let is_down = self.addresses.is_reachable(*id) == Some(false);
                let extra = peer.extra_bytes.into_iter().min().filter(|_| !is_down);
                let used = used_bytes.saturating_add(extra.unwrap_or(0));
                least.capacity_bytes = least.capacity_bytes.min(capacity);
                least.free_bytes = least.free_bytes.min(capacity.saturating_sub(used));
            }
        }
        least
    }
}
