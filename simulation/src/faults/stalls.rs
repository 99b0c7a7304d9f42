//! Nodes that stop running for a while and then continue with the requests in their sockets.

use std::cell::Cell;
use std::rc::Rc;

use super::network::for_each_link;
use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Stalls a node thread, as a long command does.
#[derive(Debug)]
struct Stall {
    node: Cell<usize>,
    /// Stall the leader instead of `node`, if there is one.
    prefers_leader: bool,
    /// Also hold back the packets on the cluster bus, including the watchdog's heartbeats, as
    /// `SIGSTOP` does.
    pauses_process: bool,
}

pub fn stall(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Stall::random(rng, spec))
}

pub fn pause(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Stall { pauses_process: true, ..Stall::random(rng, spec) })
}

impl Stall {
    fn random(rng: &mut Random, spec: ClusterSpec) -> Stall {
        let node = Cell::new(pick_index(rng, spec.node_count()));
        Stall { node, prefers_leader: rng.percent(60), pauses_process: false }
    }
}

impl Fault for Stall {
    fn begin(&self, harness: &mut Harness) {
        if let Some(leader) = harness.nodes.leaders().pop().filter(|_| self.prefers_leader) {
            self.node.set(leader);
        }
        harness.log(&format!("stalling node{}", self.node.get()));
        harness.nodes.machine(self.node.get()).thread.set_stalled(true);
        if self.pauses_process {
            for_each_link(harness, &[self.node.get()], |sim, from, to| sim.hold(from, to));
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.machine(self.node.get()).thread.set_stalled(false);
        if self.pauses_process {
            for_each_link(harness, &[self.node.get()], |sim, from, to| sim.release(from, to));
        }
    }
}
