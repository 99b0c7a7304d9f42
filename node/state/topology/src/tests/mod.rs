//! Scenario and property tests that span several modules.

mod apply;
mod codec;
mod colocation;
mod leader_balance;
mod plan;
mod planner;
mod routing;
mod site;
mod version;

use alloc::format;
use alloc::vec::Vec;

use crate::{
    Address, Change, ChangeOutcome, ClusterId, JobId, NodeId, Plan, PlanOptions, ShardId,
    SlotRange, Topology,
};

fn node(number: u8) -> NodeId {
    let mut bytes = [0; 20];
    bytes[0] = number;
    NodeId::new(bytes)
}

fn shard(number: u8) -> ShardId {
    ShardId::new([number; 20])
}

fn job(number: u8) -> JobId {
    JobId::new([number; 20])
}

fn range(start: u16, end: u16) -> SlotRange {
    SlotRange::new(start, end).expect("the slot range is valid")
}

fn address(host: &str, port: u16) -> Address {
    Address { host: host.into(), port, bus_port: port + 10000, ..Address::default() }
}

/// Nodes 1, 2, 3… on these hosts, each with a port of its own.
fn nodes(hosts: &[&str]) -> Vec<(NodeId, Address)> {
    let numbered = hosts.iter().zip(1..);
    numbered.map(|(host, number)| (node(number), address(host, 7000 + u16::from(number)))).collect()
}

/// Calls `build` with plan options that number the shards 1, 2, 3…
fn with_options<T>(replicas_per_shard: usize, build: impl FnOnce(PlanOptions<'_>) -> T) -> T {
    let mut last = 0;
    let mut shard_id = || {
        last += 1;
        shard(last)
    };
    let cluster_id = ClusterId::new([9; 20]);
    build(PlanOptions { cluster_id, secret: None, replicas_per_shard, new_shard_id: &mut shard_id })
}

/// The bootstrap plan of three shards of three nodes on one host: shard 1 has the nodes 1, 4 and 7.
fn nine_node_plan() -> Plan {
    let nodes = nodes(&["10.0.0.1"; 9]);
    with_options(2, |options| Plan::new(nodes, options)).expect("nine nodes make three shards")
}

fn nine_node_topology() -> Topology {
    let mut topology = Topology::unformed();
    let outcome = topology.apply(Change::form(&nine_node_plan()));
    assert!(matches!(outcome, ChangeOutcome::Applied { .. }), "{outcome:?}");
    topology
}

/// An unconditional removal.
fn remove_node(number: u8) -> Change {
    Change::RemoveNode { node: node(number), remaining: Vec::new() }
}

/// Returns the error message of a rejected change, or the debug form of any other outcome.
fn describe(outcome: &ChangeOutcome) -> alloc::string::String {
    match outcome {
        ChangeOutcome::Rejected(error) => format!("{error}"),
        other => format!("{other:?}"),
    }
}
