//! A tree of minimums over an array of timestamps.
//!
//! ```text
//! top level      one minimum per 32 nodes of the level below
//! …
//! bottom level   one time per index
//! ```
//!
//! Lowering a time costs one comparison unless it becomes the minimum of its group. Finding the
//! next index that is due takes logarithmic time.

use alloc::vec;
use alloc::vec::Vec;

/// Number of children per node.
const FANOUT: usize = 32;

/// An array of times, in milliseconds since the Unix epoch, with fast minimum queries.
#[derive(Debug, Default)]
pub(super) struct MinTree {
    /// The leaves first, then each level above. The last has at most [`FANOUT`] nodes.
    levels: Vec<Vec<u64>>,
}

impl MinTree {
    /// Creates `len` leaves that are all `at_ms`.
    pub(super) fn new(len: usize, at_ms: u64) -> Self {
        let mut tree = MinTree { levels: vec![vec![at_ms; len]] };
        tree.add_levels();
        tree
    }

    /// Returns the time at `index`, or `u64::MAX` if it is out of range.
    #[inline]
    pub(super) fn get(&self, index: usize) -> u64 {
        self.levels.first().and_then(|times| times.get(index)).copied().unwrap_or(u64::MAX)
    }

    pub(super) fn min(&self) -> u64 {
        self.levels.last().map_or(u64::MAX, |top| min_time(top))
    }

    /// Appends a leaf.
    pub(super) fn push(&mut self, at_ms: u64) {
        let mut index = self.levels.first().map_or(0, Vec::len);
        let leaf = index;
        for level in &mut self.levels {
            if index == level.len() {
                level.push(u64::MAX);
            }
            index /= FANOUT;
        }
        self.add_levels();
        self.lower(leaf, at_ms);
    }

    /// Sets the time at `index` to `at_ms` if that is earlier.
    #[inline]
    pub(super) fn lower(&mut self, mut index: usize, at_ms: u64) {
        for level in &mut self.levels {
            if level[index] <= at_ms {
                return;
            }
            level[index] = at_ms;
            index /= FANOUT;
        }
    }

    pub(super) fn set(&mut self, mut index: usize, at_ms: u64) {
        self.levels[0][index] = at_ms;
        for parent_level in 1..self.levels.len() {
            index /= FANOUT;
            let children = &self.levels[parent_level - 1];
            let end = children.len().min((index + 1) * FANOUT);
            self.levels[parent_level][index] = min_time(&children[index * FANOUT..end]);
        }
    }

    /// Returns the first index from `index` on whose time is at most `now_ms`.
    pub(super) fn next_due(&self, mut index: usize, now_ms: u64) -> Option<usize> {
        let mut height = 0;
        loop {
            let level = self.levels.get(height)?;
            let is_top = height + 1 == self.levels.len();
            let end =
                if is_top { level.len() } else { level.len().min((index / FANOUT + 1) * FANOUT) };
            match (index..end).find(|&i| level[i] <= now_ms) {
                Some(found) if height == 0 => return Some(found),
                Some(found) => {
                    height -= 1;
                    index = found * FANOUT;
                }
                None if is_top => return None,
                None => {
                    height += 1;
                    index = index / FANOUT + 1;
                }
            }
        }
    }

    /// Adds levels until the top has at most [`FANOUT`] nodes.
    fn add_levels(&mut self) {
        while let Some(top) = self.levels.last()
            && top.len() > FANOUT
        {
            let parent_level = top.chunks(FANOUT).map(min_time).collect();
            self.levels.push(parent_level);
        }
    }
}

fn min_time(times: &[u64]) -> u64 {
    times.iter().copied().min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn matches_linear_search() {
        for len in [1, 31, 32, 33, 1024, 1025, 5000] {
            let mut rng = Rng::new(len as u64);
            let (mut tree, mut model) = (MinTree::new(len, 500), vec![500; len]);
            for step in 0..2000 {
                let (index, at_ms) = (rng.below(model.len()), rng.below(1000) as u64);
                match step % 4 {
                    0 => {
                        tree.push(at_ms);
                        model.push(at_ms);
                    }
                    1 => {
                        tree.lower(index, at_ms);
                        model[index] = at_ms.min(model[index]);
                    }
                    _ => {
                        let at_ms = if step % 8 == 2 { at_ms } else { u64::MAX };
                        tree.set(index, at_ms);
                        model[index] = at_ms;
                    }
                }
                let (from, now_ms) = (rng.below(model.len() + 1), rng.below(1000) as u64 / 10);
                let expected = (from..model.len()).find(|&i| model[i] <= now_ms);
                assert_eq!(tree.next_due(from, now_ms), expected, "len={len} from={from}");
                assert_eq!(tree.min(), min_time(&model));
                assert_eq!(tree.get(index), model[index]);
            }
        }
    }
}
