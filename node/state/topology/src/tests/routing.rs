//! Tests of command routing, especially during leader changes. A leader *hint* is a direct
//! notification from a new leader that the topology may not have recorded yet.

use alloc::format;
use alloc::string::String;

use proptest::prelude::*;

use super::{address, nine_node_topology, node, range, remove_node, shard};
use crate::{Change, EndpointType, LeaderHints, Node, Route, Routing, Slot, Term, Topology};

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("the slot number is in range")
}

fn format_route(routing: &Routing<'_>, number: u16, is_leader: bool, readonly: bool) -> String {
    match routing.route(slot(number), is_leader, readonly) {
        Route::Local => "local".into(),
        Route::Moved { host, port } => format!("MOVED {number} {host}:{port}"),
        Route::LeaderUnknown => "unknown".into(),
        Route::Down(error) => error,
    }
}

/// The nine nodes with the leaders 1, 2 and 3.
fn topology_with_leaders() -> Topology {
    let mut topology = nine_node_topology();
    for number in 1..=3 {
        let (shard, node) = (shard(number), node(number));
        topology.apply(Change::SetLeader { shard, node, term: Term(5) });
    }
    topology
}

fn route_on_node(
    topology: &Topology,
    hints: &LeaderHints,
    myself: u8,
    slot_number: u16,
    is_leader: bool,
    readonly: bool,
) -> String {
    let routing = Routing::new(topology, hints, node(myself), EndpointType::Ip, false);
    format_route(&routing, slot_number, is_leader, readonly)
}

#[test]
fn routes_by_role_and_readonly_mode() {
    let (topology, no_hints) = (topology_with_leaders(), LeaderHints::default());
    let table = [
        ("leader, own slot", 1, 0, true, false, "local"),
        ("leader, other slot", 1, 12182, true, false, "MOVED 12182 10.0.0.1:7003"),
        ("leader, other slot, READONLY", 1, 12182, true, true, "MOVED 12182 10.0.0.1:7003"),
        ("follower, own slot", 4, 0, false, false, "MOVED 0 10.0.0.1:7001"),
        ("follower, own slot, READONLY", 4, 0, false, true, "local"),
        ("deposed leader, own slot", 1, 0, false, false, "unknown"),
        ("non-member", 200, 0, true, true, "MOVED 0 10.0.0.1:7001"),
    ];
    for (name, myself, slot_number, is_leader, readonly, expected) in table {
        assert_eq!(
            route_on_node(&topology, &no_hints, myself, slot_number, is_leader, readonly),
            expected,
            "{name}"
        );
    }
}

#[test]
fn unowned_slot_returns_clusterdown() {
    let mut topology = topology_with_leaders();
    topology.apply(Change::ReleaseSlots { shard: shard(1), slots: [range(7, 7)].into() });
    let no_hints = LeaderHints::default();
    assert_eq!(
        route_on_node(&topology, &no_hints, 1, 7, true, false),
        "CLUSTERDOWN Hash slot not served"
    );
    assert_eq!(route_on_node(&topology, &no_hints, 1, 8, true, false), "local");
    let routing =
        Routing::new(&topology, &no_hints, node(1), EndpointType::Ip, false).down_if(true);
    assert_eq!(format_route(&routing, 8, true, false), "CLUSTERDOWN The cluster is down");
    assert_eq!(format_route(&routing, 7, true, false), "CLUSTERDOWN Hash slot not served");
}

