//! Network faults between a minority of nodes and the rest: partitions and delayed packets.

use std::rc::Rc;

use turmoil::Sim;

use super::{Fault, some_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// Drops packets between these nodes and the others.
#[derive(Debug)]
struct Partition(Vec<usize>);

/// Queues packets between these nodes and the others, and delivers them when healed.
#[derive(Debug)]
struct Hold(Vec<usize>);

pub fn partition(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Partition(minority(random, shape.nodes())))
}

pub fn hold(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Hold(minority(random, shape.nodes())))
}

fn minority(random: &mut Random, nodes: usize) -> Vec<usize> {
    let size = 1 + random.below(((nodes - 1) / 2).max(1) as u64) as usize;
    some_of(random, nodes, size)
}

impl Fault for Partition {
    fn strike(&self, stage: &mut Stage) {
        between(stage, &self.0, |sim, one, other| sim.partition(one, other));
    }

    fn end(&self, stage: &mut Stage) {
        between(stage, &self.0, |sim, one, other| sim.repair(one, other));
    }
}

impl Fault for Hold {
    fn strike(&self, stage: &mut Stage) {
        between(stage, &self.0, |sim, one, other| sim.hold(one, other));
    }

    fn end(&self, stage: &mut Stage) {
        between(stage, &self.0, |sim, one, other| sim.release(one, other));
    }
}

/// Applies `action` to every link between `side` and the other nodes.
pub(super) fn between(stage: &mut Stage, side: &[usize], act: impl Fn(&Sim<'static>, &str, &str)) {
    let names = stage.nodes.names();
    for one in side {
        for other in (0..names.len()).filter(|other| !side.contains(other)) {
            act(&stage.sim, &names[*one], &names[other]);
        }
    }
}
