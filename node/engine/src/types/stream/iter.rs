//! Forward and backward iterators over a range of stream entries.

use alloc::collections::btree_map::{BTreeMap, Range};

use triomphe::Arc;

use super::StreamId;
use super::node::{Entry, Node};

/// The entries of a range that were not deleted, in ascending order of their ids.
#[derive(Clone, Debug)]
pub struct Forwards<'a> {
    nodes: Range<'a, StreamId, Arc<Node>>,
    /// The current node's master ID (its key in the map), the node, and the offset of its next
    /// entry.
    current: Option<(StreamId, &'a Node, usize)>,
    start: StreamId,
    end: StreamId,
}

/// The entries of a range that were not deleted, in descending order of their ids.
#[derive(Clone, Debug)]
pub struct Backwards<'a> {
    nodes: Range<'a, StreamId, Arc<Node>>,
    /// The current node's master ID, the node, and the end offset of its next entry.
    current: Option<(StreamId, &'a Node, usize)>,
    start: StreamId,
    end: StreamId,
}

/// The nodes that can hold entries of a range, both ends included.
fn nodes_in_range(
    nodes: &BTreeMap<StreamId, Arc<Node>>,
    start: StreamId,
    end: StreamId,
) -> Range<'_, StreamId, Arc<Node>> {
    let from = nodes.range(..=start).next_back().map_or(start, |(&master, _)| master);
    // `BTreeMap::range` panics if the end precedes the start.
    nodes.range(from..=end.max(from))
}

impl<'a> Forwards<'a> {
    pub(super) fn new(
        nodes: &'a BTreeMap<StreamId, Arc<Node>>,
        start: StreamId,
        end: StreamId,
    ) -> Self {
        Forwards { nodes: nodes_in_range(nodes, start, end), current: None, start, end }
    }
}

impl<'a> Backwards<'a> {
    pub(super) fn new(
        nodes: &'a BTreeMap<StreamId, Arc<Node>>,
        start: StreamId,
        end: StreamId,
    ) -> Self {
        Backwards { nodes: nodes_in_range(nodes, start, end), current: None, start, end }
    }
}

impl<'a> Iterator for Forwards<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            let Some((master, node, offset)) =
                self.current.filter(|(_, node, offset)| *offset < node.end_offset())
            else {
                let (&master, node) = self.nodes.next()?;
                self.current = Some((master, node, node.start_offset()));
                continue;
            };
            let (entry, next) = node.read(master, offset);
            if entry.id > self.end && !entry.is_deleted() {
                return None;
            }
            self.current = Some((master, node, next));
            if entry.id >= self.start && !entry.is_deleted() {
                return Some(entry);
            }
        }
    }
}

impl<'a> Iterator for Backwards<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            let Some((master, node, offset)) =
                self.current.filter(|(_, node, offset)| *offset > node.start_offset())
            else {
                let (&master, node) = self.nodes.next_back()?;
                self.current = Some((master, node, node.end_offset()));
                continue;
            };
            let offset = node.previous_offset(offset);
            let (entry, _) = node.read(master, offset);
            if entry.id < self.start && !entry.is_deleted() {
                return None;
            }
            self.current = Some((master, node, offset));
            if entry.id <= self.end && !entry.is_deleted() {
                return Some(entry);
            }
        }
    }
}
