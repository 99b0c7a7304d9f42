//! Rolling upgrades: nodes move to the next engine version one at a time.

use std::rc::Rc;

use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Restarts this node with the next engine version.
#[derive(Debug)]
struct Upgrade {
    node: usize,
    version: u32,
}

pub fn upgrade(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Upgrade {
        node: pick_index(rng, spec.node_count()),
        version: spec.final_engine_version,
    })
}

impl Fault for Upgrade {
    fn begin(&self, harness: &mut Harness) {
        harness.nodes.upgrade(&mut harness.sim, self.node, self.version);
    }
}
