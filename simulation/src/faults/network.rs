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
        set_isolated(harness, &self.0, true);
    }

    fn end(&self, harness: &mut Harness) {
        set_isolated(harness, &self.0, false);
    }
}

impl Fault for OneWayPartition {
    fn begin(&self, harness: &mut Harness) {
        set_dropping(harness, (self.from, self.to), true);
    }

    fn end(&self, harness: &mut Harness) {
        set_dropping(harness, (self.from, self.to), false);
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

/// Starts or stops dropping the packets between `side` and the other nodes.
pub(super) fn set_isolated(harness: &mut Harness, side: &[usize], is_isolated: bool) {
    for &inner in side {
        for outer in (0..harness.nodes.names().len()).filter(|node| !side.contains(node)) {
            set_dropping(harness, (inner, outer), is_isolated);
            set_dropping(harness, (outer, inner), is_isolated);
        }
    }
}

/// Starts or stops dropping the packets in one direction.
fn set_dropping(harness: &Harness, (from, to): (usize, usize), is_dropping: bool) {
    let (sim, from) = (&harness.sim, harness.nodes.machine(from));
    let to = sim.lookup(harness.nodes.machine(to).name.as_str());
    if is_dropping {
        sim.partition_oneway(from.name.as_str(), to);
        from.transport.on_partition(to, sim.elapsed());
    } else {
        sim.repair_oneway(from.name.as_str(), to);
        from.transport.on_repair(to, sim.elapsed());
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
