//! Sorted sets: members with scores, ordered by score and then by the bytes of the member.
//!
//! A small set is one byte buffer ([`compact`]), which `OBJECT ENCODING` reports as `listpack`. A
//! `skiplist` is a counted B+tree ([`tree`]) over members that are indexed by hash ([`members`]), or
//! the same buffer while it is [`unindexed`]. All have the same order.
//!
//! Invariant: a score is never NaN. Callers must reject NaN.

mod compact;
mod large;
mod members;
mod tree;

use alloc::boxed::Box;
use alloc::vec::Vec;

use compact::Compact;
use large::LargeSortedSet;
use members::{MemberId, Members};
use tree::{Element, SortKey};

use crate::settings::Settings;
use crate::types::prefetch::prefetch_whole;
use crate::types::{KeyHasher, LazyFreeable, unindexed};
use crate::work::WorkBudget;

/// The longest member of a `listpack` in bytes, whatever the settings allow.
const MEMBER_BYTES_MAX: usize = 255;

/// `ZSCAN` returns sets up to this size in one call, as Redis does for a listpack.
const SINGLE_SCAN_LEN_MAX: usize = 128;

/// Number of low hash bits that a `ZSCAN` cursor omits.
const CURSOR_OMITTED_BITS: u32 = 32;

/// The thresholds of the compact encoding, and the hasher for the large one.
#[derive(Clone, Debug)]
pub struct SortedSetLimits {
    /// Hashes the members of large sets.
    pub hasher: KeyHasher,
    /// `zset-max-listpack-entries`.
    pub entries_max: u32,
    /// `zset-max-listpack-value`, in bytes.
    pub value_bytes_max: u32,
    /// See [`Settings::packed_bytes_max`].
    pub packed_bytes_max: usize,
}

impl SortedSetLimits {
    pub fn new(settings: &Settings, hasher: &KeyHasher) -> Self {
        SortedSetLimits {
            hasher: hasher.clone(),
            entries_max: settings.zset_listpack_entries,
            value_bytes_max: settings.zset_listpack_value,
            packed_bytes_max: settings.packed_bytes_max,
        }
    }
}

#[derive(Clone, Debug)]
pub struct SortedSet {
    repr: Repr,
}

#[derive(Clone, Debug)]
enum Repr {
    Listpack(Compact),
    /// Reported as `skiplist`.
    Unindexed(Compact),
    Large(Box<LargeSortedSet>),
}

/// Members removed from a sorted set, for lazy freeing.
#[derive(Debug, Default)]
#[must_use = "dropping these may be slow; pass them to WriteCx::discard"]
pub struct RemovedMembers {
    len: usize,
    allocations: usize,
    _nodes: Vec<tree::Node>,
    /// The old storage, if the set was emptied or rebuilt.
    _storage: Option<Repr>,
}

impl RemovedMembers {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl LazyFreeable for RemovedMembers {
    fn allocation_count(&self) -> usize {
        self.allocations
    }
}

/// A member and its score. The member's bytes are looked up lazily.
#[derive(Clone, Copy)]
pub struct ScoredMember<'a> {
    pub score: f64,
    name: MemberRef<'a>,
}

#[derive(Clone, Copy)]
enum MemberRef<'a> {
    Bytes(&'a [u8]),
    Id(&'a Members, MemberId),
}

impl<'a> ScoredMember<'a> {
    pub fn member(&self) -> &'a [u8] {
        match self.name {
            MemberRef::Bytes(bytes) => bytes,
            MemberRef::Id(members, id) => members.bytes(id),
        }
    }
}

impl Default for SortedSet {
    fn default() -> Self {
        SortedSet { repr: Repr::Listpack(Compact::default()) }
    }
}

