//! The expiration times of a table's entries: a tree by entry number, in which each subtree knows its
//! earliest time.
//!
//! The index is separate from the table, so setting the first TTL on a hash with a million fields
//! costs no more than any later one.

use crate::types::CowMap;
use crate::types::cow_map::{Subtree, Summary};

/// Expiration times, in milliseconds since the Unix epoch, for the entries that have one.
#[derive(Clone, Debug, Default)]
pub(in crate::types) struct ExpiryIndex {
    deadlines: CowMap<u32, Deadline, Deadline>,
    /// The summary of the whole tree, which every access to the table needs.
    earliest: Option<Deadline>,
}

/// An expiration time that needs no padding next to an entry number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
struct Deadline {
    at_ms: u64,
}

impl Summary<Deadline> for Deadline {
    fn of(deadline: &Deadline) -> Self {
        *deadline
    }

    fn merge(self, other: Self) -> Self {
        self.min(other)
    }
}

impl ExpiryIndex {
    pub fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Returns the expiration time of entry `index`.
    pub fn get(&self, index: usize) -> Option<u64> {
        self.deadlines.get(&to_u32(index)).map(|deadline| deadline.at_ms)
    }

    /// Sets or clears the expiration time of entry `index`.
    pub fn set(&mut self, index: usize, expire_at_ms: Option<u64>) {
        match expire_at_ms {
            Some(at_ms) => self.deadlines.insert(to_u32(index), Deadline { at_ms }),
            None => self.deadlines.remove(&to_u32(index)),
        };
        self.earliest = self.deadlines.summary();
    }

    /// Mirrors a `swap_remove` on the table.
    pub fn swap_remove(&mut self, index: usize, last: usize) {
        let moved = self.deadlines.remove(&to_u32(last)).filter(|_| index != last);
        self.set(index, moved.map(|deadline| deadline.at_ms));
    }

    pub fn earliest_ms(&self) -> Option<u64> {
        self.earliest.map(|deadline| deadline.at_ms)
    }

    /// Returns the first entry with the earliest expiration time, if it has expired.
    pub fn first_expired(&self, now_ms: u64) -> Option<usize> {
        let earliest = self.earliest.filter(|deadline| deadline.at_ms <= now_ms)?;
        let mut tree = self.deadlines.root()?;
        loop {
            let Some(branch) = tree.branches().find(|branch| branch.summary == earliest) else {
                let (index, _) = tree.entries().iter().find(|(_, found)| *found == earliest)?;
                return Some(*index as usize);
            };
            tree = branch.subtree;
        }
    }

    /// Counts the expired entries, up to `limit`.
    pub fn count_expired(&self, now_ms: u64, limit: usize) -> usize {
        let has_expired = self.earliest_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let root = self.deadlines.root().filter(|_| has_expired);
        root.map_or(0, |root| count_expired(&root, now_ms, limit))
    }

    /// Estimates the number of allocations. A node holds about 24 entries in two allocations.
    pub fn allocation_count(&self) -> usize {
        self.deadlines.len() / 12
    }

    /// Estimates the heap memory used, assuming that tree nodes are three quarters full.
    pub fn heap_bytes(&self) -> usize {
        self.deadlines.len() * size_of::<(u32, Deadline)>() * 4 / 3
    }
}

fn count_expired(tree: &Subtree<'_, u32, Deadline, Deadline>, now_ms: u64, limit: usize) -> usize {
    let mut count = tree.entries().iter().filter(|(_, deadline)| deadline.at_ms <= now_ms).count();
    for branch in tree.branches() {
        if count < limit && branch.summary.at_ms <= now_ms {
            count += count_expired(&branch.subtree, now_ms, limit - count);
        }
    }
    count.min(limit)
}

fn to_u32(index: usize) -> u32 {
    u32::try_from(index).expect("a table has fewer than 4 billion entries")
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn entries_expire_by_time_and_then_by_number() {
        let (mut index, rng) = (ExpiryIndex::default(), &mut Rng::new(1));
        let mut random_deadline = || Some(rng.below(200) as u64).filter(|at_ms| *at_ms < 150);
        let mut model: Vec<_> = (0..2000).map(|_| random_deadline()).collect();
        model.iter().enumerate().for_each(|(number, at_ms)| index.set(number, *at_ms));
        assert!(index.heap_bytes() <= 16 * model.iter().flatten().count());
        for now_ms in (0..200).step_by(7) {
            let changed = now_ms as usize;
            model[changed] = random_deadline();
            index.set(changed, model[changed]);
            let expired = model.iter().flatten().filter(|at_ms| **at_ms <= now_ms).count();
            assert_eq!(index.count_expired(now_ms, usize::MAX), expired);
            assert_eq!(index.count_expired(now_ms, 40), expired.min(40));
            for _ in 0..expired {
                let timed = model.iter().zip(0..).filter_map(|(at_ms, n)| Some(((*at_ms)?, n)));
                let (at_ms, number) = timed.min().expect("an entry has expired");
                assert_eq!(index.earliest_ms(), Some(at_ms));
                assert_eq!(index.first_expired(now_ms), Some(number));
                index.swap_remove(number, model.len() - 1);
                model.swap_remove(number);
            }
            assert_eq!(index.first_expired(now_ms), None);
        }
        assert!(index.is_empty() && index.earliest_ms().is_none());
    }
}
