//! Manual failover with `CLUSTER FAILOVER [FORCE]`.

use std::rc::Rc;

use super::{Fault, describe, event, pick_index};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Asks node `target` to become the leader of its shard.
pub fn transfer(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let target = pick_index(rng, spec.node_count());
    let is_forced = rng.percent(30);
    event(describe!(TransferLeadership, target, is_forced), move |harness| {
        let args = ["CLUSTER", "FAILOVER"].into_iter().chain(is_forced.then_some("FORCE"));
        harness.send_to(target, &args.collect::<Vec<_>>());
    })
}
