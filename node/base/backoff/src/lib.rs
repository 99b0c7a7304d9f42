//! Exponential backoff with jitter, used by every retry loop in the node and in `cluster-cli`.
//!
//! This crate only computes delays. The caller sleeps and supplies the seed, so a simulated node
//! retries at the same instants in every run.

#![no_std]

use core::time::Duration;

/// Delays between the attempts of one operation.
///
/// Each delay is drawn uniformly from the upper half of a limit ("equal jitter"). The limit starts
/// at `initial` and doubles after every delay until it reaches `max`.
///
/// ```
/// # use std::time::Duration;
/// let (initial, max) = (Duration::from_millis(20), Duration::from_secs(1));
/// let mut backoff = quoris_backoff::Backoff::new(initial, max, 7);
/// assert!((initial / 2..=initial).contains(&backoff.next_delay()));
/// assert!((initial..=initial * 2).contains(&backoff.next_delay()));
/// ```
#[derive(Clone, Debug)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    limit: Duration,
    rng: fastrand::Rng,
}

impl Backoff {
    /// Equal seeds give equal delays, so callers that may fail together need different seeds.
    pub fn new(initial: Duration, max: Duration, seed: u64) -> Self {
        let initial = initial.min(max);
        Self { initial, max, limit: initial, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Returns how long to wait before the next attempt. Never more than `max`.
    pub fn next_delay(&mut self) -> Duration {
        let half = self.limit / 2;
        self.limit = self.limit.saturating_mul(2).min(self.max);
        half + half.mul_f64(self.rng.f64())
    }

    /// Restarts from `initial`. Call it after a success.
    pub fn reset(&mut self) {
        self.limit = self.initial;
    }

    /// The upper bound of all delays.
    pub fn max_delay(&self) -> Duration {
        self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(seed: u64) -> [Duration; 8] {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1), seed);
        core::array::from_fn(|_| backoff.next_delay())
    }

    #[test]
    fn delays_double_up_to_the_maximum() {
        let limits = [20, 40, 80, 160, 320, 640, 1000, 1000].map(Duration::from_millis);
        for seed in 0..100 {
            for (delay, limit) in delays(seed).into_iter().zip(limits) {
                assert!((limit / 2..=limit).contains(&delay), "seed {seed}: {delay:?}");
            }
        }
    }

    #[test]
    fn delays_depend_only_on_the_seed() {
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }

    #[test]
    fn reset_restarts_from_the_initial_delay() {
        let initial = Duration::from_millis(20);
        let mut backoff = Backoff::new(initial, Duration::from_hours(1), 1);
        for _ in 0..200 {
            backoff.next_delay();
        }
        backoff.reset();
        assert!(backoff.next_delay() <= initial);
    }
}
