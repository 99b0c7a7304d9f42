//! Snapshots and log compaction, which force a restarted or lagging node to load or receive a
//! snapshot.

use std::rc::Rc;

use super::{Fault, some_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// Triggers a snapshot on each of these nodes that is running.
#[derive(Debug)]
struct Snapshot(Vec<usize>);

pub fn take(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    let count = 1 + random.below(shape.nodes() as u64) as usize;
    Rc::new(Snapshot(some_of(random, shape.nodes(), count)))
}

impl Fault for Snapshot {
    fn strike(&self, stage: &mut Stage) {
        self.0.iter().for_each(|at| stage.nodes.snapshot(*at));
    }
}
