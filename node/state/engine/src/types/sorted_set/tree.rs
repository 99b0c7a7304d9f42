//! The order of a large sorted set: a B+tree with subtree counts (an order-statistic tree).
//!
//! ```text
//!              Inner  [ child | child | child ]      per child: its least element, its element count
//!                    /        |        \
//!   Leaf [score id | score id | …]  Leaf […]  Leaf […]
//! ```
//!
//! Elements are ordered by score, then by member bytes, as in Redis's skip list. A leaf stores
//! scores next to member IDs, so most comparisons touch one cache line and no member. The counts
//! make rank and select a single descent from the root.
//!
//! The member bytes live in [`Members`], which the tree reads only to break ties.
//!
//! Clones share all nodes, and modifications copy the path to the changed node.

use alloc::vec::Vec;
use core::cmp::Ordering;

use triomphe::Arc;

use super::members::{MemberId, Members};

/// Elements per leaf, chosen to fill a 768-byte allocation.
const LEAF_MAX: usize = 62;
const FANOUT_MAX: usize = 32;

/// A score and the ID of its member.
#[derive(Clone, Copy, Debug)]
pub struct Element {
    /// The score, never NaN.
    pub score: f64,
    pub id: MemberId,
}

/// A search key: a score and the member's bytes.
#[derive(Clone, Copy, Debug)]
pub struct SortKey<'a> {
    /// The score, never NaN.
    pub score: f64,
    pub member: &'a [u8],
}

#[derive(Clone, Debug, Default)]
pub struct Tree {
    root: Node,
}

#[derive(Clone, Debug)]
pub enum Node {
    Leaf(Arc<Leaf>),
    Inner(Arc<Inner>),
}

#[derive(Clone, Debug)]
pub struct Leaf {
    len: usize,
    scores: [f64; LEAF_MAX],
    ids: [MemberId; LEAF_MAX],
}

#[derive(Clone, Debug)]
pub struct Inner {
    children: Vec<Child>,
}

#[derive(Clone, Debug)]
struct Child {
    min: Element,
    count: usize,
    node: Node,
}

impl Default for Node {
    fn default() -> Self {
        Node::Leaf(Arc::new(Leaf::empty()))
    }
}

impl Leaf {
    fn empty() -> Leaf {
        Leaf { len: 0, scores: [0.0; LEAF_MAX], ids: [MemberId::default(); LEAF_MAX] }
    }

    fn element(&self, index: usize) -> Element {
        Element { score: self.scores[index], id: self.ids[index] }
    }

    /// Returns the index of the first element that is not less than `key`.
    fn lower_bound(&self, key: &SortKey<'_>, members: &Members) -> usize {
        let below = self.scores[..self.len].partition_point(|score| *score < key.score);
        binary_search(below, self.len, |index| compare(&self.element(index), key, members).is_lt())
    }

    fn insert(&mut self, index: usize, element: Element) {
        self.scores.copy_within(index..self.len, index + 1);
        self.ids.copy_within(index..self.len, index + 1);
        self.scores[index] = element.score;
        self.ids[index] = element.id;
        self.len += 1;
    }

    fn remove_between(&mut self, first: usize, end: usize) {
        self.scores.copy_within(end..self.len, first);
        self.ids.copy_within(end..self.len, first);
        self.len -= end - first;
    }

    /// Moves the elements from `index` on into a new leaf.
    fn split_off(&mut self, index: usize) -> Leaf {
        let mut right = Leaf::empty();
        right.len = self.len - index;
        right.scores[..right.len].copy_from_slice(&self.scores[index..self.len]);
        right.ids[..right.len].copy_from_slice(&self.ids[index..self.len]);
        self.len = index;
        right
    }

    fn append(&mut self, right: &Leaf) {
        self.scores[self.len..self.len + right.len].copy_from_slice(&right.scores[..right.len]);
        self.ids[self.len..self.len + right.len].copy_from_slice(&right.ids[..right.len]);
        self.len += right.len;
    }
}