impl SortedSet {
    /// Prefetches the data that `self` points to. `self` should already be cached.
    #[inline]
    pub fn prefetch(&self) {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.prefetch(),
            Repr::Large(large) => prefetch_whole::<LargeSortedSet>(large),
        }
    }

    /// Reallocates the members of a large set from position `from` on. Returns the position at which
    /// `work` has run out, or `None` at the end.
    pub fn defragment(&mut self, from: usize, work: &mut WorkBudget) -> Option<usize> {
        let Repr::Large(large) = &mut self.repr else { return None };
        large.members.defragment(from, work)
    }

    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.len(),
            Repr::Large(large) => large.tree.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the `OBJECT ENCODING` name.
    pub fn encoding(&self) -> &'static str {
        if self.is_listpack() { "listpack" } else { "skiplist" }
    }

    pub fn is_listpack(&self) -> bool {
        matches!(self.repr, Repr::Listpack(_))
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.score(member),
            Repr::Large(large) => large.members.find(member).map(|id| large.members.score(id)),
        }
    }

    /// Inserts a member or updates its score. Returns the old score.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &SortedSetLimits) -> Option<f64> {
        assert!(!score.is_nan(), "a score is never NaN");
        self.convert_for_member(member, limits);
        let sort_key = SortKey { score, member };
        match &mut self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.insert(&sort_key),
            Repr::Large(large) => large.insert(&sort_key),
        }
    }

    /// Preallocates a listpack for `members` members of `bytes` bytes in total.
    pub fn reserve(&mut self, members: usize, bytes: usize) {
        if let Repr::Listpack(compact) = &mut self.repr {
            compact.reserve(members, bytes);
        }
    }

    /// Appends a member that sorts last, for loading. Returns false for a duplicate, which a
    /// listpack does not detect.
    pub fn append_unchecked(
        &mut self,
        member: &[u8],
        score: f64,
        limits: &SortedSetLimits,
    ) -> bool {
        if let Repr::Listpack(compact) = &mut self.repr
            && member.len() <= MEMBER_BYTES_MAX
            && compact.byte_len() <= limits.packed_bytes_max
        {
            compact.append(&SortKey { score, member });
            return true;
        }
        self.insert(member, score, limits).is_none()
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.remove(member),
            Repr::Large(large) => large.remove(member),
        }
    }

    /// Returns the zero-based rank of a member.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => {
                compact.iter().position(|(found, _)| found == member)
            }
            Repr::Large(large) => {
                let LargeSortedSet { members, tree } = &**large;
                let score = members.score(members.find(member)?);
                Some(tree.rank(&SortKey { score, member }, members))
            }
        }
    }

    /// Returns the rank of the first member for whose score `is_before` is false. `is_before` must be
    /// true for a prefix of the order and false for the rest.
    pub fn partition_point(&self, is_before: impl Fn(f64) -> bool) -> usize {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => {
                compact.iter().take_while(|(_, score)| is_before(*score)).count()
            }
            Repr::Large(large) => large.tree.partition_point(|element| is_before(element.score)),
        }
    }

    /// Like [`SortedSet::partition_point`], for a predicate on the members alone. If the scores
    /// differ, such a predicate does not partition the set. The result is then arbitrary, but does
    /// not depend on whether there is a tree or on its shape, which can differ between replicas.
    pub fn member_partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let score_at = |rank| self.get_by_rank(rank).map(|(_, score)| score);
        match &self.repr {
            Repr::Listpack(compact) => {
                compact.iter().take_while(|(member, _)| is_before(member)).count()
            }
            Repr::Large(large) if score_at(0) == score_at(self.len().saturating_sub(1)) => {
                large.tree.partition_point(|element| is_before(large.members.bytes(element.id)))
            }
            Repr::Unindexed(_) | Repr::Large(_) => tree::binary_search(0, self.len(), |rank| {
                self.get_by_rank(rank).is_some_and(|(member, _)| is_before(member))
            }),
        }
    }

    /// Calls `visit` with the members of ranks `first..end`, ascending.
    pub fn ascend(&self, first: usize, end: usize, mut visit: impl FnMut(&[u8], f64)) {
        let count = end.saturating_sub(first);
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => {
                compact
                    .iter()
                    .skip(first)
                    .take(count)
                    .for_each(|(member, score)| visit(member, score));
            }
            Repr::Large(large) => {
                let LargeSortedSet { members, tree } = &**large;
                tree.ascend(first)
                    .take(count)
                    .for_each(|element| visit(members.bytes(element.id), element.score));
            }
        }
    }

    /// Iterates over ranks `first..end`, ascending, without reading the members' bytes until
    /// requested.
    pub fn iter_ranks(&self, first: usize, end: usize) -> impl Iterator<Item = ScoredMember<'_>> {
        let (small, large) = match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => {
                (Some(compact.iter().skip(first)), None)
            }
            Repr::Large(large) => (None, Some((large.tree.ascend(first), &large.members))),
        };
        let small = small.into_iter().flatten();
        let small =
            small.map(|(member, score)| ScoredMember { score, name: MemberRef::Bytes(member) });
        let large = large.into_iter().flat_map(|(elements, members)| {
            elements.map(move |Element { score, id }| ScoredMember {
                score,
                name: MemberRef::Id(members, id),
            })
        });
        small.chain(large).take(end.saturating_sub(first))
    }

    /// Calls `visit` with the members of ranks `first..end`, descending.
    pub fn descend(&self, first: usize, end: usize, mut visit: impl FnMut(&[u8], f64)) {
        let count = end.saturating_sub(first);
        if count == 0 {
            return;
        }
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => {
                compact
                    .descend(end - 1)
                    .take(count)
                    .for_each(|(member, score)| visit(member, score));
            }
            Repr::Large(large) => {
                let LargeSortedSet { members, tree } = &**large;
                let descending = tree.descend(end - 1).take(count);
                descending.for_each(|element| visit(members.bytes(element.id), element.score));
            }
        }
    }

    pub fn get_by_rank(&self, rank: usize) -> Option<(&[u8], f64)> {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.iter().nth(rank),
            Repr::Large(large) => {
                let LargeSortedSet { members, tree } = &**large;
                let element = tree.ascend(rank).next()?;
                Some((members.bytes(element.id), element.score))
            }
        }
    }

    /// Removes and returns the members of ranks `first..end`, which must be in bounds.
    pub fn remove_ranks(&mut self, first: usize, end: usize) -> RemovedMembers {
        if first >= end {
            return RemovedMembers::default();
        }
        let removed = RemovedMembers { len: end - first, ..RemovedMembers::default() };
        if removed.len == self.len() {
            let (allocations, storage) = (self.allocation_count(), core::mem::take(self).repr);
            return RemovedMembers { allocations, _storage: Some(storage), ..removed };
        }
        match &mut self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.remove_ranks(first, end),
            Repr::Large(large) => return large.remove_ranks(first, end),
        }
        removed
    }

    /// One step of `ZSCAN`: calls `visit` with about `count` members and returns the next cursor,
    /// or 0 at the end. A small set is visited in one call, in score order. Otherwise iteration is
    /// by member hash, so a member that exists during the whole scan is visited at least once.
    ///
    /// The cursor is the high half of a hash, because many clients store it in a double, which is
    /// exact only up to 2^53. Members that share this prefix are visited in the same call.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        hasher: &KeyHasher,
        mut visit: impl FnMut(&[u8], f64),
    ) -> u64 {
        if cursor == 0 && self.len() <= SINGLE_SCAN_LEN_MAX {
            self.ascend(0, self.len(), visit);
            return 0;
        }
        let from = cursor << CURSOR_OMITTED_BITS;
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => {
                let mut found: Vec<_> =
                    compact.iter().map(|(m, s)| (hasher.hash(m), m, s)).collect();
                found.retain(|(hash, ..)| *hash >= from);
                found.sort_unstable_by_key(|(hash, member, _)| (*hash, *member));
                let count = if self.is_listpack() { usize::MAX } else { count };
                let mut previous = None;
                for (index, (hash, member, score)) in found.into_iter().enumerate() {
                    let prefix = hash >> CURSOR_OMITTED_BITS;
                    if previous.replace(prefix) != Some(prefix) && index >= count {
                        return prefix;
                    }
                    visit(member, score);
                }
                0
            }
            Repr::Large(large) => {
                let members = &large.members;
                let (ids, next) = members.scan(from, count);
                ids.iter().for_each(|id| visit(members.bytes(*id), members.score(*id)));
                next.map_or(0, |hash| hash >> CURSOR_OMITTED_BITS)
            }
        }
    }

    pub fn memory_bytes(&self) -> usize {
        match &self.repr {
            Repr::Listpack(compact) | Repr::Unindexed(compact) => compact.heap_bytes(),
            Repr::Large(large) => large.memory_bytes(),
        }
    }

    /// An upper bound of the size of the RDB encoding.
    pub fn encoded_bytes(&self) -> usize {
        super::size::FRAME_BYTES
            + match &self.repr {
                // A listpack has each score as text.
                Repr::Listpack(compact) => compact.nominal_bytes_max() + 21 * compact.len(),
                // Each member is preceded by its length.
                Repr::Unindexed(compact) => compact.nominal_bytes_max() + 4 * compact.len(),
                Repr::Large(large) => large.members.byte_len() + 5 * self.len(),
            }
    }

    pub fn allocation_count(&self) -> usize {
        match &self.repr {
            Repr::Listpack(_) | Repr::Unindexed(_) => 1,
            Repr::Large(large) => large.allocation_count(),
        }
    }

    /// Converts the representation if `member` would not fit.
    fn convert_for_member(&mut self, member: &[u8], limits: &SortedSetLimits) {
        if let Repr::Listpack(compact) = &mut self.repr {
            let member_bytes_max = (limits.value_bytes_max as usize).min(MEMBER_BYTES_MAX);
            let overflows = |bytes: usize| bytes + member.len() > limits.packed_bytes_max;
            let is_full = compact.len() >= limits.entries_max as usize
                || overflows(compact.nominal_bytes_max()) && overflows(compact.nominal_bytes());
            if member.len() > member_bytes_max || is_full && compact.score(member).is_none() {
                self.repr = Repr::Unindexed(core::mem::take(compact));
            }
        }
        if let Repr::Unindexed(compact) = &self.repr
            && !unindexed::fits(compact.len() + 1, compact.byte_len() + member.len())
        {
            self.convert_to_large(limits);
        }
    }

    /// Returns the nominal size of a listpack in bytes, or 0 for a skiplist.
    pub fn packed_bytes(&self) -> usize {
        if let Repr::Listpack(compact) = &self.repr { compact.nominal_bytes() } else { 0 }
    }

    pub fn convert_to_large(&mut self, limits: &SortedSetLimits) {
        let (Repr::Listpack(compact) | Repr::Unindexed(compact)) = &self.repr else { return };
        let mut large = LargeSortedSet::new(limits.hasher.clone());
        for (member, score) in compact.iter() {
            large.insert(&SortKey { score, member });
        }
        self.repr = Repr::Large(large);
    }
}

#[cfg(test)]
mod tests;
