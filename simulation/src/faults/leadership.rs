//! Manual failover with `CLUSTER FAILOVER [FORCE]`.

use std::rc::Rc;

use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Asks node `target` to become the leader of its shard.
#[derive(Debug)]
struct TransferLeadership {
    target: usize,
    is_forced: bool,
}

pub fn transfer(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(TransferLeadership {
        target: pick_index(rng, spec.node_count()),
        is_forced: rng.percent(30),
    })
}

impl Fault for TransferLeadership {
    fn begin(&self, harness: &mut Harness) {
        let args = ["CLUSTER", "FAILOVER"].into_iter().chain(self.is_forced.then_some("FORCE"));
        harness.send_to(self.target, &args.collect::<Vec<_>>());
    }
}
