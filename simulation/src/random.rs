//! The seeded random number generator from which every choice of a run is derived.

use std::time::Duration;

use quoris_engine::Rng;

/// `SplitMix64` (Steele, Lea, Flood, OOPSLA 2014). Implemented here so that dependency upgrades
/// cannot change what a seed produces.
#[derive(Clone, Debug)]
pub struct Random(Rng);

impl Random {
    pub const fn new(seed: u64) -> Self {
        Random(Rng::new(seed))
    }

    /// Derives an independent generator; `stream` distinguishes its purpose.
    #[must_use]
    pub fn fork(&mut self, stream: u64) -> Random {
        Random::new(self.next_u64() ^ stream.wrapping_mul(0xd6e8_feb8_6659_fd93))
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`. Panics if `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound as usize) as u64
    }

    /// Returns true with a probability of `percent` percent.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a duration of `from..=to` whole milliseconds.
    pub fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.below(to - from + 1))
    }

    /// Returns a random element. Panics if `items` is empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}
