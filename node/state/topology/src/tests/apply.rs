//! Tests of the topology state machine: scenarios, rejections and invariants. Nodes, shards and
//! migration jobs are identified by small numbers.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use proptest::prelude::*;

use super::{
    address, describe, job, nine_node_plan, nine_node_topology, node, range, remove_node, shard,
};
use crate::migration::{MigrationSpec, Phase, Side, Step};
use crate::recovery::{Completion, Fence};
use crate::{
    ByteString, Change, ChangeOutcome, Epoch, FINISHED_JOBS_MAX, Functions, Node, Plan,
    REMOVED_USERS_MAX, ShardId, Slot, SlotRange, Term, Topology, USERS_BYTES_MAX, UserChange,
};

fn owner(topology: &Topology, number: u16) -> Option<ShardId> {
    topology.shard_of(Slot::new(number).expect("the slot number is in range")).map(|shard| shard.id)
}

fn spec(number: u8, slots: &[SlotRange], from: u8, to: u8) -> MigrationSpec {
    MigrationSpec { id: job(number), slots: slots.to_vec(), from: shard(from), to: shard(to) }
}

pub(super) fn start_migration(number: u8, slots: &[SlotRange], from: u8, to: u8) -> Change {
    Change::StartMigrations { specs: vec![spec(number, slots, from, to)], at_ms: 1 }
}

pub(super) fn advance_migration(number: u8, step: Step) -> Change {
    Change::AdvanceMigration { id: job(number), step, at_ms: 2 }
}

pub(super) fn begin_step(attempt: u32) -> Step {
    Step::Begin { attempt, leader_token: 7, reason: String::new() }
}

pub(super) fn move_step(attempt: u32) -> Step {
    Step::Move { attempt, keys: 3, bytes: 4 }
}

fn cancel_step() -> Step {
    Step::Cancel { reason: String::new() }
}

/// Reports that one side of migration `number` has cleaned up.
pub(super) fn settle(number: u8, side: Side) -> Change {
    Change::SettleMigration { id: job(number), side }
}

pub(super) fn set_leader(number: u8, leader: u8, term: u64) -> Change {
    Change::SetLeader { shard: shard(number), node: node(leader), term: Term(term) }
}

#[test]
fn form_applies_plan_once() {
    let mut topology = Topology::unformed();
    assert_eq!(describe(&topology.apply(set_leader(1, 1, 1))), "the cluster is not formed yet");
    let plan = nine_node_plan();
    let outcome = topology.apply(Change::form(&plan));
    assert_eq!(outcome, ChangeOutcome::Applied { epoch: Epoch(3) });
    assert_eq!(topology.cluster_id(), Some(plan.cluster_id));
    assert_eq!(topology.slots_of(shard(2)), [range(5461, 10922)]);
    assert_eq!(topology.shard_of_node(node(5)).map(|owner| owner.id), Some(shard(2)));
    assert_eq!(topology.node_by_raft_id(node(5).raft_id()).map(|found| found.id), Some(node(5)));
    assert_eq!(topology.node_by_raft_id(5), None);
    assert_eq!(topology.apply(Change::form(&plan)), ChangeOutcome::Unchanged);
    let other = Plan { cluster_id: crate::ClusterId::new([8; 20]), ..plan };
    assert_eq!(describe(&topology.apply(Change::form(&other))), "the cluster is already formed");
    let mut invalid = nine_node_plan();
    invalid.nodes.clear();
    let outcome_if_invalid = Topology::unformed().apply(Change::form(&invalid));
    assert_eq!(describe(&outcome_if_invalid), "the plan has no nodes");
}

