//! Network faults between a minority of nodes and the rest: partitions and delayed packets.

use std::rc::Rc;

use turmoil::Sim;

use super::{Fault, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Drops packets between these nodes and the others.
#[derive(Debug)]
struct Partition(Vec<usize>);

/// Queues packets between these nodes and the others, and delivers them when healed.
#[derive(Debug)]
struct Delay(Vec<usize>);

pub fn partition(random: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Partition(minority(random, spec.nodes())))
}

pub fn delay(random: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Delay(minority(random, spec.nodes())))
}

fn minority(random: &mut Random, nodes: usize) -> Vec<usize> {
    let size = 1 + random.below(((nodes - 1) / 2).max(1) as u64) as usize;
    pick_nodes(random, nodes, size)
}

impl Fault for Partition {
    fn inject(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, one, other| sim.partition(one, other));
    }

    fn heal(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, one, other| sim.repair(one, other));
    }
}

impl Fault for Delay {
    fn inject(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, one, other| sim.hold(one, other));
    }

    fn heal(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, one, other| sim.release(one, other));
    }
}

/// Applies `action` to every link between `side` and the other nodes.
pub(super) fn for_each_link(
    harness: &mut Harness,
    side: &[usize],
    action: impl Fn(&Sim<'static>, &str, &str),
) {
    let names = harness.nodes.names();
    for one in side {
        for other in (0..names.len()).filter(|other| !side.contains(other)) {
            action(&harness.sim, &names[*one], &names[other]);
        }
    }
}
