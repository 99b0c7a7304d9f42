//! The slots of each shard, in the forms that commands for all slots need.

use std::collections::BTreeMap;

use quoris_engine::{Slot, SlotSet};
use quoris_topology::{ShardId, Topology};

/// An index of one topology's slot map. Building it visits every slot, which costs far more than a
/// command such as `DBSIZE`.
pub struct Owners {
    /// The maximal ranges with one owner or none, as their first and last slot, in ascending order.
    ranges: Vec<(Slot, Slot, Option<ShardId>)>,
    slots: BTreeMap<Option<ShardId>, SlotSet>,
}

impl Owners {
    pub(super) fn of(topology: &Topology) -> Self {
        let mut ranges = Vec::<(Slot, Slot, Option<ShardId>)>::new();
        for slot in Slot::all() {
            let owner = topology.shard_of(slot).map(|shard| shard.id);
            match ranges.last_mut() {
                Some((_, last, previous)) if *previous == owner => *last = slot,
                _ => ranges.push((slot, slot, owner)),
            }
        }
        let mut slots = BTreeMap::<_, SlotSet>::new();
        for (first, last, owner) in &ranges {
            let owned = slots.entry(*owner).or_default();
            for slot in (first.number()..=last.number()).filter_map(Slot::new) {
                owned.insert(slot);
            }
        }
        Owners { ranges, slots }
    }

    /// By shard, or under `None` for those without an owner.
    pub(super) fn slots(&self) -> &BTreeMap<Option<ShardId>, SlotSet> {
        &self.slots
    }

    /// The owner of `slot`, and the last of the consecutive slots that it has from there on.
    pub(super) fn range_from(&self, slot: Slot) -> (Option<ShardId>, Slot) {
        let (_, last, owner) = self.ranges[self.ranges.partition_point(|range| range.1 < slot)];
        (owner, last)
    }

    /// Equals [`Topology::slot_bounds`].
    pub(super) fn bounds(&self, shard: ShardId) -> Vec<u32> {
        let owned = self.ranges.iter().filter(|range| range.2 == Some(shard));
        owned.flat_map(|range| [range.0, range.1]).map(|slot| slot.number().into()).collect()
    }
}