#[test]
fn only_a_newer_term_changes_the_leader() {
    let mut topology = nine_node_topology();
    let epoch = |outcome| match outcome {
        ChangeOutcome::Applied { epoch } => Some(epoch.0),
        _ => None,
    };
    assert_eq!(epoch(topology.apply(set_leader(1, 4, 2))), Some(4));
    assert_eq!(topology.apply(set_leader(1, 4, 2)), ChangeOutcome::Unchanged);
    assert_eq!(topology.apply(set_leader(1, 1, 1)), ChangeOutcome::Unchanged);
    assert_eq!(
        describe(&topology.apply(set_leader(1, 1, 2))),
        format!("node {} is already the leader of shard {} in term 2", node(4), shard(1))
    );
    assert_eq!(
        epoch(topology.apply(set_leader(1, 4, 3))),
        Some(4),
        "reelection does not advance the epoch"
    );
    assert_eq!(epoch(topology.apply(set_leader(1, 7, 4))), Some(5));
    let recorded = topology.shard(shard(1)).expect("the shard exists");
    assert_eq!(
        (recorded.leader, recorded.term, recorded.config_epoch),
        (Some(node(7)), Term(4), Epoch(5))
    );
    assert_eq!(
        describe(&topology.apply(set_leader(1, 2, 9))),
        format!("node {} is not a member of shard {}", node(2), shard(1))
    );
    topology.apply(remove_node(7));
    let recorded = topology.shard(shard(1)).expect("the shard exists");
    assert_eq!((recorded.leader, recorded.term), (None, Term(4)));
}

#[test]
fn nodes_and_shards_are_added_updated_and_removed() {
    let mut topology = nine_node_topology();
    topology.apply(set_leader(1, 1, 1));
    let new_node = |number, shard_number| {
        Node::new(node(number), shard(shard_number), address("10.0.0.9", 7050))
    };
    let mut colliding_id = *node(1).as_bytes();
    colliding_id[19] = 1;
    let colliding_id = crate::NodeId::new(colliding_id);
    let rejected: [(Change, String); 8] = [
        (Change::AddNode(new_node(50, 4)), format!("unknown shard {}", shard(4))),
        (Change::AddNode(new_node(1, 1)), format!("node {} is already in the cluster", node(1))),
        (
            Change::AddNode(new_node(50, 2)),
            format!("shard {} has not elected its first leader", shard(2)),
        ),
        (
            Change::AddShard(new_node(50, 1)),
            format!("shard {} is already in the cluster", shard(1)),
        ),
        (Change::AddShard(new_node(1, 4)), format!("node {} is already in the cluster", node(1))),
        (
            Change::SetAddress { node: node(50), address: address("h", 1) },
            format!("unknown node {}", node(50)),
        ),
        (
            Change::SetVoters { voters: vec![node(50)] },
            format!("the topology voter {} is not a node of the plan", node(50)),
        ),
        (
            Change::AddNode(Node::new(colliding_id, shard(1), address("h", 1))),
            format!(
                "the IDs of nodes {} and {colliding_id} start with the same 16 digits",
                node(1)
            ),
        ),
    ];
    for (change, expected) in rejected {
        let before = topology.clone();
        let message = describe(&topology.apply(change));
        assert!(message.starts_with(&expected), "{message}");
        assert_eq!(topology, before);
    }
    let accepted = [
        Change::AddNode(new_node(50, 1)),
        Change::AddShard(new_node(60, 4)),
        set_leader(4, 60, 1),
        Change::AddNode(new_node(61, 4)),
        Change::SetAddress { node: node(50), address: address("10.0.0.10", 7051) },
        Change::SetVoters { voters: vec![node(50)] },
        remove_node(50),
        remove_node(60),
        remove_node(61),
    ];
    for change in accepted {
        assert!(
            matches!(topology.apply(change.clone()), ChangeOutcome::Applied { .. }),
            "{change:?}"
        );
    }
    assert!(!topology.voters().is_empty(), "new voters are chosen");
    assert_eq!(topology.shard(shard(4)), None, "the shard is removed with its last node");
    let remove = remove_node(50);
    assert_eq!(topology.apply(remove), ChangeOutcome::Unchanged);
    assert!(topology.was_removed(node(50).raft_id()) && !topology.was_removed(node(1).raft_id()));
    let outcome = topology.apply(Change::AddNode(new_node(50, 1)));
    assert!(describe(&outcome).contains("was permanently removed from the cluster"));
}

