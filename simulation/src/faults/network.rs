//! Network faults between a minority of nodes and the rest: partitions and delayed packets.

use std::rc::Rc;

use turmoil::Sim;

use super::{Fault, pick_index, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

#[derive(Debug)]
enum LinkFault {
    /// Drops packets between these nodes and the others.
    Partition(Vec<usize>),
    /// Drops packets from `from` to `to`, but not in the opposite direction.
    OneWayPartition { from: usize, to: usize },
    /// Queues packets between these nodes and the others, and delivers them when the fault ends.
    Delay(Vec<usize>),
}

pub fn partition(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(LinkFault::Partition(pick_minority(rng, spec.node_count())))
}

pub fn one_way_partition(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = spec.node_count();
    let from = pick_index(rng, count);
    Rc::new(LinkFault::OneWayPartition {
        from,
        to: (from + 1 + pick_index(rng, count - 1)) % count,
    })
}

pub fn delay(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(LinkFault::Delay(pick_minority(rng, spec.node_count())))
}

fn pick_minority(rng: &mut Random, node_count: usize) -> Vec<usize> {
    let size = 1 + rng.below(((node_count - 1) / 2).max(1) as u64) as usize;
    pick_nodes(rng, node_count, size)
}

impl Fault for LinkFault {
    fn begin(&self, harness: &mut Harness) {
        match self {
            Self::Partition(side) => set_isolated(harness, side, true),
            Self::OneWayPartition { from, to } => set_dropping(harness, (*from, *to), true),
            Self::Delay(side) => for_each_link(harness, side, |sim, a, b| sim.hold(a, b)),
        }
    }

    fn end(&self, harness: &mut Harness) {
        match self {
            Self::Partition(side) => set_isolated(harness, side, false),
            Self::OneWayPartition { from, to } => set_dropping(harness, (*from, *to), false),
            Self::Delay(side) => for_each_link(harness, side, |sim, a, b| sim.release(a, b)),
        }
    }
}

/// Starts or stops dropping the packets between `side` and the other nodes.
pub(crate) fn set_isolated(harness: &mut Harness, side: &[usize], is_isolated: bool) {
    for &inner in side {
        for outer in (0..harness.nodes.machines().len()).filter(|node| !side.contains(node)) {
            set_dropping(harness, (inner, outer), is_isolated);
            set_dropping(harness, (outer, inner), is_isolated);
        }
    }
}

/// Starts or stops dropping the packets in one direction.
pub(crate) fn set_dropping(harness: &Harness, (from, to): (usize, usize), is_dropping: bool) {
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
    let machines = harness.nodes.machines();
    for from in side {
        for to in (0..machines.len()).filter(|to| !side.contains(to)) {
            action(&harness.sim, &machines[*from].name, &machines[to].name);
        }
    }
}