impl Node {
    fn count(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len,
            Node::Inner(inner) => inner.children.iter().map(|child| child.count).sum(),
        }
    }

    fn min_element(&self) -> Element {
        match self {
            Node::Leaf(leaf) => leaf.element(0),
            Node::Inner(inner) => inner.children[0].min,
        }
    }

    /// How many entries the node itself has: elements of a leaf, children of an inner node.
    fn width(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len,
            Node::Inner(inner) => inner.children.len(),
        }
    }

    fn is_underfull(&self) -> bool {
        match self {
            Node::Leaf(leaf) => leaf.len < LEAF_MAX / 4,
            Node::Inner(inner) => inner.children.len() < FANOUT_MAX / 4,
        }
    }

    /// Removes the elements of ranks `first..end`, leaving at least one. Emptied nodes are moved to
    /// `removed`.
    fn remove_ranks(&mut self, first: usize, end: usize, removed: &mut Vec<Node>) {
        match self {
            Node::Leaf(leaf) => Arc::make_mut(leaf).remove_between(first, end),
            Node::Inner(inner) => Arc::make_mut(inner).remove_ranks(first, end, removed),
        }
    }

    /// Inserts, and returns the right half if the node had to be split.
    fn insert(&mut self, key: &SortKey<'_>, id: MemberId, members: &Members) -> Option<Node> {
        match self {
            Node::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                let index = leaf.lower_bound(key, members);
                let element = Element { score: key.score, id };
                if leaf.len < LEAF_MAX {
                    leaf.insert(index, element);
                    return None;
                }
                // Split unevenly for ascending insertion, the common case, so that leaves stay
                // full.
                let split_index = if index == LEAF_MAX { LEAF_MAX - 4 } else { LEAF_MAX / 2 };
                let mut right = leaf.split_off(split_index);
                if index <= split_index {
                    leaf.insert(index, element)
                } else {
                    right.insert(index - split_index, element)
                }
                Some(Node::Leaf(Arc::new(right)))
            }
            Node::Inner(inner) => Arc::make_mut(inner).insert(key, id, members),
        }
    }
}

impl Inner {
    /// The child that holds, or should hold, `key`.
    fn child_index(&self, key: &SortKey<'_>, members: &Members) -> usize {
        let after = self
            .children
            .partition_point(|child| compare(&child.min, key, members) != Ordering::Greater);
        after.saturating_sub(1)
    }

    fn insert(&mut self, key: &SortKey<'_>, id: MemberId, members: &Members) -> Option<Node> {
        let index = self.child_index(key, members);
        let child = &mut self.children[index];
        let split = child.node.insert(key, id, members);
        child.min = child.node.min_element();
        let Some(right) = split else {
            child.count += 1;
            return None;
        };
        child.count = child.node.count();
        let width = self.children.len();
        if width == self.children.capacity() {
            self.children.reserve_exact(width.min(FANOUT_MAX + 1 - width));
        }
        self.children.insert(index + 1, Child::new(right));
        if self.children.len() <= FANOUT_MAX {
            return None;
        }
        let split_index =
            if index + 2 == self.children.len() { FANOUT_MAX - 2 } else { FANOUT_MAX / 2 };
        let children = self.children.split_off(split_index);
        Some(Node::Inner(Arc::new(Inner { children })))
    }

    fn remove_ranks(&mut self, first: usize, end: usize, removed: &mut Vec<Node>) {
        let (mut offset, mut emptied) = (0, 0..0);
        for (index, child) in self.children.iter_mut().enumerate() {
            let local_rank = |rank: usize| rank.clamp(offset, offset + child.count) - offset;
            let (from, to) = (local_rank(first), local_rank(end));
            offset += child.count;
            if to - from == child.count {
                emptied =
                    if emptied.is_empty() { index..index + 1 } else { emptied.start..index + 1 };
            } else if from < to {
                child.node.remove_ranks(from, to, removed);
                child.count -= to - from;
                child.min = child.node.min_element();
            }
        }
        let boundary = emptied.start;
        removed.extend(self.children.drain(emptied).map(|child| child.node));
        for index in [boundary + 1, boundary, boundary.saturating_sub(1)] {
            if index < self.children.len() {
                self.merge_if_underfull(index);
            }
        }
    }

