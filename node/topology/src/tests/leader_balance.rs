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
    topology.apply(Change::form(&plan.expect("they make whole shards")));
    topology
}

fn machine(topology: &Topology, node: NodeId) -> String {
    topology.node(node).expect("it is a member").host.clone()
}

/// Counts the leaders on each machine.
fn counts(topology: &Topology, leaders: &[NodeId]) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<_, _> = topology.nodes().map(|node| (node.host.clone(), 0)).collect();
    for leader in leaders {
        *counts.get_mut(&machine(topology, *leader)).expect("it is one of them") += 1;
    }
    counts
}

#[test]
fn no_transfer_while_a_shard_has_no_leader() {
    let topology = topology_on(3, 4);
    let first = |shard: &crate::Shard| {
        shard.members.iter().copied().find(|it| machine(&topology, *it) == "a")
    };
    assert!(next_leader_transfer(&topology, first, |_| true).is_some());
    assert_eq!(next_leader_transfer(&topology, first, |_| false), None);
    let last = topology.shards().last().expect("there are four").id;
    let missing = |shard: &crate::Shard| first(shard).filter(|_| shard.id != last);
    assert_eq!(next_leader_transfer(&topology, missing, |_| true), None);
}

proptest! {
    /// From any initial placement, each transfer improves the balance, and the available machines
    /// end up within one leader of each other.
    #[test]
    fn leader_balancing_converges(
        machines in 2_usize..6,
        nodes_per_machine in 1_usize..6,
        places in prop::collection::vec(any::<prop::sample::Index>(), 5),
        is_one_down: bool,
    ) {
        let topology = topology_on(machines, nodes_per_machine);
        let may_lead = |node| !is_one_down || machine(&topology, node) != "a";
        let shards = topology.shards().iter().zip(&places);
        let mut leaders: Vec<NodeId> =
            shards.map(|(shard, index)| *index.get(&shard.members)).collect();
        let at = |id| topology.shards().iter().position(|shard| shard.id == id).expect("it is there");
        for _ in 0..100 {
            let step = next_leader_transfer(&topology, |shard| Some(leaders[at(shard.id)]), may_lead);
            let Some((shard, successor)) = step else { break };
            let (before, old) = (counts(&topology, &leaders), leaders[at(shard)]);
            prop_assert!(may_lead(successor));
            prop_assert!(before[&machine(&topology, old)] >= before[&machine(&topology, successor)] + 2);
            leaders[at(shard)] = successor;
        }
        let mut counts = counts(&topology, &leaders);
        if is_one_down {
            // The unavailable machine gains no leaders and has at most one more than any other.
            let away = counts.remove("a").expect("it is a machine");
            prop_assert!(away <= counts.values().min().expect("there are more") + 1);
        }
        let (least, most) = (counts.values().min(), counts.values().max());
        prop_assert!(most.expect("some") - least.expect("some") <= 1, "{counts:?}");
    }
}
