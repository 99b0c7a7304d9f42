//! Tests of standby sites: their nodes, a switch, a promotion, and migrations.

use alloc::format;
use alloc::vec::Vec;

use super::apply::{advance_migration, begin_step, move_step, set_leader, settle, start_migration};
use super::{address, describe, job, nine_node_topology, node, range, remove_node, shard};
use crate::migration::{LocalSlotState, Side, SourceAction, Step};
use crate::recovery::{Completion, Fence};
use crate::{Change, ChangeOutcome, Epoch, Node, NodeId, Site, Topology};

fn site(name: &str) -> Site {
    name.parse().expect("the name is valid")
}

fn node_in(name: &str, number: u8, shard_number: u8) -> Node {
    let address = address("10.1.0.1", 7000 + u16::from(number));
    Node { site: site(name), ..Node::new(node(number), shard(shard_number), address) }
}

#[track_caller]
fn apply(topology: &mut Topology, change: Change) {
    let outcome = topology.apply(change);
    assert!(matches!(outcome, ChangeOutcome::Applied { .. }), "{outcome:?}");
    assert_eq!(Topology::restore(&topology.snapshot()).as_ref(), Ok(&*topology));
}

#[track_caller]
fn assert_refused(topology: &mut Topology, change: Change, reason: &str) {
    let before = topology.clone();
    let message = describe(&topology.apply(change));
    assert!(message.contains(reason), "{message}");
    assert_eq!(*topology, before);
}

/// Three shards of three, with the nodes 11, 12 and 13 as their standbys in `dr`.
fn with_standbys() -> Topology {
    let mut topology = nine_node_topology();
    for number in 1..=3 {
        apply(&mut topology, set_leader(number, number, 1));
        apply(&mut topology, Change::AddNode(node_in("dr", 10 + number, number)));
    }
    topology
}

fn roles(topology: &Topology, number: u8) -> (Vec<NodeId>, Vec<NodeId>) {
    let shard = topology.shard(shard(number)).expect("the shard exists");
    (shard.members.clone(), shard.standbys.clone())
}

#[test]
fn site_names_are_plain_words() {
    for name in ["dr", "eu-west-1", "a.b_c", &"x".repeat(64)] {
        assert_eq!(site(name).as_str(), name);
    }
    for name in ["", "two words", "a\"b", "a\r\n", "é", &"x".repeat(65)] {
        assert!(name.parse::<Site>().is_err(), "{name:?}");
    }
}

#[test]
fn a_standby_is_no_member_and_no_voter() {
    let mut topology = with_standbys();
    assert_eq!(roles(&topology, 1), ([1, 4, 7].map(node).into(), [node(11)].into()));
    assert_eq!(topology.voters(), nine_node_topology().voters());
    assert_refused(&mut topology, Change::SetVoters { voters: [node(11)].into() }, "voter");
    assert_refused(&mut topology, Change::AddShard(node_in("dr", 14, 4)), "in the primary site");

    apply(&mut topology, remove_node(11));
    assert_eq!(roles(&topology, 1).1, []);
}

#[test]
fn the_number_of_sites_is_limited() {
    let mut topology = with_standbys();
    apply(&mut topology, Change::AddNode(node_in("third", 14, 1)));
    apply(&mut topology, Change::AddNode(node_in("fourth", 15, 1)));
    assert_refused(&mut topology, Change::AddNode(node_in("fifth", 16, 1)), "4 sites");
    apply(&mut topology, Change::AddNode(node_in("fourth", 16, 2)));
}

#[test]
fn a_switch_exchanges_the_roles_and_can_be_repeated() {
    let mut topology = with_standbys();
    apply(&mut topology, Change::SwitchSite(site("dr")));
    assert_eq!(roles(&topology, 2), ([node(12)].into(), [2, 5, 8].map(node).into()));
    assert_eq!(topology.voters(), [11, 12, 13].map(node));
    let repeated = topology.apply(Change::SwitchSite(site("dr")));
    assert!(!matches!(repeated, ChangeOutcome::Applied { .. } | ChangeOutcome::Rejected(_)));

    apply(&mut topology, Change::SwitchSite(Site::default()));
    assert_eq!(roles(&topology, 2), roles(&with_standbys(), 2));
}

#[test]
fn a_switch_needs_a_node_of_every_shard() {
    let mut topology = with_standbys();
    assert_refused(&mut topology, Change::SwitchSite(site("other")), "no node in site other");
    apply(&mut topology, remove_node(12));
    let reason = format!("shard {} has no node in site dr", shard(2));
    assert_refused(&mut topology, Change::SwitchSite(site("dr")), &reason);
}

#[test]
fn a_shard_cannot_be_left_with_standbys_only() {
    let mut topology = nine_node_topology();
    apply(&mut topology, Change::AddShard(node_in("main", 10, 4)));
    apply(&mut topology, set_leader(4, 10, 1));
    apply(&mut topology, Change::AddNode(node_in("dr", 14, 4)));
    assert_refused(&mut topology, remove_node(10), "standbys first");
    apply(&mut topology, remove_node(14));
    apply(&mut topology, remove_node(10));
}

#[test]
fn a_promotion_continues_with_the_standbys() {
    let mut topology = with_standbys();
    let owners = (1..=3).map(|it| (shard(it), topology.slots_of(shard(it)))).collect();
    let fence = Fence { generation: 1, lost: (1..=9).map(node).collect() };
    let completion =
        Completion { fence, epoch: Epoch(99), owners, promoted_site: Some(site("dr")) };
    apply(&mut topology, Change::Recover { completion, at_ms: 1 });

    assert_eq!(*topology.primary_site(), site("dr"));
    assert_eq!(roles(&topology, 3), ([node(13)].into(), Vec::new()));
    assert_eq!(topology.voters(), [11, 12, 13].map(node));
}

#[test]
fn a_source_retains_moved_keys_only_for_standbys_of_the_target() {
    for (mut topology, has_standbys) in [(with_standbys(), true), (nine_node_topology(), false)] {
        apply(&mut topology, start_migration(1, &[range(0, 9)], 1, 2));
        apply(&mut topology, advance_migration(1, begin_step(1)));
        apply(&mut topology, advance_migration(1, move_step(1)));
        apply(&mut topology, settle(1, Side::Target));
        let action = |topology: &Topology, local| {
            topology.migration(job(1)).expect("the job exists").source_action(local, false)
        };
        if has_standbys {
            assert_refused(&mut topology, start_migration(2, &[range(0, 0)], 2, 1), "site release");
            assert_eq!(action(&topology, LocalSlotState::Sealed(1)), SourceAction::Retain);
            assert_eq!(action(&topology, LocalSlotState::Retained(1)), SourceAction::Wait);
            apply(&mut topology, advance_migration(1, Step::Release));
            assert_eq!(action(&topology, LocalSlotState::Retained(1)), SourceAction::Drop);
        }
        assert_eq!(action(&topology, LocalSlotState::Sealed(1)), SourceAction::Drop);
    }
}
