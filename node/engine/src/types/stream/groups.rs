//! The consumer groups of a stream, and their references to its entries.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use super::claim_order::ClaimOrder;
use super::{Group, Stream, StreamId};
use crate::types::size::extrapolated_sum;

/// How deleting stream entries treats references in consumer groups' pending entries lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReferencePolicy {
    /// `KEEPREF`: the references remain.
    #[default]
    Keep,
    /// `DELREF`: the references are deleted too.
    Delete,
    /// `ACKED`: only entries that all groups have read and acknowledged are deleted.
    Acknowledged,
}

/// Groups by name. Takes a single word for the common stream without groups.
#[derive(Clone, Debug, Default)]
#[allow(clippy::box_collection, reason = "an absent map takes one word instead of three")]
pub(super) struct Groups(Option<Box<BTreeMap<Box<[u8]>, Group>>>);

impl Groups {
    pub fn memory_bytes(&self) -> usize {
        let Some(groups) = &self.0 else { return 0 };
        extrapolated_sum(groups.iter().map(|(name, group)| name.len() + group.memory_bytes()))
            + 2 * groups.len() * size_of::<(Box<[u8]>, Group)>()
    }
}

impl Stream {
    pub fn has_groups(&self) -> bool {
        self.groups.0.is_some()
    }

    pub fn group_count(&self) -> usize {
        self.groups.0.as_ref().map_or(0, |groups| groups.len())
    }

    /// The groups, in the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        let groups = self.groups.0.iter().flat_map(|groups| groups.iter());
        groups.map(|(name, group)| (&**name, group))
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.0.as_ref()?.get(name)
    }

    pub fn group_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        self.groups.0.as_mut()?.get_mut(name)
    }

    /// Discards every group's claim order, so that it is rebuilt on demand.
    pub(super) fn reset_claim_orders(&mut self) {
        let groups = self.groups.0.iter_mut().flat_map(|groups| groups.values_mut());
        groups.for_each(|group| group.set_claim_order(ClaimOrder::default()));
    }

    /// Adds a group. Returns false without changes if the name is taken.
    pub fn add_group(&mut self, name: &[u8], group: Group) -> bool {
        let groups = self.groups.0.get_or_insert_default();
        if groups.contains_key(name) {
            return false;
        }
        groups.insert(name.into(), group);
        true
    }

    /// Removes the group with this name, and returns it.
    pub fn remove_group(&mut self, name: &[u8]) -> Option<Group> {
        let groups = self.groups.0.as_mut()?;
        let found = groups.remove(name);
        if groups.is_empty() {
            self.groups.0 = None;
        }
        found
    }

    /// Returns whether any group has not yet read or not yet acknowledged this entry.
    pub fn is_referenced(&self, id: StreamId) -> bool {
        self.groups().any(|(_, group)| group.last_id < id || group.pending().contains_key(&id))
    }

    /// Removes an entry from every group's PEL. Returns whether it was pending in any.
    pub fn acknowledge_in_all_groups(&mut self, id: StreamId) -> bool {
        let groups = self.groups.0.iter_mut().flat_map(|groups| groups.values_mut());
        groups.map(|group| group.acknowledge(id)).filter(|&was_pending| was_pending).count() > 0
    }
}
