//! An ordered map and set whose clones take constant time: a B+tree with path copying.
//!
//! Clones share all nodes, and a modification copies the shared nodes between the root and its leaf.
//! The methods are those of `BTreeMap` and `BTreeSet`.
//! A map can also keep a [`Summary`] of each subtree, by which a search of the tree skips it.
//!
//! Source: Ohad Rodeh, "B-trees, shadowing, and clones", ACM Transactions on Storage, 2008.

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::mem;
use core::ops::{Bound, Index, RangeBounds};

use triomphe::Arc;

/// The maximum number of entries in a leaf, and of children of an inner node.
const WIDTH_MAX: usize = 32;

#[derive(Clone, Debug)]
pub struct CowMap<K, V, S = ()> {
    root: Option<Arc<Node<K, V, S>>>,
    len: usize,
}

/// An aggregate of values, such as their maximum.
pub trait Summary<V>: Copy {
    fn of(value: &V) -> Self;
    #[must_use]
    fn merge(self, other: Self) -> Self;
}

impl<V> Summary<V> for () {
    fn of(_: &V) {}
    fn merge(self, (): Self) {}
}

/// No node is empty.
#[derive(Clone, Debug)]
enum Node<K, V, S> {
    Leaf(Vec<(K, V)>),
    Inner(Vec<Child<K, V, S>>),
}

/// A subtree with a lower bound of its keys, and its summary. The bound of a node's first child is
/// not maintained.
type Child<K, V, S> = (K, Arc<Node<K, V, S>>, S);

impl<K, V, S> Default for CowMap<K, V, S> {
    fn default() -> Self {
        CowMap { root: None, len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone, S: Summary<V>> CowMap<K, V, S> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = &**self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(entries) => return Some(&entries[search(entries, key).ok()?].1),
                Node::Inner(children) => node = &children[child_for(children, key)].1,
            }
        }
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.root.as_ref()?.leaf_after(&|_| false).first().map(|(key, value)| (key, value))
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let mut node = &**self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(entries) => return entries.last().map(|(key, value)| (key, value)),
                Node::Inner(children) => node = &children.last()?.1,
            }
        }
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = self.root.get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new())));
        let (previous, right) = Arc::make_mut(root).insert(key, value);
        if let Some(right) = right {
            let left = (root.first_key().clone(), root.clone(), root.summary());
            *root = Arc::new(Node::Inner(alloc::vec![left, right.into_child()]));
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let value = Arc::make_mut(self.root.as_mut()?).remove(key)?;
        self.len -= 1;
        if self.len == 0 {
            self.root = None;
        }
        while let Some(Node::Inner(children)) = self.root.as_deref()
            && let [(_, only, _)] = &children[..]
        {
            self.root = Some(only.clone());
        }
        Some(value)
    }

    /// The summary of all values, in time proportional to the width of a node.
    pub fn summary(&self) -> Option<S> {
        self.root.as_deref().map(Node::summary)
    }

    pub fn root(&self) -> Option<Subtree<'_, K, V, S>> {
        self.root.as_deref().map(Subtree)
    }

    /// A range whose end precedes its start is empty.
    pub fn range(&self, range: impl RangeBounds<K>) -> Range<'_, K, V, S> {
        let is_before_start = |key: &K| !(range.start_bound(), Bound::Unbounded).contains(key);
        let is_before_end = |key: &K| (Bound::Unbounded, range.end_bound()).contains(key);
        let root = self.root.as_deref();
        let front = root.map_or(&[][..], |root| root.leaf_after(&is_before_start));
        let back = root.map_or(&[][..], |root| root.leaf_within(&is_before_end));
        match (front.first(), back.last()) {
            (Some((first, _)), Some((last, _))) if first <= last => Range { root, front, back },
            _ => Range { root, front: &[], back: &[] },
        }
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> + DoubleEndedIterator {
        Iter { range: self.range(..), len: self.len }
    }

    pub fn keys(&self) -> impl ExactSizeIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + DoubleEndedIterator {
        self.iter().map(|(_, value)| value)
    }
}

