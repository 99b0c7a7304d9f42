//! Crash faults. A *crash* is a power loss, which discards unsynced data. A *kill* stops only the
//! process, so unsynced data survives. The nodes are restarted when the fault ends.

use std::rc::Rc;

use super::{Fault, pick_index, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

#[derive(Debug)]
enum Outage {
    /// These nodes lose power simultaneously.
    Crash(Vec<usize>),
    /// Every shard leader loses power.
    CrashLeader,
    /// A node loses power after this many more changes to its disk, so possibly within an operation
    /// that consists of several.
    CrashDuringWrite { node: usize, changes: u64 },
    /// A node loses power, provided that it is a follower.
    CrashFollower(usize),
    /// The processes of these nodes are killed. Their unsynced writes survive.
    Kill(Vec<usize>),
}

pub fn crash_one(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::Crash(vec![pick_index(rng, spec.node_count())]))
}

pub fn crash_majority(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::Crash(pick_nodes(rng, spec.node_count(), spec.node_count() / 2 + 1)))
}

pub fn crash_all(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::Crash((0..spec.node_count()).collect()))
}

pub fn crash_leader(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::CrashLeader)
}

pub fn crash_during_write(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::CrashDuringWrite {
        node: pick_index(rng, spec.node_count()),
        changes: rng.below(24),
    })
}

pub fn crash_follower(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::CrashFollower(pick_index(rng, spec.node_count())))
}

pub fn kill(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::Kill(vec![pick_index(rng, spec.node_count())]))
}

pub fn kill_all(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Outage::Kill((0..spec.node_count()).collect()))
}

/// Cuts the power of every node that considers itself a shard leader.
pub(super) fn crash_leaders(harness: &mut Harness) {
    for node in harness.nodes.leaders() {
        harness.log(&format!("crashing leader node{node}"));
        harness.nodes.crash(&mut harness.sim, node);
    }
}

impl Fault for Outage {
    fn begin(&self, harness: &mut Harness) {
        let Harness { nodes, sim, .. } = harness;
        match self {
            Self::Crash(victims) => victims.iter().for_each(|node| nodes.crash(sim, *node)),
            Self::CrashLeader => crash_leaders(harness),
            Self::CrashDuringWrite { node, changes } => {
                let machine = nodes.machine(*node);
                machine.is_losing_power.set(true);
                machine.disk.cut_power_after(*changes);
                // A snapshot and the compaction after it make the longest sequence of changes.
                nodes.trigger_snapshot(*node);
            }
            Self::CrashFollower(node) => {
                let leaders = nodes.leaders();
                if !leaders.is_empty() && !leaders.contains(node) {
                    nodes.crash(sim, *node);
                }
            }
            Self::Kill(victims) => victims.iter().for_each(|node| nodes.kill(sim, *node)),
        }
    }

    fn end(&self, harness: &mut Harness) {
        if let Self::CrashDuringWrite { node, .. } = self {
            harness.nodes.crash(&mut harness.sim, *node);
        }
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