#[test]
fn last_member_of_shard_with_slots_cannot_be_removed() {
    let mut topology = nine_node_topology();
    for number in [1, 4] {
        topology.apply(remove_node(number));
    }
    let remove = remove_node(7);
    let message = describe(&topology.apply(remove.clone()));
    let expected = format!("node {} is the last member of shard {}, which owns", node(7), shard(1));
    assert!(message.starts_with(&expected), "{message}");
    topology.apply(Change::ReleaseSlots { shard: shard(1), slots: vec![range(0, 5460)] });
    assert!(matches!(topology.apply(remove), ChangeOutcome::Applied { .. }));
    assert_eq!(topology.shards().len(), 2);
    assert_eq!(topology.slots_of(shard(3)), [range(10923, 16383)], "other shards keep their slots");
    assert_eq!(topology.assigned_slot_count(), 16384 - 5461);
    for number in [2, 5, 3, 6] {
        topology.apply(remove_node(number));
    }
    topology.apply(Change::ReleaseSlots { shard: shard(2), slots: vec![range(5461, 10922)] });
    topology.apply(remove_node(8));
    let last = describe(&topology.apply(remove_node(9)));
    assert_eq!(last, format!("node {} is the only node in the cluster", node(9)));
}

#[test]
fn only_the_first_of_concurrent_removals_from_a_shard_applies() {
    let mut topology = nine_node_topology();
    let removal = |number, remaining: [_; 2]| Change::RemoveNode {
        node: node(number),
        remaining: remaining.map(node).into(),
    };
    assert!(matches!(topology.apply(removal(1, [4, 7])), ChangeOutcome::Applied { .. }));
    let before = topology.clone();
    let rejected = ChangeOutcome::Rejected(crate::ChangeError::ConcurrentRemoval(shard(1)));
    assert_eq!(topology.apply(removal(4, [1, 7])), rejected);
    assert_eq!(topology.apply(removal(1, [4, 7])), ChangeOutcome::Unchanged, "a retry succeeds");
    assert_eq!(topology, before);
    assert!(matches!(topology.apply(removal(2, [5, 8])), ChangeOutcome::Applied { .. }));
}

#[test]
fn only_unowned_slots_can_be_assigned() {
    let mut topology = nine_node_topology();
    let assign = |number, slots: &[SlotRange]| Change::AssignSlots {
        shard: shard(number),
        slots: slots.into(),
    };
    assert_eq!(describe(&topology.apply(assign(2, &[]))), "no slots specified");
    let all_twice = [SlotRange::ALL, SlotRange::ALL];
    assert_eq!(
        describe(&topology.apply(assign(2, &all_twice))),
        "a slot is specified more than once"
    );
    let already_owned = format!("slot 5 is owned by shard {}", shard(1));
    assert_eq!(describe(&topology.apply(assign(2, &[range(5, 6)]))), already_owned);
    assert_eq!(topology.apply(assign(1, &[range(5, 6)])), ChangeOutcome::Unchanged);
    let release =
        |number| Change::ReleaseSlots { shard: shard(number), slots: [range(5, 6)].into() };
    let not_owned = format!("slot 5 is not owned by shard {}", shard(2));
    assert_eq!(describe(&topology.apply(release(2))), not_owned);
    topology.apply(release(1));
    assert_eq!((owner(&topology, 5), owner(&topology, 7)), (None, Some(shard(1))));
    topology.apply(assign(2, &[range(5, 6)]));
    assert_eq!(owner(&topology, 5), Some(shard(2)));
    assert_eq!(topology.epoch(), Epoch(5));
    assert_eq!(topology.shard(shard(2)).map(|owner| owner.config_epoch), Some(Epoch(5)));
}