/// A change in place would leave summaries out of date.
impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_mut()?;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(entries) => {
                    return search(entries, key).ok().map(|index| &mut entries[index].1);
                }
                Node::Inner(children) => {
                    let index = child_for(children, key);
                    node = &mut children[index].1;
                }
            }
        }
    }

    /// Calls `change` with every entry, in ascending order.
    pub fn for_each_mut(&mut self, mut change: impl FnMut(&K, &mut V)) {
        if let Some(root) = &mut self.root {
            Arc::make_mut(root).for_each_mut(&mut change);
        }
    }
}

impl<K: Ord + Clone + Borrow<Q>, V: Clone, Q: Ord + ?Sized> Index<&Q> for CowMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone, S: Summary<V>> Node<K, V, S> {
    fn width(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => children.len(),
        }
    }

    fn first_key(&self) -> &K {
        match self {
            Node::Leaf(entries) => &entries[0].0,
            Node::Inner(children) => &children[0].0,
        }
    }

    fn summary(&self) -> S {
        let summary = match self {
            Node::Leaf(entries) => entries.iter().map(|(_, value)| S::of(value)).reduce(S::merge),
            Node::Inner(children) => children.iter().map(|child| child.2).reduce(S::merge),
        };
        summary.expect("no node is empty")
    }

    fn into_child(self) -> Child<K, V, S> {
        let summary = self.summary();
        (self.first_key().clone(), Arc::new(self), summary)
    }

    /// Returns the first entry for which `is_in_prefix` is false, with the rest of its leaf.
    fn leaf_after(&self, is_in_prefix: &impl Fn(&K) -> bool) -> &[(K, V)] {
        match self {
            Node::Leaf(entries) => &entries[entries.partition_point(|it| is_in_prefix(&it.0))..],
            Node::Inner(children) => {
                let index = children[1..].partition_point(|it| is_in_prefix(&it.0));
                let mut leaves = children[index..].iter().map(|it| it.1.leaf_after(is_in_prefix));
                leaves.find(|entries| !entries.is_empty()).unwrap_or(&[])
            }
        }
    }

    /// Returns a leaf up to the last entry for which `is_in_prefix` is true.
    fn leaf_within(&self, is_in_prefix: &impl Fn(&K) -> bool) -> &[(K, V)] {
        match self {
            Node::Leaf(entries) => &entries[..entries.partition_point(|it| is_in_prefix(&it.0))],
            Node::Inner(children) => {
                let index = children[1..].partition_point(|it| is_in_prefix(&it.0));
                let mut leaves = children[..=index].iter().map(|it| it.1.leaf_within(is_in_prefix));
                leaves.rfind(|entries| !entries.is_empty()).unwrap_or(&[])
            }
        }
    }

    /// Returns the previous value, and the right part of the node if it had to be split.
    fn insert(&mut self, key: K, value: V) -> (Option<V>, Option<Self>) {
        match self {
            Node::Leaf(entries) => match search(entries, &key) {
                Ok(index) => (Some(mem::replace(&mut entries[index].1, value)), None),
                Err(index) => (None, insert_or_split(entries, index, (key, value)).map(Node::Leaf)),
            },
            Node::Inner(children) => {
                let index = child_for(children, &key);
                let (previous, right) = Arc::make_mut(&mut children[index].1).insert(key, value);
                children[index].2 = children[index].1.summary();
                let right =
                    right.and_then(|it| insert_or_split(children, index + 1, it.into_child()));
                (previous, right.map(Node::Inner))
            }
        }
    }

    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Node::Leaf(entries) => search(entries, key).ok().map(|index| entries.remove(index).1),
            Node::Inner(children) => {
                let index = child_for(children, key);
                let value = Arc::make_mut(&mut children[index].1).remove(key)?;
                let width = children[index].1.width();
                if width == 0 {
                    children.remove(index);
                    return Some(value);
                }
                children[index].2 = children[index].1.summary();
                if width < WIDTH_MAX / 4 {
                    merge(children, index.saturating_sub(1));
                }
                Some(value)
            }
        }
    }

    fn for_each_mut(&mut self, change: &mut impl FnMut(&K, &mut V)) {
        match self {
            Node::Leaf(entries) => entries.iter_mut().for_each(|(key, value)| change(key, value)),
            Node::Inner(children) => {
                children.iter_mut().for_each(|it| Arc::make_mut(&mut it.1).for_each_mut(change));
            }
        }
    }
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

