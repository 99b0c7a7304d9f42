//! Faults during which the nodes keep answering heartbeats: hung disks, slow disks and resolver
//! outages. They must not overlap other faults.
//!
//! Only the log's background writes and syncs hang, because a simulated call cannot block.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::invariants::gray_failures::Roles;
use crate::machine::HUNG;
use crate::profile::ClusterSpec;
use crate::random::Random;

const REPLACEMENT_TIME: Duration = Duration::from_secs(5);

/// How long after a disk fault its latency can still delay a replacement.
const SUSPICION_TIME: Duration = Duration::from_secs(14);

#[derive(Debug)]
struct HungDisk {
    node: Cell<usize>,
    /// Hang the leader's disk instead, if there is a leader.
    prefers_leader: bool,
    deadline: Cell<Duration>,
}

#[derive(Debug)]
struct SlowDisks {
    /// The time that an fsync takes on each node.
    latencies: Vec<Duration>,
    before: RefCell<Roles>,
}

/// The leader crashes while every lookup fails after `delay`.
#[derive(Debug)]
struct ResolverOutage {
    delay: Duration,
    crashed: Cell<usize>,
    deadline: Cell<Duration>,
}

pub fn hung_disk(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = Cell::new(pick_index(rng, spec.node_count()));
    Rc::new(HungDisk { node, prefers_leader: rng.percent(70), deadline: Cell::default() })
}

pub fn slow_disks(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let latencies = (0..spec.node_count()).map(|_| rng.millis(1900, 3500)).collect();
    Rc::new(SlowDisks { latencies, before: RefCell::default() })
}

pub fn resolver_outage(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let delay = Duration::from_millis(*rng.choose(&[1, 10_000]));
    Rc::new(ResolverOutage { delay, crashed: Cell::default(), deadline: Cell::default() })
}

impl Fault for HungDisk {
    fn begin(&self, harness: &mut Harness) {
        if let Some(leader) = harness.nodes.leaders().pop().filter(|_| self.prefers_leader) {
            self.node.set(leader);
        }
        harness.log(&format!("the disk of node{} hangs", self.node.get()));
        harness.nodes.set_sync_latency(self.node.get(), Some(HUNG));
        self.deadline
            .set(harness.disks_suspected_until.max(harness.sim.elapsed() + REPLACEMENT_TIME));
    }

    fn check(&self, harness: &Harness) -> Result<(), String> {
        check_replaced(harness, self.node.get(), self.deadline.get())
    }

    fn extra_duration(&self) -> Duration {
        REPLACEMENT_TIME
    }

    fn end(&self, harness: &mut Harness) {
        restore_disks(harness);
    }
}

impl Fault for SlowDisks {
    fn begin(&self, harness: &mut Harness) {
        if harness.sim.elapsed() >= harness.disks_suspected_until {
            self.before.replace(Roles::of(&harness.nodes));
        }
        for (node, latency) in self.latencies.iter().enumerate() {
            harness.nodes.set_sync_latency(node, Some(*latency));
            harness.nodes.machine(node).disk_slowed.notify_waiters();
        }
    }

    fn check(&self, harness: &Harness) -> Result<(), String> {
        Roles::of(&harness.nodes).check_kept(&self.before.borrow())
    }

    fn extra_duration(&self) -> Duration {
        REPLACEMENT_TIME * 2
    }

    fn end(&self, harness: &mut Harness) {
        restore_disks(harness);
    }
}

impl Fault for ResolverOutage {
    fn begin(&self, harness: &mut Harness) {
        set_resolver_failure(harness, Some(self.delay));
        self.crashed.set(harness.nodes.leaders().pop().unwrap_or(0));
        harness.nodes.crash(&mut harness.sim, self.crashed.get());
        self.deadline
            .set(harness.disks_suspected_until.max(harness.sim.elapsed() + REPLACEMENT_TIME));
    }

    fn check(&self, harness: &Harness) -> Result<(), String> {
        check_replaced(harness, self.crashed.get(), self.deadline.get())
    }

    fn extra_duration(&self) -> Duration {
        REPLACEMENT_TIME
    }

    fn end(&self, harness: &mut Harness) {
        set_resolver_failure(harness, None);
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

fn check_replaced(harness: &Harness, node: usize, deadline: Duration) -> Result<(), String> {
    if harness.sim.elapsed() < deadline {
        return Ok(());
    }
    Roles::of(&harness.nodes).check_replaced(node)
}

fn restore_disks(harness: &mut Harness) {
    (0..harness.nodes.machines().len()).for_each(|node| harness.nodes.set_sync_latency(node, None));
    harness.disks_suspected_until = harness.sim.elapsed() + SUSPICION_TIME;
}

fn set_resolver_failure(harness: &Harness, delay: Option<Duration>) {
    harness.nodes.machines().iter().for_each(|it| it.transport.set_resolver_failure(delay));
}