#[test]
fn migration_transfers_ownership_atomically() {
    let mut topology = nine_node_topology();
    let slots = [range(100, 199), range(50, 50), range(200, 299)];
    topology.apply(start_migration(1, &slots, 1, 2));
    let job_slots = topology.migrations()[0].slots.clone();
    assert_eq!(job_slots, [range(50, 50), range(100, 299)], "sorted and merged");
    assert_eq!(
        topology.apply(start_migration(1, &slots, 1, 2)),
        ChangeOutcome::Unchanged,
        "a retry"
    );
    let script = [
        (advance_migration(1, move_step(1)), "is in attempt 0"),
        (advance_migration(1, begin_step(1)), "Applied"),
        (advance_migration(1, begin_step(1)), "Unchanged"),
        (settle(1, Side::Source), "has no outcome yet"),
        (advance_migration(1, begin_step(2)), "Applied"),
        (advance_migration(1, move_step(1)), "is in attempt 2"),
        (advance_migration(1, move_step(2)), "Applied"),
        (advance_migration(1, cancel_step()), "is already moved"),
        (start_migration(2, &[range(100, 100)], 2, 1), "slot 100 is part of migration"),
        (settle(1, Side::Target), "Applied"),
        (settle(1, Side::Target), "Unchanged"),
        (settle(1, Side::Source), "Applied"),
        (settle(1, Side::Source), "Unchanged"),
        (advance_migration(1, move_step(2)), "Unchanged"),
        (start_migration(1, &slots, 1, 2), "Unchanged"),
        (start_migration(1, &slots, 2, 1), "a different migration with ID"),
        (start_migration(2, &[range(100, 100)], 2, 1), "Applied"),
    ];
    for (change, expected) in script {
        let was_moved = owner(&topology, 100) == Some(shard(2));
        let message = describe(&topology.apply(change.clone()));
        assert!(message.contains(expected), "{change:?}: {message}");
        let is_moved = owner(&topology, 100) == Some(shard(2));
        assert_eq!(
            is_moved != was_moved,
            change == advance_migration(1, move_step(2)) && message.contains("Applied")
        );
    }
    assert_eq!(topology.slots_of(shard(2)), [range(50, 50), range(100, 299), range(5461, 10922)]);
    assert_eq!(topology.finished_migrations().len(), 1);
    assert_eq!(topology.epoch(), Epoch(4));
}

#[test]
fn cancelled_migration_keeps_ownership() {
    for attempts in 0..3 {
        let mut topology = nine_node_topology();
        topology.apply(start_migration(1, &[range(0, 9)], 1, 2));
        (1..=attempts).for_each(|attempt| {
            topology.apply(advance_migration(1, begin_step(attempt)));
        });
        topology.apply(advance_migration(1, cancel_step()));
        let outcome = topology.apply(advance_migration(1, move_step(attempts)));
        assert!(describe(&outcome).contains("is already cancelled"));
        assert_eq!(owner(&topology, 0), Some(shard(1)));
        assert_eq!(topology.epoch(), Epoch(3));
        assert_eq!(topology.migrations()[0].phase, Phase::Cancelled);
    }
}

/// A target without a quorum cannot clean up, and must not block other migrations of the slots.
#[test]
fn failed_target_does_not_lock_slots_of_cancelled_migration() {
    let mut topology = nine_node_topology();
    let to_other_target = start_migration(2, &[range(9, 9)], 1, 3);
    topology.apply(start_migration(1, &[range(0, 9)], 1, 2));
    topology.apply(advance_migration(1, cancel_step()));
    assert!(
        describe(&topology.apply(to_other_target.clone())).contains("slot 9 is part of migration")
    );
    topology.apply(settle(1, Side::Source));
    assert!(describe(&topology.apply(to_other_target)).contains("Applied"));
    assert_eq!(topology.migrations().len(), 2);
    assert_eq!(Topology::restore(&topology.snapshot()), Ok(topology));
}

#[test]
fn snapshot_is_valid_after_the_source_of_a_half_settled_job_is_removed() {
    let mut topology = nine_node_topology();
    for change in [
        start_migration(1, &[range(0, 9)], 1, 2),
        advance_migration(1, cancel_step()),
        settle(1, Side::Source),
        Change::ReleaseSlots { shard: shard(1), slots: vec![range(0, 5460)] },
        remove_node(1),
        remove_node(4),
        remove_node(7),
    ] {
        assert!(matches!(topology.apply(change), ChangeOutcome::Applied { .. }));
    }
    assert_eq!(topology.migrations().len(), 1, "the target has yet to discard its keys");
    assert_eq!(Topology::restore(&topology.snapshot()), Ok(topology));
}

#[test]
fn recovery_rejects_a_lost_node_with_the_raft_id_of_a_member() {
    let mut mistyped = *node(1).as_bytes();
    mistyped[19] = 1;
    let fence = Fence { generation: 1, lost: [crate::NodeId::new(mistyped)].into() };
    let completion = Completion { fence, epoch: Epoch(3), owners: Vec::new(), promoted_site: None };
    let outcome = nine_node_topology().apply(Change::Recover { completion, at_ms: 1 });
    assert!(matches!(outcome, ChangeOutcome::Rejected(_)), "{outcome:?}");
}

