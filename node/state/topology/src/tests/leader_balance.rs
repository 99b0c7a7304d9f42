//! Tests of leader balancing across machines.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::{nodes, with_options};
use crate::{Change, NodeId, Plan, Topology, next_leader_transfer};

/// Builds a topology in which each shard has one member on every machine.
fn topology_on(machines: usize, nodes_per_machine: usize) -> Topology {
    let hosts = ["a", "b", "c", "d", "e"].into_iter().take(machines);
    let hosts: Vec<&str> =
        hosts.flat_map(|host| core::iter::repeat_n(host, nodes_per_machine)).collect();
    let plan = with_options(machines - 1, |options| Plan::new(nodes(&hosts), options));
    let mut topology = Topology::unformed();
    topology.apply(Change::form(&plan.expect("the nodes form whole shards")));
    topology
}

fn machine_of(topology: &Topology, node: NodeId) -> String {
    topology.node(node).expect("the node exists").host.clone()
}

/// Counts the leaders on each machine.
fn leader_counts(topology: &Topology, leaders: &[NodeId]) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<_, _> = topology.nodes().map(|node| (node.host.clone(), 0)).collect();
    for leader in leaders {
        *counts.get_mut(&machine_of(topology, *leader)).expect("the machine exists") += 1;
    }
    counts
}

#[test]
fn no_transfer_while_a_shard_has_no_leader() {
    let topology = topology_on(3, 4);
    let leader_on_a = |shard: &crate::Shard| {
        shard.members.iter().copied().find(|member| machine_of(&topology, *member) == "a")
    };
    assert!(next_leader_transfer(&topology, leader_on_a, |_| true).is_some());
    assert_eq!(next_leader_transfer(&topology, leader_on_a, |_| false), None);
    let last = topology.shards().last().expect("the topology has shards").id;
    let one_leaderless = |shard: &crate::Shard| leader_on_a(shard).filter(|_| shard.id != last);
    assert_eq!(next_leader_transfer(&topology, one_leaderless, |_| true), None);
}

proptest! {
    /// From any initial placement, each transfer improves the balance, and the available machines
    /// end up within one leader of each other.
    #[test]
    fn leader_balancing_converges(
        machines in 2_usize..6,
        nodes_per_machine in 1_usize..6,
        leader_indexes in prop::collection::vec(any::<prop::sample::Index>(), 5),
        is_one_down: bool,
    ) {
        let topology = topology_on(machines, nodes_per_machine);
        let may_lead = |node| !is_one_down || machine_of(&topology, node) != "a";
        let shards = topology.shards().iter().zip(&leader_indexes);
        let mut leaders: Vec<NodeId> =
            shards.map(|(shard, index)| *index.get(&shard.members)).collect();
        let shard_index = |id| topology.shards().iter().position(|shard| shard.id == id).expect("the shard exists");
        for _ in 0..100 {
            let transfer = next_leader_transfer(&topology, |shard| Some(leaders[shard_index(shard.id)]), may_lead);
            let Some((shard, successor)) = transfer else { break };
            let (before, old_leader) = (leader_counts(&topology, &leaders), leaders[shard_index(shard)]);
            prop_assert!(may_lead(successor));
            prop_assert!(before[&machine_of(&topology, old_leader)] >= before[&machine_of(&topology, successor)] + 2);
            leaders[shard_index(shard)] = successor;
        }
        let mut counts = leader_counts(&topology, &leaders);
        if is_one_down {
            // The unavailable machine gains no leaders and has at most one more than any other.
            let down_count = counts.remove("a").expect("the machine exists");
            prop_assert!(down_count <= counts.values().min().expect("other machines exist") + 1);
        }
        let (min, max) = (counts.values().min(), counts.values().max());
        prop_assert!(max.expect("machines exist") - min.expect("machines exist") <= 1, "{counts:?}");
    }
}
