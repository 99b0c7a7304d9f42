//! Machines that run out of memory. The leader must reject writes that a voter cannot hold, and
//! snapshots must complete with little room for the old values of modified keys.

use std::rc::Rc;

use super::{Fault, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Limits the memory of these nodes to what they use plus `free_bytes`, and starts a snapshot on
/// them.
#[derive(Debug)]
struct MemoryLimit {
    nodes: Vec<usize>,
    free_bytes: u64,
}

pub fn limit(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = 1 + rng.below(spec.node_count() as u64) as usize;
    let nodes = pick_nodes(rng, spec.node_count(), count);
    Rc::new(MemoryLimit { nodes, free_bytes: *rng.choose(&[0, 4 << 10, 64 << 10]) })
}

/// Removes `maxmemory` from all members. A full shard would reject the transactions and list moves
/// with which the workloads read their final state.
pub fn remove_maxmemory(harness: &Harness) {
    for (node, _) in harness.nodes.members() {
        harness.send_to(node, &["CONFIG", "SET", "maxmemory", "0"]);
    }
}

impl Fault for MemoryLimit {
    fn begin(&self, harness: &mut Harness) {
        for node in &self.nodes {
            let memory = &harness.nodes.machine(*node).memory;
            memory.capacity_bytes.set(Some(memory.allocated_bytes() + self.free_bytes));
            harness.nodes.trigger_snapshot(*node);
        }
    }

    fn end(&self, harness: &mut Harness) {
        for node in &self.nodes {
            harness.nodes.machine(*node).memory.capacity_bytes.set(None);
        }
    }
}
