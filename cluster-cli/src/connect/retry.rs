//! The backoff for requests that are repeated after a failure.

use std::time::Duration;

use quoris_backoff::Backoff;
use tokio::time::{Instant, sleep};

use crate::error::{CliError, CliResult};
use crate::system::random_bytes;

const INITIAL_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Returns a randomly seeded backoff.
pub fn backoff() -> Backoff {
    backoff_with_initial_delay(INITIAL_DELAY)
}

/// Like [`backoff`], with a custom initial delay.
pub fn backoff_with_initial_delay(initial: Duration) -> Backoff {
    // If no random seed is available, the delays still grow, but the jitter is predictable.
    let seed = random_bytes().map_or(0, u64::from_le_bytes);
    Backoff::new(initial, MAX_DELAY, seed)
}

/// Repeats `attempt` until it succeeds, fails permanently or has failed for `timeout`.
pub async fn with_backoff<T>(
    timeout: Duration,
    is_permanent: fn(&CliError) -> bool,
    mut attempt: impl AsyncFnMut() -> CliResult<T>,
) -> CliResult<T> {
    let (deadline, mut backoff) = (Instant::now() + timeout, backoff());
    loop {
        match attempt().await {
            Err(error) if !is_permanent(&error) && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(backoff.next_delay()).await;
    }
}
