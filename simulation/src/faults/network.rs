//! Network faults between a minority of nodes and the rest: partitions and delayed packets.

use std::rc::Rc;

use turmoil::Sim;

use super::{Fault, pick_index, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Drops packets between these nodes and the others.
#[derive(Debug)]
struct Partition(Vec<usize>);

/// Drops packets from `from` to `to`, but not in the opposite direction.
#[derive(Debug)]
struct OneWayPartition {
    from: usize,
    to: usize,
}

/// Queues packets between these nodes and the others, and delivers them when the fault ends.
#[derive(Debug)]
struct Delay(Vec<usize>);

pub fn partition(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Partition(pick_minority(rng, spec.node_count())))
}

pub fn one_way_partition(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = spec.node_count();
    let from = pick_index(rng, count);
    Rc::new(OneWayPartition { from, to: (from + 1 + pick_index(rng, count - 1)) % count })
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

impl Fault for OneWayPartition {
    fn begin(&self, harness: &mut Harness) {
        let names = harness.nodes.names();
        harness.sim.partition_oneway(names[self.from].as_str(), names[self.to].as_str());
    }

    fn end(&self, harness: &mut Harness) {
        let names = harness.nodes.names();
        harness.sim.repair_oneway(names[self.from].as_str(), names[self.to].as_str());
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
