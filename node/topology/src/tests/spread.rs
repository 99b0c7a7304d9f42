//! Tests of leader balancing across machines.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::{nodes, with_options};
use crate::{Change, NodeId, Plan, Topology, better_leader};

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
fn nothing_is_moved_while_a_leader_is_missing() {
    let topology = topology_on(3, 4);
    let first = |shard: &crate::Shard| {
        shard.members.iter().copied().find(|it| machine(&topology, *it) == "a")
    };
    assert!(better_leader(&topology, first, |_| true).is_some());
    assert_eq!(better_leader(&topology, first, |_| false), None);
    let last = topology.shards().last().expect("there are four").id;
    let missing = |shard: &crate::Shard| first(shard).filter(|_| shard.id != last);
    assert_eq!(better_leader(&topology, missing, |_| true), None);
}

proptest! {
    /// From any initial placement, each transfer improves the balance, and the available machines
    /// end up within one leader of each other.
    #[test]
    fn leaders_come_to_rest_evenly(
        machines in 2_usize..6,
        nodes_per_machine in 1_usize..6,
        places in prop::collection::vec(any::<prop::sample::Index>(), 5),
        is_one_away: bool,
    ) {
        let topology = topology_on(machines, nodes_per_machine);
        let may_lead = |node| !is_one_away || machine(&topology, node) != "a";
        let shards = topology.shards().iter().zip(&places);
        let mut leaders: Vec<NodeId> =
            shards.map(|(shard, place)| *place.get(&shard.members)).collect();
        let at = |id| topology.shards().iter().position(|shard| shard.id == id).expect("it is there");
        for _ in 0..100 {
            let step = better_leader(&topology, |shard| Some(leaders[at(shard.id)]), may_lead);
            let Some((shard, heir)) = step else { break };
            let (before, old) = (counts(&topology, &leaders), leaders[at(shard)]);
            prop_assert!(may_lead(heir));
            prop_assert!(before[&machine(&topology, old)] >= before[&machine(&topology, heir)] + 2);
            leaders[at(shard)] = heir;
        }
        let mut counts = counts(&topology, &leaders);
        if is_one_away {
            // The unavailable machine gains no leaders and has at most one more than any other.
            let away = counts.remove("a").expect("it is a machine");
            prop_assert!(away <= counts.values().min().expect("there are more") + 1);
        }
        let (least, most) = (counts.values().min(), counts.values().max());
        prop_assert!(most.expect("some") - least.expect("some") <= 1, "{counts:?}");
    }
}
