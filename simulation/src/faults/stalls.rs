//! Nodes that stop running for a while and then continue with the requests in their sockets.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::network::for_each_link;
use super::{Fault, describe, lasting, pick_index};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// Stalls a node thread outside any command.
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

/// An entry that takes seconds to apply, on every replica or only on the leaders.
pub fn slow_entry(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    const KEY: &str = "slow-entry";
    let (duration, is_everywhere) = (slow_duration(rng), rng.percent(70));
    let set_delay = move |harness: &Harness, delay| {
        let leaders = harness.nodes.leaders();
        for (index, node) in harness.nodes.members() {
            let is_slow = is_everywhere || leaders.contains(&index);
            node.shard.delay_entry(KEY.as_bytes(), if is_slow { delay } else { Duration::ZERO });
        }
    };
    let begin = move |harness: &mut Harness| {
        set_delay(harness, duration);
        harness.spawn_admin_task(async |admin| drop(admin.send_to_any(&["DEL", KEY]).await));
    };
    let end = move |harness: &mut Harness| set_delay(harness, Duration::ZERO);
    lasting(describe!(SlowEntry, duration, is_everywhere), begin, end)
}

/// A read that takes seconds on one node.
pub fn slow_read(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let (duration, node) = (slow_duration(rng), pick_index(rng, spec.node_count()));
    let begin = move |harness: &mut Harness| {
        harness.nodes.machine(node).slow_reads.send_replace(duration);
    };
    lasting(describe!(SlowRead, duration, node), begin, |_| {})
}

/// On both sides of `engine-stall-timeout`.
fn slow_duration(rng: &mut Random) -> Duration {
    Duration::from_millis(500 * (1 + pick_index(rng, 14) as u64))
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