    /// Merges an underfull child with a neighbor if they fit in one node.
    fn merge_if_underfull(&mut self, index: usize) {
        if !self.children[index].node.is_underfull() || self.children.len() == 1 {
            return;
        }
        let left = index.saturating_sub(1);
        let max_width = match self.children[left].node {
            Node::Leaf(_) => LEAF_MAX,
            Node::Inner(_) => FANOUT_MAX,
        };
        if self.children[left].node.width() + self.children[left + 1].node.width() > max_width {
            return;
        }
        let right = self.children.remove(left + 1);
        let target = &mut self.children[left];
        match (&mut target.node, right.node) {
            (Node::Leaf(target), Node::Leaf(right)) => Arc::make_mut(target).append(&right),
            (Node::Inner(target), Node::Inner(right)) => {
                Arc::make_mut(target).children.extend(Arc::unwrap_or_clone(right).children);
            }
            _ => unreachable!("all leaves of a tree lie at the same depth"),
        }
        target.count += right.count;
        if target.count > 0 {
            target.min = target.node.min_element();
        }
    }
}

impl Child {
    fn new(node: Node) -> Child {
        Child { min: node.min_element(), count: node.count(), node }
    }
}

impl Tree {
    pub fn len(&self) -> usize {
        self.root.count()
    }

    /// Inserts an element that must not be present.
    pub fn insert(&mut self, key: &SortKey<'_>, id: MemberId, members: &Members) {
        if let Some(right) = self.root.insert(key, id, members) {
            let left = core::mem::take(&mut self.root);
            let children = alloc::vec![Child::new(left), Child::new(right)];
            self.root = Node::Inner(Arc::new(Inner { children }));
        }
    }

    /// Removes an element that must be present.
    pub fn remove(&mut self, key: &SortKey<'_>, members: &Members) {
        remove_from(&mut self.root, key, members);
        self.collapse_root();
    }

    /// Removes the elements of ranks `first..end`, leaving at least one. Returns the emptied nodes.
    pub fn remove_ranks(&mut self, first: usize, end: usize) -> Vec<Node> {
        let mut removed = Vec::new();
        self.root.remove_ranks(first, end, &mut removed);
        self.collapse_root();
        removed
    }

    /// Replaces the root by its child while it has only one.
    fn collapse_root(&mut self) {
        while let Node::Inner(inner) = &mut self.root
            && inner.children.len() == 1
        {
            self.root = Arc::make_mut(inner).children.pop().expect("the root has one child").node;
        }
    }

    /// Returns the rank of the first element for which `is_before` is false. `is_before` must be
    /// true for a prefix of the order and false for the rest.
    pub fn partition_point(&self, mut is_before: impl FnMut(&Element) -> bool) -> usize {
        let mut rank = 0;
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    return rank + binary_search(0, leaf.len, |at| is_before(&leaf.element(at)));
                }
                Node::Inner(inner) => {
                    let after = inner.children.partition_point(|child| is_before(&child.min));
                    let index = after.saturating_sub(1);
                    rank += inner.children[..index].iter().map(|child| child.count).sum::<usize>();
                    node = &inner.children[index].node;
                }
            }
        }
    }

    /// Returns the rank of an element that is present.
    pub fn rank(&self, key: &SortKey<'_>, members: &Members) -> usize {
        self.partition_point(|element| compare(element, key, members) == Ordering::Less)
    }

    /// The elements from `rank` on, ascending.
    pub fn ascend(&self, rank: usize) -> Cursor<'_, false> {
        let mut iter = Cursor { path: Vec::new(), leaf: None };
        iter.seek(&self.root, rank);
        iter
    }

    /// The elements from `rank` down, descending; nothing if `rank` is beyond the end.
    pub fn descend(&self, rank: usize) -> Cursor<'_, true> {
        let mut iter = Cursor { path: Vec::new(), leaf: None };
        if rank < self.len() {
            iter.seek(&self.root, rank);
        }
        iter
    }

    /// Estimates the bytes of a tree of `len` members. Leaves are typically two thirds full.
    pub fn estimate_bytes(len: usize) -> usize {
        len.div_ceil(LEAF_MAX * 2 / 3) * (size_of::<Leaf>() + 2 * size_of::<Child>())
    }
}

