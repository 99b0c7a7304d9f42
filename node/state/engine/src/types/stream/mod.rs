//! The stream type: entries ordered by ID, and the consumer groups that read them.
//!
//! ```text
//! Stream ── sorted map of nodes ── node: about a hundred entries, packed
//!        ├─ groups by name ── group ── pending entries by id
//!        │                          └─ consumers by name, each with its pending ids
//!        └─ idempotent producers by name, each with the idempotency IDs of its last entries
//! ```
//!
//! Entries are packed into [`Node`]s, keyed by their master ID (the ID of the first entry).
//! Appending touches only the last node; other operations find their node in logarithmic time and
//! scan it. A node is full when its listpack in Redis would be (`stream-node-max-bytes`,
//! `stream-node-max-entries`), because approximate trimming removes whole nodes. Node boundaries
//! are therefore replicated state, and snapshots preserve them.
//!
//! Only live entries are ordered. `XSETID` can lower the last ID below that of a deleted entry, so
//! deleted entries may have any ID, and trimming by ID can leave a node without live entries.
//!
//! An empty stream is not deleted, because its last ID and groups must persist.

mod claim_order;
mod group;
mod groups;
mod id;
mod iter;
mod node;
mod producers;
mod progress;
mod references;
mod trim;
mod varint;

#[cfg(test)]
mod tests;

pub use group::{Consumer, Group, Pending};
pub use id::StreamId;
pub use iter::{Backwards, Forwards};
pub use node::{Entry, Pairs};
pub(crate) use node::{Node, listpack_element_count};
pub use producers::Producers;
pub use references::ReferencePolicy;
pub use trim::{RemovedEntries, Threshold, TrimOptions};

use alloc::boxed::Box;
use core::ops::Bound;

use triomphe::Arc;

use self::groups::Groups;
use super::CowMap;
use super::packed::Element;
use crate::settings::Settings;

/// Maximum size in bytes of one entry's fields and values, and of a node.
pub const ENTRY_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub struct StreamLimits {
    bytes: u64,
    entries: u64,
}

impl StreamLimits {
    /// Reads the limits from the settings, where 0 means unlimited.
    pub fn new(settings: &Settings) -> Self {
        let bytes_max = ENTRY_BYTES_MAX.min(settings.packed_bytes_max as u64);
        let bytes = match settings.stream_node_bytes {
            0 => bytes_max,
            bytes => bytes.min(bytes_max),
        };
        let entries = match settings.stream_node_entries {
            0 => u64::MAX,
            entries => entries,
        };
        StreamLimits { bytes, entries }
    }

    fn are_reached_by(self, node: &Node, added_bytes: u64) -> bool {
        node.listpack_bytes() + added_bytes >= self.bytes
            || node.live_count() + node.deleted_count() >= self.entries
    }
}

#[derive(Clone, Debug, Default)]
pub struct Stream {
    nodes: CowMap<StreamId, Arc<Node>>,
    len: u64,
    last_id: StreamId,
    first_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    /// Heap memory used by all node buffers.
    node_bytes: usize,
    /// The sum of [`Node::listpack_bytes`].
    listpack_bytes: u64,
    groups: Groups,
    /// `None` while equal to the default.
    producers: Option<Box<Producers>>,
}

impl Stream {
    #[inline]
    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the greatest ID ever assigned, or the one set by `XSETID`.
    #[inline]
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The id of the first entry, `0-0` if there is none.
    pub fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// The greatest id of an entry that was deleted, not trimmed; `0-0` if none was.
    pub fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// How many entries were ever added.
    pub fn entries_added(&self) -> u64 {
        self.entries_added
    }

