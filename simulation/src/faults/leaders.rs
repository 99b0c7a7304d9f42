//! Manual failover with `CLUSTER FAILOVER [FORCE]`.

use std::rc::Rc;

use super::{Fault, one_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// Asks node `to` to become the leader of its shard.
#[derive(Debug)]
struct HandOver {
    to: usize,
    is_forced: bool,
}

pub fn hand_over(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(HandOver { to: one_of(random, shape.nodes()), is_forced: random.percent(30) })
}

impl Fault for HandOver {
    fn strike(&self, stage: &mut Stage) {
        let (to, force) = (self.to, self.is_forced.then_some("FORCE"));
        stage.errand(async move |operator| {
            let words = ["CLUSTER", "FAILOVER"].into_iter().chain(force);
            operator.tell(to, &words.collect::<Vec<_>>()).await;
        });
    }
}
