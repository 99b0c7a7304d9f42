//! A tree of minimums over an array of timestamps.
//!
//! ```text
//! top     ── the minimum of each 32 nodes below
//!  …
//! times   ── one per index
//! ```
//!
//! Lowering a time costs one comparison unless it becomes the minimum of its group. Finding the
//! next index that is due takes logarithmic time.

use alloc::vec;
use alloc::vec::Vec;

/// Number of children per node.
const FAN: usize = 32;

/// An array of times, in milliseconds since the Unix epoch, with fast minimum queries.
#[derive(Debug, Default)]
pub(super) struct Earliest {
    /// The leaves first, then each level above. The last has at most [`FANOUT`] nodes.
    rows: Vec<Vec<u64>>,
}

impl Earliest {
    /// Creates `len` leaves that are all `at_ms`.
    pub(super) fn new(places: usize, at_ms: u64) -> Self {
        let mut earliest = Earliest { rows: vec![vec![at_ms; places]] };
        earliest.raise_top();
        earliest
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the time at `index`, or `u64::MAX` if it is out of range.
    #[inline]
    pub(super) fn at(&self, place: usize) -> u64 {
        self.rows.first().and_then(|times| times.get(place)).copied().unwrap_or(u64::MAX)
    }

    /// Returns the minimum of all times.
    pub(super) fn first(&self) -> u64 {
        self.rows.last().map_or(u64::MAX, |top| least(top))
    }

    /// Appends a leaf.
    pub(super) fn push(&mut self, at_ms: u64) {
        let mut place = self.rows.first().map_or(0, Vec::len);
        let last = place;
        for row in &mut self.rows {
            if place == row.len() {
                row.push(u64::MAX);
            }
            place /= FAN;
        }
        self.raise_top();
        self.lower(last, at_ms);
    }

    /// Sets the time at `index` to `at_ms` if that is earlier.
    #[inline]
    pub(super) fn lower(&mut self, mut place: usize, at_ms: u64) {
        for row in &mut self.rows {
            if row[place] <= at_ms {
                return;
            }
            row[place] = at_ms;
            place /= FAN;
        }
    }

    pub(super) fn set(&mut self, mut place: usize, at_ms: u64) {
        self.rows[0][place] = at_ms;
        for above in 1..self.rows.len() {
            place /= FAN;
            let below = &self.rows[above - 1];
            let end = below.len().min((place + 1) * FAN);
            self.rows[above][place] = least(&below[place * FAN..end]);
        }
    }

    /// Returns the first index from `index` on whose time is at most `now_ms`.
    pub(super) fn next_due(&self, mut place: usize, now_ms: u64) -> Option<usize> {
        let mut height = 0;
        loop {
            let row = self.rows.get(height)?;
            let is_top = height + 1 == self.rows.len();
            let end = if is_top { row.len() } else { row.len().min((place / FAN + 1) * FAN) };
            match (place..end).find(|&at| row[at] <= now_ms) {
                Some(found) if height == 0 => return Some(found),
                Some(found) => {
                    height -= 1;
                    place = found * FAN;
                }
                None if is_top => return None,
                None => {
                    height += 1;
                    place = place / FAN + 1;
                }
            }
        }
    }

    /// Returns the heap memory used, in bytes.
    pub(super) fn allocated(&self) -> usize {
        self.rows.iter().map(|row| row.capacity() * size_of::<u64>()).sum()
    }

    /// Adds levels until the top has at most [`FANOUT`] nodes.
    fn raise_top(&mut self) {
        while let Some(top) = self.rows.last()
            && top.len() > FAN
        {
            let above = top.chunks(FAN).map(least).collect();
            self.rows.push(above);
        }
    }
}

fn least(times: &[u64]) -> u64 {
    times.iter().copied().min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn it_finds_what_a_plain_list_finds() {
        for places in [1, 31, 32, 33, 1024, 1025, 5000] {
            let mut rng = Rng::new(places as u64);
            let (mut earliest, mut plain) = (Earliest::new(places, 500), vec![500; places]);
            for step in 0..2000 {
                let (place, at_ms) = (rng.below(plain.len()), rng.below(1000) as u64);
                match step % 4 {
                    0 => {
                        earliest.push(at_ms);
                        plain.push(at_ms);
                    }
                    1 => {
                        earliest.lower(place, at_ms);
                        plain[place] = at_ms.min(plain[place]);
                    }
                    _ => {
                        let at_ms = if step % 8 == 2 { at_ms } else { u64::MAX };
                        earliest.set(place, at_ms);
                        plain[place] = at_ms;
                    }
                }
                let (from, now_ms) = (rng.below(plain.len() + 1), rng.below(1000) as u64 / 10);
                let expected = (from..plain.len()).find(|&at| plain[at] <= now_ms);
                assert_eq!(earliest.next_due(from, now_ms), expected, "of {places} from {from}");
                assert_eq!(earliest.first(), least(&plain));
                assert_eq!(earliest.at(place), plain[place]);
            }
        }
    }
}