    /// How many nodes the entries are packed into.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Estimates the heap memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        // The nodes of a B-tree are typically two thirds full.
        let map = self.nodes.len() * size_of::<(StreamId, Node)>() * 3 / 2;
        self.node_bytes + map + self.metadata_bytes()
    }

    /// The memory of the groups and producers, which also bounds their encoding.
    pub fn metadata_bytes(&self) -> usize {
        self.groups.memory_bytes() + self.producers.as_ref().map_or(0, |all| all.memory_bytes())
    }

    /// An upper bound of the size of the RDB encoding.
    pub fn encoded_bytes(&self) -> usize {
        // A master ID and two lengths precede each node. The stream's IDs and counters follow.
        self.listpack_bytes as usize + 22 * self.nodes.len() + 128 + self.metadata_bytes()
    }

    pub fn allocation_count(&self) -> usize {
        let producers = self.producers.as_ref().map_or(0, |all| all.allocation_count());
        let groups = self.groups().map(|(_, group)| group.allocation_count()).sum::<usize>();
        self.nodes.len() + groups + producers
    }

    /// Returns the idempotent producer state, unless it is the default.
    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// Modifies the idempotent producer state.
    pub fn with_producers(&mut self, change: impl FnOnce(&mut Producers)) {
        let mut producers = self.producers.take().unwrap_or_default();
        change(&mut producers);
        self.producers = Some(producers).filter(|all| **all != Producers::default());
    }

    /// Sets the last ID. It must not be less than the ID of the last entry.
    pub fn set_last_id(&mut self, id: StreamId) {
        assert!(
            self.last_entry_id().is_none_or(|last| last <= id),
            "the last ID must not precede the last entry"
        );
        if id < self.last_id {
            // IDs of deleted entries can now be reused.
            self.reset_claim_orders();
        }
        self.last_id = id;
    }

    /// Sets how many entries were ever added.
    pub fn set_entries_added(&mut self, count: u64) {
        self.entries_added = count;
    }

    /// Sets the greatest id of an entry that was deleted.
    pub fn set_max_deleted_id(&mut self, id: StreamId) {
        self.max_deleted_id = id;
    }

    /// Appends an entry. `id` must exceed the last ID, and `bytes`, the total size of the fields
    /// and values, must be at most [`ENTRY_BYTES_MAX`].
    pub fn push<'a>(
        &mut self,
        id: StreamId,
        pairs: impl ExactSizeIterator<Item = (Element<'a>, Element<'a>)> + Clone,
        bytes: u64,
        limits: StreamLimits,
    ) {
        assert!(id > self.last_id, "stream IDs must increase");
        self.append_to_node(id, pairs, bytes, limits);
        self.len += 1;
        if self.len == 1 {
            self.first_id = id;
        }
        self.last_id = id;
        self.entries_added = self.entries_added.wrapping_add(1);
    }

    /// Appends an entry to the last node, or to a new node if that is full.
    fn append_to_node<'a>(
        &mut self,
        id: StreamId,
        pairs: impl ExactSizeIterator<Item = (Element<'a>, Element<'a>)> + Clone,
        bytes: u64,
        limits: StreamLimits,
    ) {
        // A node whose master ID is not below `id` has no live entries, and would hide the new one.
        while let Some((&master, _)) = self.nodes.last_key_value() {
            if master >= id {
                self.take_node(master);
                continue;
            }
            let is_full = self.change_node(master, |node| {
                let is_full = limits.are_reached_by(node, bytes);
                if is_full {
                    node.shrink_to_fit();
                } else {
                    node.reserve_entry(bytes as usize);
                    node.push(master, id, pairs.clone());
                }
                is_full
            });
            if !is_full {
                return;
            }
            break;
        }
        let mut node = Node::new(pairs.clone().map(|(field, _)| field));
        node.reserve_entry(bytes as usize);
        node.push(id, id, pairs);
        self.node_bytes += node.heap_bytes();
        self.listpack_bytes += node.listpack_bytes();
        self.nodes.insert(id, Arc::new(node));
    }

    /// Modifies a node and updates the totals. Copying a shared node can change its size too.
    fn change_node<T>(&mut self, master: StreamId, change: impl FnOnce(&mut Node) -> T) -> T {
        let node = self.nodes.get_mut(&master).expect("the node exists");
        self.node_bytes -= node.heap_bytes();
        self.listpack_bytes -= node.listpack_bytes();
        let result = change(Arc::make_mut(node));
        self.node_bytes += node.heap_bytes();
        self.listpack_bytes += node.listpack_bytes();
        result
    }

    fn take_node(&mut self, master: StreamId) -> Arc<Node> {
        let node = self.nodes.remove(&master).expect("the node exists");
        self.node_bytes -= node.heap_bytes();
        self.listpack_bytes -= node.listpack_bytes();
        node
    }

    /// Iterates over the nodes with their master IDs.
    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = (StreamId, &Node)> {
        self.nodes.iter().map(|(&master, node)| (master, &**node))
    }

    /// Iterates over the nodes after the one with this master ID, or over all nodes.
    pub(crate) fn nodes_after(
        &self,
        master: Option<StreamId>,
    ) -> impl Iterator<Item = (StreamId, &Node)> {
        let from = master.map_or(Bound::Unbounded, Bound::Excluded);
        self.nodes.range((from, Bound::Unbounded)).map(|(&master, node)| (master, &**node))
    }

    /// Appends a node that was loaded. Returns false and changes nothing unless `master` is greater
    /// than every master and live entry before it.
    pub(crate) fn push_node(&mut self, master: StreamId, mut node: Node) -> bool {
        let last_master = self.nodes.last_key_value().map(|(&last, _)| last);
        if last_master.max(self.last_entry_id()) >= Some(master) {
            return false;
        }
        node.shrink_to_fit();
        let is_first = self.len == 0;
        self.len += node.live_count();
        self.node_bytes += node.heap_bytes();
        self.listpack_bytes += node.listpack_bytes();
        self.nodes.insert(master, Arc::new(node));
        self.refresh_first_id(is_first);
        self.last_id = self.last_entry_id().unwrap_or(StreamId::MIN);
        true
    }

    /// Iterates over the entries with IDs in `start..=end`, ascending.
    #[inline]
    pub fn range(&self, start: StreamId, end: StreamId) -> Forwards<'_> {
        Forwards::new(&self.nodes, start, end)
    }

    /// Iterates over the entries with IDs in `start..=end`, descending.
    #[inline]
    pub fn range_backwards(&self, start: StreamId, end: StreamId) -> Backwards<'_> {
        Backwards::new(&self.nodes, start, end)
    }

    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    pub fn contains(&self, id: StreamId) -> bool {
        self.get(id).is_some()
    }

    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.range_backwards(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id)
    }

    /// Deletes the entry with this id; false if there is none.
    pub fn remove(&mut self, id: StreamId) -> bool {
        if !self.delete_entry(id) {
            return false;
        }
        self.max_deleted_id = self.max_deleted_id.max(id);
        self.refresh_first_id(id == self.first_id);
        true
    }

    /// Deletes an entry without updating `first_id` or `max_deleted_id`.
    fn delete_entry(&mut self, id: StreamId) -> bool {
        let Some((&master, node)) = self.nodes.range(..=id).next_back() else { return false };
        let Some(offset) = node.find(master, id) else { return false };
        if node.live_count() == 1 {
            self.take_node(master);
        } else {
            self.change_node(master, |node| node.delete(offset));
        }
        self.len -= 1;
        true
    }

    /// Recomputes `first_id` if the first entry may have been removed.
    fn refresh_first_id(&mut self, first_removed: bool) {
        if first_removed || self.len == 0 {
            let first = self.range(StreamId::MIN, StreamId::MAX).next();
            self.first_id = first.map_or(StreamId::MIN, |entry| entry.id);
        }
    }
}