#[test]
fn migrations_start_atomically() {
    let mut topology = nine_node_topology();
    let before = topology.clone();
    let mut specs = vec![spec(1, &[range(0, 9)], 1, 2), spec(2, &[range(9, 20)], 1, 3)];
    let outcome = topology.apply(Change::StartMigrations { specs: specs.clone(), at_ms: 1 });
    assert!(describe(&outcome).contains("slot 9 is part of migration"));
    assert_eq!(topology, before);
    specs[1].slots = vec![range(10, 20)];
    topology.apply(Change::StartMigrations { specs, at_ms: 1 });
    assert_eq!(topology.migrations().len(), 2);
}

#[test]
fn invalid_migrations_are_rejected() {
    let mut topology = nine_node_topology();
    topology.apply(start_migration(1, &[range(0, 9)], 1, 2));
    let table = [
        (start_migration(2, &[range(20, 20)], 1, 1), "is both source and target"),
        (start_migration(2, &[range(20, 20)], 1, 5), "unknown shard"),
        (start_migration(2, &[range(20, 20)], 2, 1), "slot 20 is not owned by shard"),
        (start_migration(2, &[range(9, 20)], 1, 3), "slot 9 is part of migration"),
        (start_migration(2, &[], 1, 3), "no slots specified"),
        (advance_migration(2, begin_step(1)), "unknown migration"),
        (Change::StartMigrations { specs: vec![], at_ms: 1 }, "no slots specified"),
        (settle(2, Side::Source), "unknown migration"),
        (
            Change::ReleaseSlots { shard: shard(1), slots: vec![range(9, 9)] },
            "is part of migration",
        ),
    ];
    for (change, expected) in table {
        let before = topology.clone();
        let message = describe(&topology.apply(change.clone()));
        assert!(message.contains(expected), "{change:?}: {message}");
        assert_eq!(topology, before);
    }
}

#[test]
fn finished_job_history_is_bounded() {
    let mut topology = nine_node_topology();
    for number in 0..=FINISHED_JOBS_MAX as u8 {
        topology.apply(start_migration(number, &[range(0, 0)], 1, 2));
        topology.apply(advance_migration(number, cancel_step()));
        topology.apply(settle(number, Side::Source));
        topology.apply(settle(number, Side::Target));
    }
    assert_eq!(topology.finished_migrations().len(), FINISHED_JOBS_MAX);
    assert_eq!(topology.finished_migrations()[0].id, job(1));
}

#[test]
fn set_functions_is_compare_and_swap() {
    let mut topology = nine_node_topology();
    let set = |version, origin, text: &str| {
        let libraries = vec![ByteString(text.as_bytes().into())];
        Change::SetFunctions(Functions { version, origin: shard(origin), libraries })
    };
    let record_version =
        |number, version| Change::FollowFunctions { shard: shard(number), version };
    assert_eq!(
        describe(&topology.apply(set(2, 1, "a"))),
        "function version conflict: the current version is 0"
    );
    assert_eq!(
        describe(&topology.apply(record_version(1, 1))),
        "function version conflict: the current version is 0"
    );
    assert!(describe(&topology.apply(set(1, 9, "a"))).contains("unknown shard"));
    assert_eq!(topology.apply(set(1, 1, "a")), ChangeOutcome::Applied { epoch: Epoch(3) });
    // An identical retry succeeds; any other change with the same version conflicts.
    assert_eq!(topology.apply(set(1, 1, "a")), ChangeOutcome::Unchanged);
    assert_eq!(
        describe(&topology.apply(set(1, 2, "a"))),
        "function version conflict: the current version is 1"
    );
    assert_eq!(
        describe(&topology.apply(set(1, 1, "b"))),
        "function version conflict: the current version is 1"
    );
    assert_eq!(topology.apply(record_version(2, 1)), ChangeOutcome::Applied { epoch: Epoch(3) });
    assert_eq!(topology.apply(record_version(2, 1)), ChangeOutcome::Unchanged);
    assert_eq!(topology.apply(set(2, 2, "b")), ChangeOutcome::Applied { epoch: Epoch(3) });
    assert_eq!(topology.apply(record_version(2, 1)), ChangeOutcome::Unchanged);
    let versions: Vec<u64> = topology.shards().iter().map(|shard| shard.function_version).collect();
    assert_eq!((topology.function_version(), versions), (2, vec![0, 1, 0]));
}

