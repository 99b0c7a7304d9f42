//! Snapshots and log compaction, which force a restarted or lagging node to load or receive a
//! snapshot.

use std::rc::Rc;

use super::{Fault, event, pick_nodes};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Triggers a snapshot on some of the running nodes.
pub fn take(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = 1 + rng.below(spec.node_count() as u64) as usize;
    let nodes = pick_nodes(rng, spec.node_count(), count);
    event(format!("Snapshot({nodes:?})"), move |harness| {
        nodes.iter().for_each(|node| harness.nodes.trigger_snapshot(*node))
    })
}
