//! Crash faults. A *crash* is a power loss, which discards unsynced data. A *kill* stops only the
//! process, so unsynced data survives. The nodes are restarted when the fault ends.

use std::rc::Rc;

use super::{Fault, pick_index, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// These nodes lose power simultaneously.
#[derive(Debug)]
struct Crash(Vec<usize>);

/// Every shard leader loses power.
#[derive(Debug)]
struct CrashLeader;

/// A node loses power after this many more changes to its disk, so possibly within an operation
/// that consists of several.
#[derive(Debug)]
struct CrashDuringWrite {
    node: usize,
    changes: u64,
}

/// A node loses power, provided that it is a follower.
#[derive(Debug)]
struct CrashFollower(usize);

/// The processes of these nodes are killed. Their unsynced writes survive.
#[derive(Debug)]
struct Kill(Vec<usize>);

pub fn crash_one(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Crash(vec![pick_index(rng, spec.node_count())]))
}

pub fn crash_majority(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Crash(pick_nodes(rng, spec.node_count(), spec.node_count() / 2 + 1)))
}

pub fn crash_all(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Crash((0..spec.node_count()).collect()))
}

pub fn crash_leader(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(CrashLeader)
}

pub fn crash_during_write(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(CrashDuringWrite { node: pick_index(rng, spec.node_count()), changes: rng.below(24) })
}

pub fn crash_follower(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(CrashFollower(pick_index(rng, spec.node_count())))
}

pub fn kill(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Kill(vec![pick_index(rng, spec.node_count())]))
}

pub fn kill_all(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Kill((0..spec.node_count()).collect()))
}

/// Cuts the power of every node that considers itself a shard leader.
pub(super) fn crash_leaders(harness: &mut Harness) {
    for node in harness.nodes.leaders() {
        harness.log(&format!("crashing leader node{node}"));
        harness.nodes.crash(&mut harness.sim, node);
    }
}

impl Fault for Crash {
    fn begin(&self, harness: &mut Harness) {
        self.0.iter().for_each(|node| harness.nodes.crash(&mut harness.sim, *node));
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for CrashLeader {
    fn begin(&self, harness: &mut Harness) {
        crash_leaders(harness);
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for CrashDuringWrite {
    fn begin(&self, harness: &mut Harness) {
        let machine = harness.nodes.machine(self.node);
        machine.is_losing_power.set(true);
        machine.disk.cut_power_after(self.changes);
        // A snapshot and the compaction after it make the longest sequence of changes.
        harness.nodes.trigger_snapshot(self.node);
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.crash(&mut harness.sim, self.node);
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for CrashFollower {
    fn begin(&self, harness: &mut Harness) {
        let leaders = harness.nodes.leaders();
        if !leaders.is_empty() && !leaders.contains(&self.0) {
            harness.nodes.crash(&mut harness.sim, self.0);
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for Kill {
    fn begin(&self, harness: &mut Harness) {
        self.0.iter().for_each(|node| harness.nodes.kill(&mut harness.sim, *node));
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
