//! Clock faults: skewed and jumping wall clocks, drifting boot clocks, and mismatched node
//! timeouts. They may affect only when keys expire.

use std::cell::RefCell;
use std::rc::Rc;

use super::links::between;
use super::{Fault, one_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// The maximum offset of a skewed clock in either direction, in milliseconds.
const APART_MS: u64 = 3_000;
/// The maximum clock jump in either direction, in milliseconds.
const JUMP_MS: u64 = 60_000;
/// The maximum boot clock drift in parts per thousand, just within what the leader lease tolerates.
const DRIFT_MAX: u64 = 95;
/// The values of `cluster-node-timeout` that nodes are restarted with.
const TIMEOUTS_MS: [u64; 3] = [200, 400, 1600];

/// Restarts each node that has a `Some` entry with that `cluster-node-timeout`.
#[derive(Debug)]
struct Retime(Vec<Option<u64>>);

/// The leader is partitioned from its peers while clients still reach it, so that it relies on its
/// lease. Its clock drifts, and its followers may restart with another timeout.
#[derive(Debug)]
struct IsolateLeader {
    drift: i32,
    followers_timeout_ms: Option<u64>,
    leaders: RefCell<Vec<usize>>,
}

pub fn retime(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Retime((0..shape.nodes()).map(|_| maybe_timeout(random)).collect()))
}

pub fn isolate_leader(random: &mut Random, _: Shape) -> Rc<dyn Fault> {
    let drift = either_way(random, DRIFT_MAX) as i32;
    let followers_timeout_ms = maybe_timeout(random);
    Rc::new(IsolateLeader { drift, followers_timeout_ms, leaders: RefCell::default() })
}

fn maybe_timeout(random: &mut Random) -> Option<u64> {
    random.percent(60).then(|| TIMEOUTS_MS[one_of(random, TIMEOUTS_MS.len())])
}

impl Fault for Retime {
    fn strike(&self, stage: &mut Stage) {
        for (node, timeout_ms) in self.0.iter().enumerate() {
            if let Some(timeout_ms) = timeout_ms {
                stage.nodes.set_timeout(&mut stage.sim, node, *timeout_ms);
            }
        }
    }
}

impl Fault for IsolateLeader {
    fn strike(&self, stage: &mut Stage) {
        let leaders = stage.nodes.leaders();
        between(stage, &leaders, |sim, one, other| sim.partition(one, other));
        for node in 0..stage.nodes.names().len() {
            if leaders.contains(&node) {
                stage.nodes.set_drift(node, stage.sim.elapsed(), self.drift);
            } else if let Some(timeout_ms) = self.followers_timeout_ms {
                stage.nodes.set_timeout(&mut stage.sim, node, timeout_ms);
            }
        }
        self.leaders.replace(leaders);
    }

    fn end(&self, stage: &mut Stage) {
        between(stage, &self.leaders.take(), |sim, one, other| sim.repair(one, other));
    }
}

/// One node's wall clock jumps, and is corrected when the fault is healed.
#[derive(Debug)]
struct Jump {
    node: usize,
    by_ms: i64,
}

/// Gives each node's wall clock a different offset, which is not healed.
#[derive(Debug)]
struct Apart(Vec<i64>);

pub fn jump(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Jump { node: one_of(random, shape.nodes()), by_ms: either_way(random, JUMP_MS) })
}

pub fn apart(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Apart((0..shape.nodes()).map(|_| either_way(random, APART_MS)).collect()))
}

fn either_way(random: &mut Random, most: u64) -> i64 {
    random.below(2 * most + 1) as i64 - most as i64
}

impl Fault for Jump {
    fn strike(&self, stage: &mut Stage) {
        stage.nodes.set_clock(self.node, self.by_ms);
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.set_clock(self.node, 0);
    }
}

impl Fault for Apart {
    fn strike(&self, stage: &mut Stage) {
        (0..).zip(&self.0).for_each(|(node, by_ms)| stage.nodes.set_clock(node, *by_ms));
    }
}
