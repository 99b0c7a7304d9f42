//! Plans slot migrations as a pure function of slot ownership and per-slot cost.
//!
//! The plan migrates as few slots as possible. An overloaded shard gives up the costliest slots
//! that fit into the other shards' deficits. Among slots of equal cost, short ranges go first, a
//! long range is cut at one end, and a slot goes to the owner of its neighbor if possible. This
//! keeps the slot map from fragmenting.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::view::{Owners, Slot, SlotRange, SlotSet, slots_in, to_ranges};

/// The cost of each slot.
#[derive(Clone, Debug)]
pub enum Costs {
    /// Every slot costs 1.
    Even,
    /// Keys, bytes or CPU time, indexed by slot.
    Measured(Vec<u64>),
}

impl Costs {
    /// Uses measured costs plus a small base cost, because an empty slot can receive keys at any
    /// time.
    pub fn measured(mut costs: Vec<u64>) -> Self {
        let base_cost = costs.iter().sum::<u64>() / (8 * costs.len() as u64) + 1;
        costs.iter_mut().for_each(|cost| *cost += base_cost);
        Self::Measured(costs)
    }

    fn cost(&self, slot: Slot) -> i64 {
        match self {
            Self::Even => 1,
            Self::Measured(costs) => costs[slot.index()] as i64,
        }
    }
}

/// A planned migration. Shards are given by their index in the view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub from: usize,
    pub to: usize,
    pub slots: Vec<SlotRange>,
}

/// Plans the moves that give every shard its share by weight. Returns none if all shards are within
/// `tolerance` (0.02 is 2%) of their shares.
pub fn rebalance(owners: &Owners, weights: &[f64], costs: &Costs, tolerance: f64) -> Vec<Move> {
    let loads = shard_loads(owners, weights.len(), costs);
    let shares = apportion(loads.iter().sum(), weights, &loads);
    let slack = |share: i64| (share as f64 * tolerance) as i64;
    let is_within_tolerance = |(load, share): (&i64, &i64)| {
        (load - share).abs() <= slack(*share).max(1) && (*share > 0 || *load == 0)
    };
    if loads.iter().zip(&shares).all(is_within_tolerance) {
        return Vec::new();
    }
    // Measured costs never fit exactly; do not migrate many cheap slots for the last bit.
    let allowed_excess = |share: &i64| match costs {
        Costs::Even => 0,
        Costs::Measured(_) => slack(*share) / weights.len() as i64,
    };
    Planner {
        owners: owners.clone(),
        costs,
        excess: loads.iter().zip(&shares).map(|(load, share)| load - share).collect(),
        allowed_excess: shares.iter().map(allowed_excess).collect(),
        is_leaving: weights.iter().map(|weight| *weight == 0.0).collect(),
    }
    .plan()
}

/// Plans moving `count` slots to shard `to`, taken from the shards `from` in proportion to their
/// slot counts.
pub fn move_count(
    owners: &Owners,
    shard_count: usize,
    from: &[usize],
    to: usize,
    count: u16,
) -> Vec<Move> {
    let loads = shard_loads(owners, shard_count, &Costs::Even);
    let weight_of = |index| if from.contains(&index) { loads[index] as f64 } else { 0.0 };
    let weights: Vec<f64> = (0..shard_count).map(weight_of).collect();
    let mut excess = apportion(count.into(), &weights, &loads);
    excess[to] = -i64::from(count);
    Planner {
        owners: owners.clone(),
        costs: &Costs::Even,
        excess,
        allowed_excess: vec![0; shard_count],
        is_leaving: vec![false; shard_count],
    }
    .plan()
}

/// Plans moving exactly these slots to shard `to`. Skips slots that it owns and unowned ones.
pub fn move_slots(owners: &Owners, slots: &[SlotRange], to: usize) -> Vec<Move> {
    let mut after = owners.clone();
    for slot in slots_in(slots) {
        if let Some(owner) = &mut after[slot.index()] {
            *owner = to;
        }
    }
    moves_between(owners, &after)
}

/// Sums the slot costs of each shard.
fn shard_loads(owners: &Owners, shard_count: usize, costs: &Costs) -> Vec<i64> {
    let mut loads = vec![0; shard_count];
    for (slot, owner) in Slot::all().zip(owners) {
        if let Some(owner) = owner {
            loads[*owner] += costs.cost(slot);
        }
    }
    loads
}

