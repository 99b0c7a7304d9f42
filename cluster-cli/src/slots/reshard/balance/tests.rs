//! Tests of the migration planner with different costs and weights.

use proptest::prelude::*;

use super::*;
use crate::connect::diagnostics::fixture::slot_ranges;
use crate::view::{SLOT_COUNT, format_slots, slot_count};

/// Builds an owner table from `(exclusive end, owner)` runs that cover all slots.
fn owners(runs: &[(usize, usize)]) -> Owners {
    let mut owners = Vec::new();
    for (end, owner) in runs {
        owners.resize(*end, Some(*owner));
    }
    assert_eq!(owners.len(), SLOT_COUNT);
    owners
}

fn three_even_shards() -> Owners {
    owners(&[(5461, 0), (10923, 1), (SLOT_COUNT, 2)])
}

fn apply_moves(owners: &Owners, moves: &[Move]) -> Owners {
    let mut after = owners.clone();
    for Move { from, to, slots } in moves {
        for slot in slots_in(slots) {
            assert_eq!(after[slot.index()].replace(*to), Some(*from), "the source owns the slot");
        }
    }
    after
}

fn format_moves(moves: &[Move]) -> Vec<String> {
    moves
        .iter()
        .map(|migration| {
            format!("{}>{} {}", migration.from, migration.to, format_slots(&migration.slots))
        })
        .collect()
}

#[test]
fn new_shard_gets_its_share_in_few_ranges() {
    let moves = rebalance(&three_even_shards(), &[1.0; 4], &Costs::Even, 0.02);
    assert_eq!(format_moves(&moves), ["0>3 4096-5460", "1>3 5461-6826", "2>3 15019-16383"]);
}

#[test]
fn balanced_cluster_needs_no_moves() {
    assert_eq!(rebalance(&three_even_shards(), &[1.0; 3], &Costs::Even, 0.0), []);
    let slightly_off = owners(&[(5500, 0), (10923, 1), (SLOT_COUNT, 2)]);
    assert_eq!(rebalance(&slightly_off, &[1.0; 3], &Costs::Even, 0.02), []);
    assert_eq!(
        format_moves(&rebalance(&slightly_off, &[1.0; 3], &Costs::Even, 0.0)),
        ["0>1 5462-5499",]
    );
}

#[test]
fn zero_weight_empties_a_shard() {
    let moves = rebalance(&three_even_shards(), &[1.0, 0.0, 1.0], &Costs::Even, 0.02);
    let after = apply_moves(&three_even_shards(), &moves);
    assert_eq!(shard_loads(&after, 3, &Costs::Even), [8192, 0, 8192]);
    assert!(
        moves.iter().all(|migration| migration.from == 1 && migration.slots.len() == 1),
        "{moves:?}"
    );
}

#[test]
fn empty_slots_are_spread_evenly_when_balancing_by_keys() {
    let zero_costs = Costs::measured(vec![0; SLOT_COUNT]);
    let moves = rebalance(&three_even_shards(), &[1.0, 0.0, 1.0], &zero_costs, 0.02);
    let after = shard_loads(&apply_moves(&three_even_shards(), &moves), 3, &Costs::Even);
    assert!(after[1] == 0 && (after[0] - after[2]).abs() < 8192 / 50, "{after:?}");
}

#[test]
fn costliest_slots_move_first() {
    let mut costs = vec![10; SLOT_COUNT];
    costs[..4].fill(30_000);
    let halves = owners(&[(8192, 0), (SLOT_COUNT, 1)]);
    let moves = rebalance(&halves, &[1.0; 2], &Costs::measured(costs), 0.02);
    assert_eq!(moves.len(), 1);
    assert_eq!(slot_count(&moves[0].slots), 2, "{moves:?}");
}

#[test]
fn one_slot_hotter_than_a_share_is_left_alone() {
    let mut costs = vec![1; SLOT_COUNT];
    costs[7] = 10_000_000;
    let halves = owners(&[(8192, 0), (SLOT_COUNT, 1)]);
    let moves = rebalance(&halves, &[1.0; 2], &Costs::measured(costs), 0.02);
    assert!(
        moves.iter().all(|migration| slots_in(&migration.slots).all(|slot| slot.number() != 7))
    );
}

#[test]
fn slots_are_taken_in_proportion() {
    let moves = move_count(&three_even_shards(), 3, &[0, 1], 2, 101);
    assert_eq!(
        moves.iter().map(|migration| slot_count(&migration.slots)).collect::<Vec<_>>(),
        [50, 51]
    );
    let all = move_count(&three_even_shards(), 3, &[0], 2, 5461);
    assert_eq!(format_moves(&all), ["0>2 0-5460"]);
}

#[test]
fn explicit_slots_move_from_their_owners() {
    let moves = move_slots(&three_even_shards(), &slot_ranges(&[(5460, 5461), (16383, 16383)]), 2);
    assert_eq!(format_moves(&moves), ["0>2 5460", "1>2 5461"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// For any initial layout, every shard ends up with its share, and only surplus slots move.
    #[test]
    fn rebalance_moves_the_minimum_number_of_slots(
        cuts in prop::collection::vec((0..SLOT_COUNT, 0..5_usize), 0..40),
        weights in prop::collection::vec(0..4_u8, 5),
    ) {
        let weights: Vec<f64> = weights.into_iter().map(f64::from).collect();
        prop_assume!(weights.iter().sum::<f64>() > 0.0);
        let mut cuts = cuts;
        cuts.sort_unstable();
        cuts.push((SLOT_COUNT, 4));
        let before = owners(&cuts);
        let moves = rebalance(&before, &weights, &Costs::Even, 0.0);
        let loads_before = shard_loads(&before, 5, &Costs::Even);
        let loads_after = shard_loads(&apply_moves(&before, &moves), 5, &Costs::Even);
        for (index, load) in loads_after.iter().enumerate() {
            let share = SLOT_COUNT as f64 * weights[index] / weights.iter().sum::<f64>();
            prop_assert!((*load as f64 - share).abs() <= 1.0, "{loads_after:?} for {weights:?}");
        }
        let moved: i64 = moves.iter().map(|migration| slot_count(&migration.slots) as i64).sum();
        let surplus: i64 = loads_before.iter().zip(&loads_after).map(|(loads_before, loads_after)| (loads_before - loads_after).max(0)).sum();
        prop_assert_eq!(moved, surplus);
    }
}
