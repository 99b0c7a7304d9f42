//! The representation of a large sorted set: members indexed by hash, and a tree that orders them.

use alloc::boxed::Box;

use super::members::Members;
use super::tree::{self, SortKey, Tree};
use super::{RemovedMembers, Repr};
use crate::types::KeyHasher;

/// A set that shrinks from a much larger size to at most this many members is rebuilt to release
/// memory.
const REBUILD_LEN_MAX: usize = 256;

#[derive(Clone, Debug)]
pub struct LargeSortedSet {
    pub members: Members,
    pub tree: Tree,
}

impl LargeSortedSet {
    /// An empty set that hashes its members by `hasher`.
    pub fn new(hasher: KeyHasher) -> Box<Self> {
        Box::new(LargeSortedSet { members: Members::new(hasher), tree: Tree::default() })
    }

    /// Inserts a member or updates its score. Returns the old score.
    pub fn insert(&mut self, sort_key: &SortKey<'_>) -> Option<f64> {
        let LargeSortedSet { members, tree } = self;
        let SortKey { score, member } = *sort_key;
        let Some(id) = members.find(member) else {
            let id = members.insert(member, score);
            tree.insert(sort_key, id, members);
            return None;
        };
        let old = members.score(id);
        if old != score {
            tree.remove(&SortKey { score: old, member }, members);
            members.set_score(id, score);
            tree.insert(sort_key, id, members);
        }
        Some(old)
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let id = self.members.find(member)?;
        let score = self.members.score(id);
        self.tree.remove(&SortKey { score, member }, &self.members);
        self.members.remove(id);
        drop(self.rebuild_if_sparse());
        Some(score)
    }

    /// Removes the members of ranks `first..end`. At least one member must remain.
    pub fn remove_ranks(&mut self, first: usize, end: usize) -> RemovedMembers {
        let count = end - first;
        // A rebuild copies only the members that remain in the tree.
        if !self.is_sparse_with(self.tree.len() - count) {
            self.tree.ascend(first).take(count).for_each(|element| self.members.remove(element.id));
        }
        let nodes = self.tree.remove_ranks(first, end);
        let old_storage = self.rebuild_if_sparse();
        let tree_allocations = if nodes.is_empty() { 0 } else { tree::allocation_count(count) };
        let allocations =
            tree_allocations + old_storage.as_ref().map_or(0, |large| large.allocation_count());
        RemovedMembers {
            len: count,
            allocations,
            _nodes: nodes,
            _storage: old_storage.map(Repr::Large),
        }
    }

    /// Rebuilds the set if it has shrunk far below its peak size, and returns the old storage.
    fn rebuild_if_sparse(&mut self) -> Option<Box<LargeSortedSet>> {
        if !self.is_sparse_with(self.tree.len()) {
            return None;
        }
        let mut rebuilt = LargeSortedSet::new(self.members.hasher().clone());
        for element in self.tree.ascend(0) {
            let member = self.members.bytes(element.id);
            rebuilt.insert(&SortKey { score: element.score, member });
        }
        core::mem::swap(self, &mut rebuilt);
        Some(rebuilt)
    }

    fn is_sparse_with(&self, len: usize) -> bool {
        len <= REBUILD_LEN_MAX && self.members.record_count() >= 16 * REBUILD_LEN_MAX
    }

    pub fn allocation_count(&self) -> usize {
        tree::allocation_count(self.tree.len()) + self.members.allocation_count()
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<LargeSortedSet>()
            + self.members.memory_bytes()
            + Tree::estimate_bytes(self.members.len())
    }
}
