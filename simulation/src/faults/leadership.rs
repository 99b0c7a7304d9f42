//! Manual failover with `CLUSTER FAILOVER [FORCE]`.

use std::rc::Rc;

use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Asks node `to` to become the leader of its shard.
#[derive(Debug)]
struct TransferLeadership {
    to: usize,
    is_forced: bool,
}

pub fn transfer(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(TransferLeadership {
        to: pick_index(rng, spec.node_count()),
        is_forced: rng.percent(30),
    })
}

impl Fault for TransferLeadership {
    fn inject(&self, harness: &mut Harness) {
        let (to, force) = (self.to, self.is_forced.then_some("FORCE"));
        harness.spawn_operator(async move |operator| {
            let args = ["CLUSTER", "FAILOVER"].into_iter().chain(force);
            operator.send_to(to, &args.collect::<Vec<_>>()).await;
        });
    }
}