fn set_users(version: u64, set: &[(&str, &str)], removed: &[&str]) -> Change {
    let text = |text: &str| ByteString(text.into());
    let set = set.iter().map(|(name, rules)| (text(name), text(rules))).collect();
    let removed = removed.iter().map(|name| text(name)).collect();
    Change::SetUsers(UserChange { version, set, removed })
}

#[test]
fn set_users_is_compare_and_swap() {
    let mut topology = nine_node_topology();
    assert_eq!(
        describe(&topology.apply(set_users(2, &[("al", "on")], &[]))),
        "ACL version conflict: the current version is 0"
    );
    assert_eq!(
        topology.apply(set_users(1, &[("al", "on")], &[])),
        ChangeOutcome::Applied { epoch: Epoch(3) }
    );
    // An identical retry succeeds; any other change with the same version conflicts.
    assert_eq!(topology.apply(set_users(1, &[("al", "on")], &[])), ChangeOutcome::Unchanged);
    assert_eq!(
        describe(&topology.apply(set_users(1, &[("al", "off")], &[]))),
        "ACL version conflict: the current version is 1"
    );
    topology.apply(set_users(2, &[("bo", "on")], &["al", "cy"]));
    let stored = topology.users().expect("users were set");
    assert_eq!(stored.rules, [(ByteString(b"bo".into()), ByteString(b"on".into()))].into());
    assert_eq!(stored.removed, [ByteString(b"al".into()), ByteString(b"cy".into())]);
    topology.apply(set_users(3, &[("al", "on")], &[]));
    assert_eq!(topology.users().expect("users were set").removed, [ByteString(b"cy".into())]);
}

#[test]
fn user_size_and_tombstones_are_bounded() {
    let mut topology = nine_node_topology();
    let half = "x".repeat(USERS_BYTES_MAX / 2);
    topology.apply(set_users(1, &[("al", &half)], &[]));
    let before = topology.clone();
    assert!(
        describe(&topology.apply(set_users(2, &[("bo", &half)], &[]))).contains("exceed the limit")
    );
    assert_eq!(topology, before);
    let names: Vec<String> = (0..=REMOVED_USERS_MAX).map(|number| format!("{number}")).collect();
    topology.apply(set_users(2, &[], &names.iter().map(String::as_str).collect::<Vec<_>>()));
    let removed = &topology.users().expect("users were set").removed;
    assert_eq!((removed.len(), &removed[0]), (REMOVED_USERS_MAX, &ByteString(b"1".into())));

    topology.apply(set_users(3, &[("al", "on"), ("bo", "on")], &[]));
    topology.apply(set_users(4, &[], &["bo"]));
    let users = topology.users().expect("users were set");
    let text = |text: &str| ByteString(text.into());
    assert_eq!(users.entry(&text("0")), crate::UserEntry::Removed);
    assert_eq!(users.former_rules(&text("al")), None);
    assert_eq!(users.former_rules(&text("bo")).expect("its history is short"), [&text("on")]);
}

