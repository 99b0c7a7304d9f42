//! Snapshots and log compaction, which force a restarted or lagging node to load or receive a
//! snapshot.

use std::rc::Rc;

use super::{Fault, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Triggers a snapshot on each of these nodes that is running.
#[derive(Debug)]
struct Snapshot(Vec<usize>);

pub fn take(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = 1 + rng.below(spec.node_count() as u64) as usize;
    Rc::new(Snapshot(pick_nodes(rng, spec.node_count(), count)))
}

impl Fault for Snapshot {
    fn begin(&self, harness: &mut Harness) {
        self.0.iter().for_each(|node| harness.nodes.trigger_snapshot(*node));
    }
}
