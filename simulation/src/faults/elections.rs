//! Faults that hit a leader as soon as it is elected, before it has committed an entry of its term.
//! A fault at a random time almost never falls into these few milliseconds.

use std::cell::Cell;
use std::rc::Rc;

use super::Fault;
use super::crashes::crash_leaders;
use super::network::for_each_link;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Crashes the leader, and holds back all packets to and from its successor twice: for `steps`
/// simulation steps from its election, and again from the moment at which it has applied its first
/// entry.
#[derive(Debug)]
struct IsolateNewLeader {
    steps: u64,
    phase: Cell<Phase>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Electing,
    Isolated { leader: usize, steps: u64 },
    Reconnected { leader: usize },
    IsolatedAgain { leader: usize },
}

/// Crashes the leader. Each successor crashes after `steps` simulation steps, and the earlier one
/// restarts, which leaves the logs with uncommitted entries of many terms.
#[derive(Debug)]
struct CrashNewLeaders {
    steps: u64,
    steps_as_leader: Cell<u64>,
}

pub fn isolate_new_leader(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(IsolateNewLeader { steps: 300 + rng.below(500), phase: Cell::new(Phase::Electing) })
}

pub fn crash_new_leaders(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(CrashNewLeaders { steps: rng.below(20), steps_as_leader: Cell::new(0) })
}

impl Fault for IsolateNewLeader {
    fn begin(&self, harness: &mut Harness) {
        crash_leaders(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        let hold = |harness: &mut Harness, leader: usize| {
            harness.log(&format!("isolating the new leader node{leader}"));
            for_each_link(harness, &[leader], |sim, from, to| sim.hold(from, to));
        };
        let is_ready = |harness: &Harness, leader: usize| {
            let node = harness.nodes.machine(leader).running_gateway();
            node.is_some_and(|node| node.shard.status().raft_state.is_ready_leader)
        };
        self.phase.set(match self.phase.get() {
            Phase::Electing => {
                let Some(leader) = harness.nodes.leaders().pop() else { return };
                hold(harness, leader);
                Phase::Isolated { leader, steps: 0 }
            }
            Phase::Isolated { leader, steps } if steps < self.steps => {
                Phase::Isolated { leader, steps: steps + 1 }
            }
            Phase::Isolated { leader, .. } => {
                for_each_link(harness, &[leader], |sim, from, to| sim.release(from, to));
                Phase::Reconnected { leader }
            }
            Phase::Reconnected { leader } if is_ready(harness, leader) => {
                hold(harness, leader);
                Phase::IsolatedAgain { leader }
            }
            phase => phase,
        });
    }

    fn end(&self, harness: &mut Harness) {
        if let Phase::Isolated { leader, .. } | Phase::IsolatedAgain { leader } = self.phase.get() {
            for_each_link(harness, &[leader], |sim, from, to| sim.release(from, to));
        }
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