/// Estimates the number of nodes that hold `elements` elements.
pub fn allocation_count(elements: usize) -> usize {
    1 + elements / (LEAF_MAX / 2)
}

/// Returns the first index in `first..end` for which `is_before` is false, or `end`.
#[inline]
pub fn binary_search(
    mut first: usize,
    mut end: usize,
    mut is_before: impl FnMut(usize) -> bool,
) -> usize {
    while first < end {
        let middle = first.midpoint(end);
        if is_before(middle) { first = middle + 1 } else { end = middle }
    }
    first
}

fn remove_from(node: &mut Node, key: &SortKey<'_>, members: &Members) {
    match node {
        Node::Leaf(leaf) => {
            let index = leaf.lower_bound(key, members);
            assert!(index < leaf.len, "the element to remove must be present");
            Arc::make_mut(leaf).remove_between(index, index + 1);
        }
        Node::Inner(inner) => {
            let inner = Arc::make_mut(inner);
            let index = inner.child_index(key, members);
            let child = &mut inner.children[index];
            remove_from(&mut child.node, key, members);
            child.count -= 1;
            if child.count > 0 {
                child.min = child.node.min_element();
                inner.merge_if_underfull(index);
            } else {
                inner.children.remove(index);
            }
        }
    }
}

fn compare(element: &Element, key: &SortKey<'_>, members: &Members) -> Ordering {
    match element.score.partial_cmp(&key.score).expect("a score is never NaN") {
        Ordering::Equal => members.bytes(element.id).cmp(key.member),
        other => other,
    }
}

/// Iterates over the elements in ascending or descending order.
pub struct Cursor<'t, const IS_REVERSED: bool> {
    /// The siblings still to visit at each level from the root down.
    path: Vec<core::slice::Iter<'t, Child>>,
    /// The current leaf, and the boundary between its visited and remaining elements.
    leaf: Option<(&'t Leaf, usize)>,
}

impl<'t, const IS_REVERSED: bool> Cursor<'t, IS_REVERSED> {
    fn seek(&mut self, mut node: &'t Node, mut rank: usize) {
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf = Some((leaf, rank + usize::from(IS_REVERSED)));
                    return;
                }
                Node::Inner(inner) => {
                    let mut index = 0;
                    while index + 1 < inner.children.len() && rank >= inner.children[index].count {
                        rank -= inner.children[index].count;
                        index += 1;
                    }
                    let (before, after) = (&inner.children[..index], &inner.children[index + 1..]);
                    self.path.push(if IS_REVERSED { before } else { after }.iter());
                    node = &inner.children[index].node;
                }
            }
        }
    }
}

impl Iterator for Cursor<'_, false> {
    type Item = Element;

    fn next(&mut self) -> Option<Element> {
        loop {
            if let Some((leaf, index)) = &mut self.leaf {
                if *index < leaf.len {
                    *index += 1;
                    return Some(leaf.element(*index - 1));
                }
                self.leaf = None;
            }
            match self.path.last_mut()?.next() {
                Some(child) => self.seek(&child.node, 0),
                None => {
                    self.path.pop();
                }
            }
        }
    }
}

impl Iterator for Cursor<'_, true> {
    type Item = Element;

    fn next(&mut self) -> Option<Element> {
        loop {
            if let Some((leaf, remaining)) = &mut self.leaf {
                if *remaining > 0 {
                    *remaining -= 1;
                    return Some(leaf.element(*remaining));
                }
                self.leaf = None;
            }
            match self.path.last_mut()?.next_back() {
                Some(child) => self.seek(&child.node, child.count - 1),
                None => {
                    self.path.pop();
                }
            }
        }
    }
}
