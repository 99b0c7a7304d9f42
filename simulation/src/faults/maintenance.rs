//! Routine administration: graceful shutdowns, draining, configuration changes and monitoring.

use std::rc::Rc;

use quoris_env::Exit;

use super::{Fault, pick_index};
use crate::harness::Harness;
use crate::nodes::BUS_PORT;
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::settings::SHARD_CHOICES;

/// Commands that any node must answer in any state, and that change no data.
const INSPECTIONS: &[&str] = &[
    "INFO everything",
    "ROLE",
    "CLUSTER INFO",
    "CLUSTER NODES",
    "CLUSTER SHARDS",
    "CLUSTER SLOTS",
    "CLUSTER LINKS",
    "CLUSTER HEALTH",
    "CLUSTER GETSLOTMIGRATIONS",
    "CLUSTER DEPARTURES",
    "CLUSTER VERIFY",
    "BGREWRITEAOF",
    "SAVE",
];

/// Stops a node as `SIGTERM` does, and restarts it when the fault ends.
#[derive(Debug)]
struct ShutDown(usize);

/// Keeps a node from leading.
#[derive(Debug)]
struct Drain(usize);

/// Restarts a node with another cluster bus port, at which its peers must find it.
#[derive(Debug)]
struct ChangeBusPort {
    node: usize,
    port: u16,
}

/// Sends `CONFIG SET` for a directive of the whole shard to every leader.
#[derive(Debug)]
struct SetDirective {
    name: &'static str,
    value: &'static str,
}

/// Sends the [`INSPECTIONS`] to a node.
#[derive(Debug)]
struct Inspect(usize);

pub fn shut_down(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(ShutDown(pick_index(rng, spec.node_count())))
}

pub fn drain(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Drain(pick_index(rng, spec.node_count())))
}

/// Node 0 keeps its port. If all nodes move, they need `CLUSTER MEET` to find each other.
pub fn change_bus_port(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = 1 + pick_index(rng, spec.node_count() - 1);
    Rc::new(ChangeBusPort { node, port: BUS_PORT + rng.below(3) as u16 })
}

pub fn set_directive(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let (name, values) = *rng.choose(SHARD_CHOICES);
    Rc::new(SetDirective { name, value: values[pick_index(rng, values.len())] })
}

pub fn inspect(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(Inspect(pick_index(rng, spec.node_count())))
}

impl Fault for ShutDown {
    fn begin(&self, harness: &mut Harness) {
        if let Some(node) = harness.nodes.machine(self.0).running_server() {
            node.stop(Exit::Shutdown);
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.kill(&mut harness.sim, self.0);
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for Drain {
    fn begin(&self, harness: &mut Harness) {
        harness.send_to(self.0, &["CLUSTER", "DRAIN"]);
    }

    fn end(&self, harness: &mut Harness) {
        harness.send_to(self.0, &["CLUSTER", "UNDRAIN"]);
    }
}

impl Fault for ChangeBusPort {
    fn begin(&self, harness: &mut Harness) {
        harness.nodes.restart_with(&mut harness.sim, self.node, ("cluster-port", self.port));
    }
}

impl Fault for SetDirective {
    fn begin(&self, harness: &mut Harness) {
        let args = ["CONFIG", "SET", self.name, self.value];
        for leader in harness.nodes.leaders() {
            harness.send_to(leader, &args);
        }
    }
}

impl Fault for Inspect {
    fn begin(&self, harness: &mut Harness) {
        for command in INSPECTIONS {
            harness.send_to(self.0, &command.split(' ').collect::<Vec<_>>());
        }
    }
}
