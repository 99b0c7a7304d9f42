//! Faults that hit a leader as soon as it is elected, before it has committed an entry of its term.
//! A fault at a random time almost never falls into these few milliseconds.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::Fault;
use super::crashes::crash_leaders;
use super::network::for_each_link;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Crashes the leader, and delays the packets to and from its successor by `latency`, so that a
/// round trip takes about as long as a lease lasts.
#[derive(Debug)]
struct SlowNewLeader {
    latency: Duration,
    leader: Cell<Option<usize>>,
}

/// Crashes the leader. Each successor crashes after `steps` simulation steps, and the earlier one
/// restarts, which leaves the logs with uncommitted entries of many terms.
#[derive(Debug)]
struct CrashNewLeaders {
    steps: u64,
    steps_as_leader: Cell<u64>,
}

pub fn slow_new_leader(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(SlowNewLeader { latency: rng.millis(130, 280), leader: Cell::default() })
}

pub fn crash_new_leaders(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(CrashNewLeaders { steps: rng.below(20), steps_as_leader: Cell::new(0) })
}

impl Fault for SlowNewLeader {
    fn begin(&self, harness: &mut Harness) {
        crash_leaders(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        if self.leader.get().is_none()
            && let Some(leader) = harness.nodes.leaders().pop()
        {
            harness.log(&format!("slowing the new leader node{leader}"));
            for_each_link(harness, &[leader], |sim, from, to| {
                sim.set_link_latency(from, to, self.latency);
            });
            self.leader.set(Some(leader));
        }
    }

    fn end(&self, harness: &mut Harness) {
        for_each_link(harness, self.leader.get().as_slice(), |sim, from, to| {
            sim.set_link_latency(from, to, Duration::from_millis(1));
        });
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