#[test]
fn leader_with_highest_term_wins() {
    let mut topology = topology_with_leaders();
    let mut hints = LeaderHints::default();
    let route_slot_0 = |topology: &Topology, hints: &LeaderHints| {
        route_on_node(topology, hints, 2, 0, true, false)
    };
    assert!(hints.record_leader(shard(1), node(4), Term(4)), "the first hint is accepted");
    assert_eq!(route_slot_0(&topology, &hints), "MOVED 0 10.0.0.1:7001", "the record is newer");
    assert!(hints.record_leader(shard(1), node(4), Term(6)));
    assert_eq!(route_slot_0(&topology, &hints), "MOVED 0 10.0.0.1:7004");
    assert!(!hints.record_leader(shard(1), node(7), Term(5)), "the hint is stale");
    assert!(hints.record_no_leader(shard(1), Term(6)));
    assert_eq!(route_slot_0(&topology, &hints), "unknown");
    topology.apply(Change::SetLeader { shard: shard(1), node: node(7), term: Term(7) });
    assert_eq!(route_slot_0(&topology, &hints), "MOVED 0 10.0.0.1:7007");
    hints.record_leader(shard(1), node(3), Term(8));
    assert_eq!(route_slot_0(&topology, &hints), "unknown", "node 3 is not a member");
    topology.apply(Change::AddShard(Node::new(node(90), shard(9), address("10.0.0.2", 7090))));
    hints.record_leader(shard(9), node(1), Term(1));
    topology.apply(remove_node(90));
    hints.retain_known(&topology);
    assert!(
        hints.record_leader(shard(9), node(1), Term(0)),
        "hints for a removed shard are dropped"
    );
}

#[test]
fn peer_at_own_address_is_not_a_redirect_target() {
    let mut topology = topology_with_leaders();
    topology.apply(Change::SetAddress { node: node(4), address: address("10.0.0.1", 7001) });
    let no_hints = LeaderHints::default();
    assert_eq!(route_on_node(&topology, &no_hints, 4, 0, false, false), "unknown");
}

#[test]
fn redirect_uses_preferred_endpoint() {
    let mut topology = topology_with_leaders();
    let with_hostname = crate::Address {
        hostname: Some("h1.example".into()),
        tls_port: 7101,
        ..address("10.0.0.1", 7001)
    };
    topology.apply(Change::SetAddress { node: node(1), address: with_hostname });
    let no_hints = LeaderHints::default();
    let table = [
        (EndpointType::Ip, false, "MOVED 0 10.0.0.1:7001"),
        (EndpointType::Ip, true, "MOVED 0 10.0.0.1:7101"),
        (EndpointType::Hostname, false, "MOVED 0 h1.example:7001"),
        (EndpointType::UnknownEndpoint, false, "MOVED 0 :7001"),
    ];
    for (preferred, tls, expected) in table {
        let routing = Routing::new(&topology, &no_hints, node(2), preferred, tls);
        assert_eq!(format_route(&routing, 0, true, false), expected);
    }
    let routing = Routing::new(&topology, &no_hints, node(1), EndpointType::Hostname, false);
    assert_eq!(format_route(&routing, 12182, true, false), "MOVED 12182 ?:7003");
}

proptest! {
    /// Holds for any combination of recorded leaders and hints.
    #[test]
    fn node_never_redirects_to_itself(
        recorded in prop::collection::vec((1_u8..=3, 1_u8..=9, 0_u64..9), 0..12),
        hinted in prop::collection::vec((1_u8..=3, prop::option::of(1_u8..=9), 0_u64..9), 0..12),
        myself in 1_u8..=9,
        number in 0_u16..16384,
        is_leader: bool,
        readonly: bool,
    ) {
        let mut topology = nine_node_topology();
        for (number, leader, term) in recorded {
            topology.apply(Change::SetLeader { shard: shard(number), node: node(leader), term: Term(term) });
        }
        let mut hints = LeaderHints::default();
        for (number, leader, term) in hinted {
            match leader {
                Some(leader) => hints.record_leader(shard(number), node(leader), Term(term)),
                None => hints.record_no_leader(shard(number), Term(term)),
            };
        }
        let routing = Routing::new(&topology, &hints, node(myself), EndpointType::Ip, false);
        if let Route::Moved { port, .. } = routing.route(slot(number), is_leader, readonly) {
            prop_assert_ne!(port, 7000 + u16::from(myself));
        }
    }
}
