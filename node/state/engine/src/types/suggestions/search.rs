//! Finds the best completions of a prefix.
//!
//! Scores are those of Redis:
//!
//! ```text
//! score = weight × e^(-2 × edits) / √(1 + |characters of the text - bytes of the prefix|)
//! ```
//!
//! A text that equals the prefix in lower case has the weight 2³¹. Equal scores are in the order of
//! their keys, so the result does not depend on the shape of the tree.
//!
//! The search visits subtrees in the order of the best score that each could contain, and ends
//! when that cannot improve the result.

use alloc::collections::BinaryHeap;
use alloc::string::String;
use core::cmp::{Ordering, Reverse};

use super::{Bytes, Entry, Extremes, SEPARATOR, Suggestion, Suggestions, fold};
use crate::meter::{ELEMENT_STEPS, Meter, Refusal};
use crate::types::cow_map::{Subtree, Summary as _};

const PREFIX_CHARS_MAX: usize = 100;
const EXACT_WEIGHT: f32 = 2_147_483_648.0;
/// e⁻².
const EDIT_FACTOR: f64 = 0.135_335_283_236_612_7;
/// The memory for one subtree that waits to be visited, or for one result, with spare capacity.
const RANKED_BYTES: usize = 128;

#[derive(Debug)]
pub struct Query {
    folded: String,
    /// The length of the prefix as it was given.
    byte_len: usize,
    /// Whether one character of the prefix may be inserted, deleted or replaced.
    is_fuzzy: bool,
}

impl Query {
    /// Returns `None` if the prefix is too long.
    pub fn new(prefix: &[u8], is_fuzzy: bool) -> Option<Query> {
        Some(Query { folded: fold(prefix, PREFIX_CHARS_MAX)?, byte_len: prefix.len(), is_fuzzy })
    }

    /// Returns an upper bound of the scores of the keys in `low..=high`, or `None` if none of them
    /// can match. It is exact for a single key.
    fn score_max(&self, low: &[u8], high: &[u8], extremes: Extremes) -> Option<f32> {
        let prefix = self.folded.as_bytes();
        let mut is_edited = !overlaps(low, high, prefix);
        if is_edited && !(self.is_fuzzy && self.may_match_with_edit(low, high)) {
            return None;
        }
        // As in Redis, the first character counts as an edit of an empty prefix.
        is_edited |= self.is_fuzzy && prefix.is_empty();
        let [shortest, longest] =
            [extremes.char_count_min, extremes.char_count_max].map(usize::from);
        let difference = if extremes.weight_max.is_sign_positive() {
            self.byte_len.abs_diff(self.byte_len.clamp(shortest, longest))
        } else {
            // Penalties raise a negative score.
            is_edited |= self.is_fuzzy && low != high;
            self.byte_len.abs_diff(shortest).max(self.byte_len.abs_diff(longest))
        };
        Some(score(extremes.weight_max, is_edited, difference))
    }

    /// Whether a key in `low..=high` may start with the prefix after one edit. None may start with
    /// the prefix itself. It suffices to try the edits at the first character that differs.
    fn may_match_with_edit(&self, low: &[u8], high: &[u8]) -> bool {
        let shared = common_len(low, high);
        let start = common_len(&low[..shared], self.folded.as_bytes());
        let start = self.folded.floor_char_boundary(start);
        let end = start + first_char_len(&low[start..]);
        if low != high && shared < end.max(start + 1) {
            // The keys do not all have the same character there.
            return true;
        }
        let rest = &self.folded.as_bytes()[start..];
        let after = &rest[first_char_len(rest)..];
        let (deleted, replaced, inserted) = ((start, after), (end, after), (end, rest));
        [deleted, replaced, inserted]
            .into_iter()
            .any(|(offset, tail)| overlaps(&low[offset..], &high[offset..], tail))
    }
}

/// IEEE 754 defines the result of each operation, so it is the same on all processors.
fn score(weight: f32, is_edited: bool, length_difference: usize) -> f32 {
    let weight = if is_edited { (f64::from(weight) * EDIT_FACTOR) as f32 } else { weight };
    (f64::from(weight) / libm::sqrt((1 + length_difference) as f64)) as f32
}

