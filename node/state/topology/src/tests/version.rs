//! Tests of the cluster version.

use alloc::vec::Vec;

use super::{nine_node_topology, node};
use crate::{Change, ChangeError, ChangeOutcome, NodeId, Plan, Secret, Topology};

#[test]
fn version_rises_only_if_every_node_is_prepared() {
    let mut topology = nine_node_topology();
    let (next, epoch) = (topology.cluster_version() + 1, topology.epoch().next());
    let nodes: Vec<NodeId> = topology.nodes().map(|node| node.id).collect();
    for (version, prepared, expected) in [
        (next, &nodes[1..], ChangeOutcome::Rejected(ChangeError::UnpreparedNode(nodes[0]))),
        (next, &nodes[..], ChangeOutcome::Applied { epoch }),
        (next, &nodes[1..], ChangeOutcome::Unchanged),
        (next - 1, &nodes[..], ChangeOutcome::Unchanged),
    ] {
        let change = Change::RaiseVersion { version, prepared: prepared.to_vec() };
        assert_eq!(topology.apply(change), expected);
    }
    let plan = Plan::invitation(&topology, node(1), (Secret("s".into()), true), [0; 16]).unwrap();
    assert_eq!(Topology::from_plan(&plan).cluster_version(), next);
    assert_eq!(Topology::restore(&topology.snapshot()), Ok(topology));
}
