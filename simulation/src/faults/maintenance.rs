//! Routine administration: graceful shutdowns, draining, configuration changes and monitoring.

use std::rc::Rc;

use quoris_env::Exit;

use super::{Fault, describe, event, lasting, pick_index};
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
pub fn shut_down(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    lasting(
        format!("ShutDown({node:?})"),
        move |harness| {
            if let Some(node) = harness.nodes.machine(node).running_server() {
                node.stop(Exit::Shutdown);
            }
        },
        move |harness| {
            harness.nodes.kill(&mut harness.sim, node);
            harness.nodes.restart_stopped(&mut harness.sim);
        },
    )
}

/// Keeps a node from leading.
pub fn drain(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    lasting(
        format!("Drain({node:?})"),
        move |harness| harness.send_to(node, &["CLUSTER", "DRAIN"]),
        move |harness| harness.send_to(node, &["CLUSTER", "UNDRAIN"]),
    )
}

/// Restarts a node with another cluster bus port, at which its peers must find it.
/// Node 0 keeps its port. If all nodes move, they need `CLUSTER MEET` to find each other.
pub fn change_bus_port(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = 1 + pick_index(rng, spec.node_count() - 1);
    let port = BUS_PORT + rng.below(3) as u16;
    event(describe!(ChangeBusPort, node, port), move |harness| {
        harness.nodes.restart_with(&mut harness.sim, node, ("cluster-port", port))
    })
}

/// Sends `CONFIG SET` for a directive of the whole shard to every leader.
pub fn set_directive(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let (name, values) = *rng.choose(SHARD_CHOICES);
    let value = values[pick_index(rng, values.len())];
    event(describe!(SetDirective, name, value), move |harness| {
        let args = ["CONFIG", "SET", name, value];
        for leader in harness.nodes.leaders() {
            harness.send_to(leader, &args);
        }
    })
}

/// Sends the [`INSPECTIONS`] to a node.
pub fn inspect(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    event(format!("Inspect({node:?})"), move |harness| {
        for command in INSPECTIONS {
            harness.send_to(node, &command.split(' ').collect::<Vec<_>>());
        }
    })
}