/// Generates changes over a small set of IDs, so that many of them are valid.
pub(super) fn any_change() -> impl Strategy<Value = Change> {
    let shards = || (1_u8..=5).prop_map(shard);
    let nodes = || (1_u8..=14).prop_map(node);
    let jobs = || (1_u8..=4).prop_map(job);
    let slots = || {
        let range = (0_u16..16, 0_u16..16, prop::sample::select(&[0_u16, 5455, 16300][..]))
            .prop_map(|(a, b, base)| range(base + a.min(b), base + a.max(b)));
        prop::collection::vec(range, 0..3)
    };
    let steps = (0_u8..6, 0_u32..3).prop_map(|(kind, attempt)| match kind {
        0 => begin_step(attempt),
        1 => move_step(attempt),
        2 => cancel_step(),
        3 => Step::Pause,
        4 => Step::Release,
        _ => Step::Resume,
    });
    let sides = prop::sample::select(&[Side::Source, Side::Target][..]);
    let addresses = || (0_u16..3).prop_map(|number| address("10.0.0.2", 8000 + number));
    let regions = || "main|dr".prop_map(|name| name.parse().expect("the name is valid"));
    prop_oneof![
        regions().prop_map(Change::SwitchSite),
        Just(Change::form(&nine_node_plan())),
        (nodes(), addresses()).prop_map(|(node, address)| Change::SetAddress { node, address }),
        (shards(), nodes(), 0_u64..6).prop_map(|(shard, node, term)| Change::SetLeader {
            shard,
            node,
            term: Term(term)
        }),
        (nodes(), shards(), addresses(), regions()).prop_map(|(node, shard, address, site)| {
            Change::AddNode(Node { site, ..Node::new(node, shard, address) })
        }),
        (nodes(), prop::collection::vec(nodes(), 0..2))
            .prop_map(|(node, remaining)| Change::RemoveNode { node, remaining }),
        (nodes(), shards(), addresses())
            .prop_map(|(node, shard, address)| Change::AddShard(Node::new(node, shard, address))),
        (shards(), slots()).prop_map(|(shard, slots)| Change::AssignSlots { shard, slots }),
        (shards(), slots()).prop_map(|(shard, slots)| Change::ReleaseSlots { shard, slots }),
        prop::collection::vec(nodes(), 0..4).prop_map(|voters| Change::SetVoters { voters }),
        prop::collection::vec((jobs(), slots(), shards(), shards()), 0..3).prop_map(|specs| {
            let to_spec = |(id, slots, from, to)| MigrationSpec { id, slots, from, to };
            Change::StartMigrations { specs: specs.into_iter().map(to_spec).collect(), at_ms: 1 }
        }),
        (jobs(), steps).prop_map(|(id, step)| Change::AdvanceMigration { id, step, at_ms: 2 }),
        (jobs(), sides).prop_map(|(id, side)| Change::SettleMigration { id, side }),
        (shards(), 0_u64..4, prop::collection::vec(any::<u8>(), 0..3)).prop_map(
            |(origin, version, source)| {
                let libraries = vec![ByteString(source)];
                Change::SetFunctions(Functions { version, origin, libraries })
            }
        ),
        (shards(), 0_u64..4)
            .prop_map(|(shard, version)| Change::FollowFunctions { shard, version }),
        (0_u64..4, "[ab]", "[ab]", "[ab]").prop_map(|(version, name, rules, deleted)| set_users(
            version,
            &[(&name, &rules)],
            &[&deleted]
        )),
    ]
}

proptest! {
    /// For any sequence of changes: rejected and redundant changes have no effect, epochs and terms
    /// are monotonic, config epochs are unique, a replica restored from a snapshot converges, and
    /// [`Topology::restore`] accepts the result.
    #[test]
    fn any_history_preserves_invariants(
        changes in prop::collection::vec(any_change(), 0..60),
        snapshot_at in 0_usize..60,
    ) {
        let mut topology = nine_node_topology();
        let mut restored_replica = None;
        for (index, change) in changes.into_iter().enumerate() {
            if index == snapshot_at {
                restored_replica = Some(Topology::restore(&topology.snapshot()).expect("the snapshot is valid"));
            }
            let before = topology.clone();
            let outcome = topology.apply(change.clone());
            if let Some(restored_replica) = &mut restored_replica {
                prop_assert_eq!(restored_replica.apply(change), outcome.clone());
            }
            if let ChangeOutcome::Applied { epoch } = outcome {
                prop_assert!(epoch == topology.epoch() && before != topology);
            } else {
                prop_assert_eq!(&before, &topology);
            }
            prop_assert!(topology.epoch() >= before.epoch());
            for shard in before.shards() {
                let term = topology.shard(shard.id).map_or(shard.term, |current| current.term);
                prop_assert!(term >= shard.term);
            }
        }
        let mut epochs: Vec<Epoch> = topology.shards().iter().map(|shard| shard.config_epoch).collect();
        epochs.sort_unstable();
        epochs.dedup();
        prop_assert_eq!(epochs.len(), topology.shards().len());
        let restored = Topology::restore(&topology.snapshot());
        prop_assert_eq!(restored.as_ref(), Ok(&topology));
        if let Some(restored_replica) = restored_replica {
            prop_assert_eq!(restored_replica.snapshot(), topology.snapshot());
        }
    }
}
