//! Rolling upgrades: nodes move to the latest engine version one at a time.

use std::rc::Rc;

use super::{Fault, one_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// Restarts this node with the latest engine version.
#[derive(Debug)]
struct Upgrade(usize);

pub fn upgrade(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Upgrade(one_of(random, shape.nodes())))
}

impl Fault for Upgrade {
    fn strike(&self, stage: &mut Stage) {
        stage.nodes.upgrade(&mut stage.sim, self.0);
    }
}