/// Divides `total` by weight, using the largest remainder method. Ties go to the shard with the
/// highest load, so that less has to move.
fn apportion(total: i64, weights: &[f64], loads: &[i64]) -> Vec<i64> {
    let sum: f64 = weights.iter().sum();
    let exact: Vec<f64> = weights.iter().map(|weight| total as f64 * weight / sum).collect();
    let mut shares: Vec<i64> = exact.iter().map(|share| share.floor() as i64).collect();
    let mut order: Vec<usize> = (0..weights.len()).filter(|index| weights[*index] > 0.0).collect();
    order.sort_by(|left, right| {
        let remainder = |index: usize| exact[index].fract();
        remainder(*right).total_cmp(&remainder(*left)).then(loads[*right].cmp(&loads[*left]))
    });
    let unassigned = total - shares.iter().sum::<i64>();
    for index in order.iter().cycle().take(unassigned.max(0) as usize) {
        shares[*index] += 1;
    }
    shares
}

/// A greedy planner that moves slots from shards above their share to shards below it.
struct Planner<'a> {
    owners: Owners,
    costs: &'a Costs,
    /// Each shard's load above its share; negative for a deficit.
    excess: Vec<i64>,
    /// The excess that each shard may keep.
    allowed_excess: Vec<i64>,
    /// Shards with weight 0, which must give up all slots.
    is_leaving: Vec<bool>,
}

impl Planner<'_> {
    fn plan(mut self) -> Vec<Move> {
        let before = self.owners.clone();
        for from in 0..self.excess.len() {
            for slot in self.candidate_slots(from) {
                let (cost, is_leaving) = (self.costs.cost(slot), self.is_leaving[from]);
                if !is_leaving && self.excess[from] <= self.allowed_excess[from] {
                    break;
                }
                if !is_leaving && cost > self.excess[from] + self.allowed_excess[from] {
                    continue;
                }
                if let Some(to) = self.target_for(slot, is_leaving) {
                    self.owners[slot.index()] = Some(to);
                    self.excess[from] -= cost;
                    self.excess[to] += cost;
                }
            }
        }
        moves_between(&before, &self.owners)
    }

    /// Returns a shard's slots in the order in which they should be migrated.
    fn candidate_slots(&self, from: usize) -> Vec<Slot> {
        if !self.is_leaving[from] && self.excess[from] <= self.allowed_excess[from] {
            return Vec::new();
        }
        let mut ranges =
            to_ranges(Slot::all().filter(|slot| self.owners[slot.index()] == Some(from)));
        ranges.sort_by_key(|range| range.slot_count());
        let in_order = |range: SlotRange| {
            let left_owner =
                range.start().index().checked_sub(1).and_then(|index| self.owners[index]);
            let mut slots: Vec<Slot> = range.slots().collect();
            if left_owner.is_none_or(|owner| self.excess[owner] >= 0) {
                slots.reverse();
            }
            slots
        };
        let mut slots: Vec<Slot> = ranges.into_iter().flat_map(in_order).collect();
        slots.sort_by_key(|slot| Reverse(self.costs.cost(*slot)));
        slots
    }

    /// Picks the target for a slot: the owner of an adjacent slot if it has room, or else the shard
    /// with the largest deficit.
    fn target_for(&self, slot: Slot, is_forced: bool) -> Option<usize> {
        let cost = self.costs.cost(slot);
        let has_room = |index: &usize| {
            !self.is_leaving[*index] && self.excess[*index] + cost <= self.allowed_excess[*index]
        };
        let neighbors = [slot.index().checked_sub(1), Some(slot.index() + 1)].into_iter().flatten();
        let neighbors = neighbors.filter_map(|index| *self.owners.get(index)?);
        if let Some(neighbor) = neighbors.into_iter().find(has_room) {
            return Some(neighbor);
        }
        let remaining = (0..self.excess.len()).filter(|index| !self.is_leaving[*index]);
        let least_loaded = remaining.min_by_key(|index| self.excess[*index]);
        least_loaded.filter(|index| is_forced || has_room(index))
    }
}

/// Groups the slots whose owner differs into one move per pair of shards.
fn moves_between(before: &Owners, after: &Owners) -> Vec<Move> {
    let mut by_pair: BTreeMap<(usize, usize), SlotSet> = BTreeMap::new();
    for (slot, owners) in Slot::all().zip(before.iter().zip(after)) {
        if let (Some(from), Some(to)) = owners
            && from != to
        {
            by_pair.entry((*from, *to)).or_default().insert(slot);
        }
    }
    let moves = by_pair.into_iter();
    moves.map(|((from, to), slots)| Move { from, to, slots: slots.ranges().collect() }).collect()
}

#[cfg(test)]
mod tests;
