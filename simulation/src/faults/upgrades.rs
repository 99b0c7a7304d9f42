//! Rolling upgrades: nodes move to the latest engine version one at a time.

use std::rc::Rc;

use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Restarts this node with the latest engine version.
#[derive(Debug)]
struct Upgrade(usize);

pub fn upgrade(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Upgrade(pick_index(rng, spec.node_count())))
}

impl Fault for Upgrade {
    fn begin(&self, harness: &mut Harness) {
        harness.nodes.upgrade(&mut harness.sim, self.0);
    }
}
