//! Faults that hit a leader as soon as it is elected, before it has committed an entry of its term.
//! A fault at a random time almost never falls into these few milliseconds.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::Fault;
use super::network::for_each_link;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Crashes the leader, and holds back all packets to and from its successor.
#[derive(Debug, Default)]
struct IsolateNewLeader {
    isolated: RefCell<Vec<usize>>,
}

/// Crashes the leader. Each successor crashes after `steps` simulation steps, and the earlier one
/// restarts, which leaves the logs with uncommitted entries of many terms.
#[derive(Debug)]
struct CrashNewLeaders {
    steps: u64,
    steps_as_leader: Cell<u64>,
}

pub fn isolate_new_leader(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(IsolateNewLeader::default())
}

pub fn crash_new_leaders(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(CrashNewLeaders { steps: rng.below(20), steps_as_leader: Cell::new(0) })
}

fn crash_leaders(harness: &mut Harness) {
    for node in harness.nodes.leaders() {
        harness.log(&format!("crashing leader node{node}"));
        harness.nodes.crash(&mut harness.sim, node);
    }
}

impl Fault for IsolateNewLeader {
    fn begin(&self, harness: &mut Harness) {
        crash_leaders(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        let leaders = harness.nodes.leaders();
        if self.isolated.borrow().is_empty() && !leaders.is_empty() {
            harness.log(&format!("isolating the new leader {leaders:?}"));
            for_each_link(harness, &leaders, |sim, from, to| sim.hold(from, to));
            self.isolated.replace(leaders);
        }
    }

    fn end(&self, harness: &mut Harness) {
        for_each_link(harness, &self.isolated.take(), |sim, from, to| sim.release(from, to));
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for CrashNewLeaders {
    fn begin(&self, harness: &mut Harness) {
        crash_leaders(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        let has_leader = !harness.nodes.leaders().is_empty();
        self.steps_as_leader.set(if has_leader { self.steps_as_leader.get() + 1 } else { 0 });
        if self.steps_as_leader.get() > self.steps {
            harness.nodes.restart_stopped(&mut harness.sim);
            crash_leaders(harness);
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