fn child_for<K: Borrow<Q>, V, S, Q: Ord + ?Sized>(children: &[Child<K, V, S>], key: &Q) -> usize {
    children[1..].partition_point(|(bound, ..)| bound.borrow() <= key)
}

/// Inserts an item. If `items` is full, splits it and returns the right part.
fn insert_or_split<T>(items: &mut Vec<T>, index: usize, item: T) -> Option<Vec<T>> {
    let len = items.len();
    if len < WIDTH_MAX {
        if len == items.capacity() {
            items.reserve_exact(len.clamp(1, WIDTH_MAX - len));
        }
        items.insert(index, item);
        return None;
    }
    // Split unevenly for ascending insertion, the common case, so that nodes stay nearly full.
    let middle = if index == len { len - 4 } else { len / 2 };
    let mut right = items.split_off(middle);
    match index.checked_sub(middle) {
        None => items.insert(index, item),
        Some(index) => right.insert(index, item),
    }
    Some(right)
}

/// Merges child `left` with the next one, if there is one and they fit in one node.
fn merge<K: Ord + Clone, V: Clone, S: Summary<V>>(children: &mut Vec<Child<K, V, S>>, left: usize) {
    if children.get(left + 1).is_none_or(|it| children[left].1.width() + it.1.width() > WIDTH_MAX) {
        return;
    }
    let (bound, right, summary) = children.remove(left + 1);
    children[left].2 = children[left].2.merge(summary);
    match (Arc::make_mut(&mut children[left].1), Arc::unwrap_or_clone(right)) {
        (Node::Leaf(left), Node::Leaf(right)) => left.extend(right),
        (Node::Inner(left), Node::Inner(mut right)) => {
            right[0].0 = bound;
            left.extend(right);
        }
        _ => unreachable!("all leaves of a tree lie at the same depth"),
    }
}

/// A node of a [`CowMap`]. It has either entries or branches.
#[derive(Debug)]
pub struct Subtree<'a, K, V, S>(&'a Node<K, V, S>);

/// A child of a [`Subtree`]. Its keys are in `start..end`, where `None` is the bound of its parent.
#[derive(Debug)]
pub struct Branch<'a, K, V, S> {
    pub start: Option<&'a K>,
    pub end: Option<&'a K>,
    pub summary: S,
    pub subtree: Subtree<'a, K, V, S>,
}

impl<'a, K: Ord + Clone, V: Clone, S: Summary<V>> Subtree<'a, K, V, S> {
    /// The number of entries or branches.
    pub fn width(&self) -> usize {
        self.0.width()
    }

    pub fn entries(&self) -> &'a [(K, V)] {
        if let Node::Leaf(entries) = self.0 { entries } else { &[] }
    }

    pub fn branches(&self) -> impl Iterator<Item = Branch<'a, K, V, S>> {
        let children = if let Node::Inner(children) = self.0 { &children[..] } else { &[] };
        children.iter().enumerate().map(|(index, (start, node, summary))| Branch {
            start: (index > 0).then_some(start),
            end: children.get(index + 1).map(|next| &next.0),
            summary: *summary,
            subtree: Subtree(node),
        })
    }
}

/// Iterates over a range of a [`CowMap`]. It finds each further leaf from the root.
#[derive(Clone, Debug)]
pub struct Range<'a, K, V, S = ()> {
    root: Option<&'a Node<K, V, S>>,
    /// `front` starts with the first remaining entry, and `back` ends with the last. Both are empty
    /// if none remains.
    front: &'a [(K, V)],
    back: &'a [(K, V)],
}

impl<'a, K: Ord + Clone, V: Clone, S: Summary<V>> Iterator for Range<'a, K, V, S> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        let (entry @ (key, value), rest) = self.front.split_first()?;
        if core::ptr::eq(entry, self.back.last()?) {
            (self.front, self.back) = (&[], &[]);
        } else if rest.is_empty() {
            self.front = self.root?.leaf_after(&|other| other <= key);
        } else {
            self.front = rest;
        }
        Some((key, value))
    }
}

