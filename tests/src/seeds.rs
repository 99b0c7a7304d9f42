//! The environment variables that select the runs of randomized tests.

use std::ops::Range;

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

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