/// Whether a string in `low..=high` can start with `prefix`.
fn overlaps(low: &[u8], high: &[u8], prefix: &[u8]) -> bool {
    high >= prefix && low[..low.len().min(prefix.len())] <= *prefix
}

fn common_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// The bytes of the first character in the rest of a key, or 0 where its lower-case text ends.
fn first_char_len(key: &[u8]) -> usize {
    match key.first() {
        None | Some(&SEPARATOR) => 0,
        Some(byte) => byte.leading_ones().max(1) as usize,
    }
}

/// A suggestion, or a subtree with the best rank that it could contain. The better one is less.
struct Ranked<'a, T> {
    score: f32,
    key: &'a [u8],
    item: T,
}

impl<T> Ranked<'_, T> {
    fn compare<U>(&self, other: &Ranked<'_, U>) -> Ordering {
        other.score.total_cmp(&self.score).then_with(|| self.key.cmp(other.key))
    }
}

impl<T> Ord for Ranked<'_, T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare(other)
    }
}

impl<T> PartialOrd for Ranked<'_, T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Ranked<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for Ranked<'_, T> {}

/// The best suggestions so far, with the worst of them on top.
struct Best<'a> {
    heap: BinaryHeap<Ranked<'a, &'a Entry>>,
    count_max: usize,
}

impl<'a> Best<'a> {
    fn admits<T>(&self, candidate: &Ranked<'_, T>) -> bool {
        self.heap.len() < self.count_max
            || self.heap.peek().is_some_and(|worst| candidate.compare(worst).is_lt())
    }

    fn offer(&mut self, candidate: Ranked<'a, &'a Entry>, meter: &Meter) -> Result<(), Refusal> {
        if self.heap.len() < self.count_max {
            meter.hold(RANKED_BYTES)?;
            self.heap.push(candidate);
        } else if self.admits(&candidate) {
            self.heap.pop();
            self.heap.push(candidate);
        }
        Ok(())
    }
}

/// A subtree, and an upper bound of its keys.
type Pending<'a> = (Subtree<'a, Bytes, Entry, Extremes>, &'a [u8]);

impl Suggestions {
    /// Returns up to `count_max` completions with their scores, the best first.
    ///
    /// # Errors
    /// Fails if the meter refuses the memory or the work.
    pub fn search<'a>(
        &'a self,
        query: &Query,
        count_max: usize,
        meter: &Meter,
    ) -> Result<impl ExactSizeIterator<Item = (Suggestion<'a>, f32)> + use<'a>, Refusal> {
        meter.add_input(self.memory_bytes());
        let mut best = Best { heap: BinaryHeap::new(), count_max };
        // The weight of an exact match is beyond what its subtree promises.
        let exact = Bytes::from(query.folded.as_bytes());
        if let Some((key, entry)) = self.entries.range(&exact..=&exact).next() {
            let difference = query.byte_len.abs_diff(entry.char_count.into());
            let score = score(EXACT_WEIGHT, false, difference);
            best.offer(Ranked { score, key, item: entry }, meter)?;
        }
        let mut pending = BinaryHeap::<Reverse<Ranked<'a, Pending<'a>>>>::new();
        if let Some(root) = self.entries.root() {
            pending.push(Reverse(Ranked {
                score: f32::INFINITY,
                key: &[],
                item: (root, &[SEPARATOR]),
            }));
        }
        while let Some(Reverse(next)) = pending.pop().filter(|next| best.admits(&next.0)) {
            let (subtree, end) = next.item;
            meter.spend(subtree.width() * ELEMENT_STEPS)?;
            for (key, entry) in subtree.entries() {
                if let Some(score) = query.score_max(key, key, Extremes::of(entry))
                    && *key != exact
                {
                    best.offer(Ranked { score, key, item: entry }, meter)?;
                }
            }
            for branch in subtree.branches() {
                let low = branch.start.map_or(next.key, |key| key);
                let high = branch.end.map_or(end, |key| key);
                let Some(score) = query.score_max(low, high, branch.summary) else { continue };
                let candidate = Ranked { score, key: low, item: (branch.subtree, high) };
                if best.admits(&candidate) {
                    meter.hold(RANKED_BYTES)?;
                    pending.push(Reverse(candidate));
                }
            }
        }
        let found = best.heap.into_sorted_vec().into_iter();
        Ok(found.map(|Ranked { score, key, item }| (item.view(key), score)))
    }
}