impl<K: Ord + Clone, V: Clone, S: Summary<V>> DoubleEndedIterator for Range<'_, K, V, S> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (entry @ (key, value), rest) = self.back.split_last()?;
        if core::ptr::eq(entry, self.front.first()?) {
            (self.front, self.back) = (&[], &[]);
        } else if rest.is_empty() {
            self.back = self.root?.leaf_within(&|other| other < key);
        } else {
            self.back = rest;
        }
        Some((key, value))
    }
}

/// A [`Range`] of known length.
struct Iter<'a, K, V, S> {
    range: Range<'a, K, V, S>,
    len: usize,
}

impl<'a, K: Ord + Clone, V: Clone, S: Summary<V>> Iterator for Iter<'a, K, V, S> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.range.next().inspect(|_| self.len -= 1)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl<K: Ord + Clone, V: Clone, S: Summary<V>> DoubleEndedIterator for Iter<'_, K, V, S> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.range.next_back().inspect(|_| self.len -= 1)
    }
}

impl<K: Ord + Clone, V: Clone, S: Summary<V>> ExactSizeIterator for Iter<'_, K, V, S> {}

#[derive(Clone, Debug)]
pub struct CowSet<K>(CowMap<K, ()>);

impl<K> Default for CowSet<K> {
    fn default() -> Self {
        CowSet(CowMap::default())
    }
}

impl<K: Ord + Clone> CowSet<K> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub fn first(&self) -> Option<&K> {
        self.0.first_key_value().map(|(key, ())| key)
    }

    pub fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ()).is_none()
    }

    pub fn remove(&mut self, key: &K) -> bool {
        self.0.remove(key).is_some()
    }

    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = &K> + Clone {
        self.0.range(range).map(|(key, ())| key)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &K> {
        self.0.keys()
    }
}

impl<K: Ord + Clone> PartialEq for CowSet<K> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<K: Ord + Clone> FromIterator<K> for CowSet<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut set = CowSet::default();
        keys.into_iter().for_each(|key| _ = set.insert(key));
        set
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::rng::Rng;

    const KEYS: usize = 20_000;

    fn assert_matches(map: &CowMap<usize, usize>, model: &BTreeMap<usize, usize>, rng: &mut Rng) {
        assert!(map.iter().eq(model) && map.iter().rev().eq(model.iter().rev()));
        assert_eq!(map.iter().len(), model.len());
        assert_eq!(map.first_key_value(), model.first_key_value());
        assert_eq!(map.last_key_value(), model.last_key_value());
        for _ in 0..20 {
            let start = rng.below(KEYS);
            let bounds = (Bound::Excluded(start), Bound::Included(start + rng.below(200)));
            let (mut range, mut expected) = (map.range(bounds), model.range(bounds));
            for _ in 0..200 {
                if rng.below(2) == 0 {
                    assert_eq!(range.next(), expected.next());
                } else {
                    assert_eq!(range.next_back(), expected.next_back());
                }
            }
        }
    }

    #[test]
    fn map_and_its_clones_match_btree_map() {
        let (mut map, mut model, rng) = (CowMap::default(), BTreeMap::new(), &mut Rng::new(1));
        let mut clone = (map.clone(), model.clone());
        for round in 0..600 {
            // The map grows and shrinks in turns, by runs of keys in either order and by single keys.
            let inserts = rng.below(10) < [8, 1, 0][round / 50 % 3];
            let (start, step) = (rng.below(KEYS), [1, KEYS - 1, 7919][rng.below(3)]);
            for key in (0..rng.below(3000)).map(|n| (start + n * step) % KEYS) {
                assert_eq!(map.get(&key), model.get(&key));
                if rng.below(50) == 0 {
                    let change = |value: &mut usize| mem::replace(value, round);
                    assert_eq!(map.get_mut(&key).map(change), model.get_mut(&key).map(change));
                } else if inserts {
                    assert_eq!(map.insert(key, round), model.insert(key, round));
                } else {
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
            }
            assert_matches(&map, &model, rng);
            if round % 7 == 0 {
                map.for_each_mut(|key, value| *value += key);
                model.iter_mut().for_each(|(key, value)| *value += key);
                assert_matches(&clone.0, &clone.1, rng);
                clone = (map.clone(), model.clone());
            }
        }
        model.keys().for_each(|key| assert!(map.remove(key).is_some()));
        assert!(map.root.is_none());
    }
}
