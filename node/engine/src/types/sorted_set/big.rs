//! The representation of a large sorted set: members indexed by hash, and a tree that orders them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::members::Members;
use super::tree::{self, Node, Position, Tree};
use crate::keyspace::KeyHasher;

/// A set that shrinks from a much larger size to at most this many members is rebuilt to release
/// memory.
const FEW: usize = 256;

#[derive(Clone, Debug)]
pub struct Big {
    pub members: Members,
    pub tree: Tree,
}

/// Allocations that became unused when members were removed.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// Removed tree nodes.
    _nodes: Vec<Node>,
    /// The old storage, if the set was rebuilt.
    _outgrown: Option<Box<Big>>,
    pieces: usize,
}

impl Leftovers {
    pub fn pieces(&self) -> usize {
        self.pieces
    }
}

impl Big {
    /// An empty set that hashes its members by `hasher`.
    pub fn new(hasher: KeyHasher) -> Box<Self> {
        Box::new(Big { members: Members::new(hasher), tree: Tree::default() })
    }

    /// See [`super::SortedSet::snapshot_copy`].
    pub fn image(&self) -> Box<Self> {
        Box::new(Big { members: self.members.image(), tree: self.tree.clone() })
    }

    /// Inserts a member or updates its score. Returns the old score.
    pub fn insert(&mut self, position: &Position<'_>) -> Option<f64> {
        let Big { members, tree } = self;
        let Position { score, member } = *position;
        let Some(id) = members.find(member) else {
            let id = members.insert(member, score);
            tree.insert(position, id, members);
            return None;
        };
        let old = members.score(id);
        if old != score {
            tree.remove(&Position { score: old, member }, members);
            members.set_score(id, score);
            tree.insert(position, id, members);
        }
        Some(old)
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let id = self.members.find(member)?;
        let score = self.members.score(id);
        self.tree.remove(&Position { score, member }, &self.members);
        self.members.remove(id);
        drop(self.pack_few());
        Some(score)
    }

    /// Removes the members of ranks `first..end`. At least one member must remain.
    pub fn remove_ranks(&mut self, first: usize, end: usize) -> Leftovers {
        let count = end - first;
        let ids: Vec<_> = self.tree.ascend(first).take(count).map(|element| element.id).collect();
        let nodes = self.tree.remove_ranks(first, end);
        ids.into_iter().for_each(|id| self.members.remove(id));
        let outgrown = self.pack_few();
        let in_order = if nodes.is_empty() { 0 } else { tree::pieces(count) };
        let pieces = in_order + outgrown.as_ref().map_or(0, |big| big.pieces());
        Leftovers { _nodes: nodes, _outgrown: outgrown, pieces }
    }

    /// Rebuilds the set if it has shrunk far below its peak size, and returns the old storage.
    fn pack_few(&mut self) -> Option<Box<Big>> {
        let len = self.tree.len();
        if len > FEW || self.members.places() < 16 * FEW {
            return None;
        }
        let mut few = Big::new(self.members.hasher().clone());
        for element in self.tree.ascend(0) {
            let member = self.members.bytes(element.id);
            few.insert(&Position { score: element.score, member });
        }
        core::mem::swap(self, &mut few);
        Some(few)
    }

    /// Estimates the number of allocations.
    pub fn pieces(&self) -> usize {
        tree::pieces(self.tree.len()) + self.members.pieces()
    }

    /// Approximate size in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Big>() + self.members.memory_bytes() + self.tree.memory_bytes()
    }
}
