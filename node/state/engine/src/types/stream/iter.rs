//! Forward and backward iterators over a range of stream entries.

use triomphe::Arc;

use super::StreamId;
use super::node::{Entry, Node};
use crate::types::cow_map::{CowMap, Range};

/// Iterates in ascending order of ID.
pub type Forwards<'a> = Cursor<'a, false>;
/// Iterates in descending order of ID.
pub type Backwards<'a> = Cursor<'a, true>;

/// An iterator over the entries in `start..=end` that were not deleted.
#[derive(Clone, Debug)]
pub struct Cursor<'a, const IS_REVERSED: bool> {
    nodes: Range<'a, StreamId, Arc<Node>>,
    /// The current node with its master ID, and the offset between its read and unread entries.
    current: Option<(StreamId, &'a Node, usize)>,
    start: StreamId,
    end: StreamId,
}

impl<'a, const IS_REVERSED: bool> Cursor<'a, IS_REVERSED> {
    pub(super) fn new(
        nodes: &'a CowMap<StreamId, Arc<Node>>,
        start: StreamId,
        end: StreamId,
    ) -> Self {
        let from = nodes.range(..=start).next_back().map_or(start, |(&master, _)| master);
        Cursor { nodes: nodes.range(from..=end), current: None, start, end }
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
