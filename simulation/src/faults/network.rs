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

/// Queues packets between these nodes and the others, and delivers them when the fault ends.
#[derive(Debug)]
struct Delay(Vec<usize>);

pub fn partition(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Partition(pick_minority(rng, spec.node_count())))
}

pub fn delay(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Delay(pick_minority(rng, spec.node_count())))
}

fn pick_minority(rng: &mut Random, node_count: usize) -> Vec<usize> {
    let size = 1 + rng.below(((node_count - 1) / 2).max(1) as u64) as usize;
    pick_nodes(rng, node_count, size)
}

impl Fault for Partition {
    fn begin(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, from, to| sim.partition(from, to));
    }

    fn end(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, from, to| sim.repair(from, to));
    }
}

impl Fault for Delay {
    fn begin(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, from, to| sim.hold(from, to));
    }

    fn end(&self, harness: &mut Harness) {
        for_each_link(harness, &self.0, |sim, from, to| sim.release(from, to));
    }
}

/// Applies `action` to every link between `side` and the other nodes.
pub(super) fn for_each_link(
    harness: &mut Harness,
    side: &[usize],
    action: impl Fn(&Sim<'static>, &str, &str),
) {
    let names = harness.nodes.names();
    for from in side {
        for to in (0..names.len()).filter(|to| !side.contains(to)) {
            action(&harness.sim, &names[*from], &names[to]);
        }
    }
}
