//! The environment variables that select the runs of randomized tests, and their generator.

use std::collections::BTreeSet;
use std::ops::Range;

/// Runs a deterministic test for each seed of a [`range`] that starts at `PROPTEST_RNG_SEED` by
/// default, and prints the seed of a failure. `run` returns the names of the cases that it reached.
///
/// # Panics
/// Panics if `seed_count` or more runs have not reached all `cases`.
pub fn run_each(seed_count: u64, cases: &[&str], run: fn(u64) -> BTreeSet<&'static str>) {
    let seeds = range(number("PROPTEST_RNG_SEED").unwrap_or(1), seed_count);
    let mut missing =
        if seeds.end - seeds.start < seed_count { Vec::new() } else { cases.to_vec() };
    for seed in seeds {
        let reached = std::panic::catch_unwind(|| run(seed))
            .unwrap_or_else(|_| panic!("seed {seed} failed; repeat it with FROM={seed} SEEDS=1"));
        missing.retain(|case| !reached.contains(case));
    }
    assert!(missing.is_empty(), "no run has reached {missing:?}");
}

/// Returns the number in the environment variable `name`, or `default` if it is not set.
///
/// # Panics
/// Panics if the value is not a positive number, so that no test passes without running.
pub fn count(name: &str, default: u64) -> u64 {
    let count = number(name).unwrap_or(default);
    assert!(count > 0, "{name} must be at least 1");
    count
}

/// Returns the `SEEDS` seeds that start at `FROM`. The arguments are the defaults of these
/// variables.
///
/// # Panics
/// Panics if a value is not a number, or `SEEDS` is 0.
pub fn range(first: u64, seed_count: u64) -> Range<u64> {
    let first = number("FROM").unwrap_or(first);
    first..first + count("SEEDS", seed_count)
}

/// A linear congruential generator, so that no update of a dependency changes the run of a seed.
#[derive(Debug)]
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
