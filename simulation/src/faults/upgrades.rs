//! Rolling upgrades: nodes move to the next engine version one at a time.

use std::rc::Rc;

use super::{Fault, describe, event, pick_index};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Restarts a node with the next engine version.
pub fn upgrade(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    let version = spec.final_engine_version;
    event(describe!(Upgrade, node, version), move |harness| {
        harness.nodes.upgrade(&mut harness.sim, node, version);
    })
}
