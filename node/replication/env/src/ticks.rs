//! Coalesced timers for periodic background work.
//!
//! Waking a thread costs far more than most periodic checks do. Periods are therefore rounded to a
//! power of two milliseconds and counted from a common origin, so that all timers of a thread
//! expire together. These instants are also the slot boundaries of tokio's timer wheel, which
//! otherwise wakes the thread a second time for every timer of 64 ms or more.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep, sleep_until};

thread_local! {
    static ORIGIN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Aligns the ticks of this thread. `origin` must be taken right before its runtime is built.
/// Without this call, such as when simulated nodes share a thread, each tick lasts a whole period.
pub fn set_tick_origin(origin: Instant) {
    ORIGIN.set(Some(origin));
}

/// Sleeps until the next multiple of `period`, which is first rounded to the nearest power of two
/// milliseconds: 100 ms becomes 128 ms. The sleep may be arbitrarily short, so it suits periodic
/// work but not a timeout.
pub fn next_tick(period: Duration) -> Sleep {
    let period = round(period);
    let Some(origin) = ORIGIN.get() else { return sleep(period) };
    let ticks = origin.elapsed().as_nanos() / period.as_nanos() + 1;
    sleep_until(origin + Duration::from_nanos_u128(ticks * period.as_nanos()))
}

/// Rounds on a logarithmic scale, so the result differs from `period` by a factor of at most √2.
fn round(period: Duration) -> Duration {
    let millis = period.as_millis().max(1);
    Duration::from_millis(1 << (2 * millis * millis).ilog(4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_are_rounded_to_the_nearest_power_of_two() {
        for (period, rounded) in [(0, 1), (2, 2), (25, 32), (90, 64), (91, 128), (1000, 1024)] {
            assert_eq!(round(Duration::from_millis(period)), Duration::from_millis(rounded));
        }
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn ticks_coincide_whenever_they_start() {
        let origin = Instant::now();
        set_tick_origin(origin);
        for (delay, period, end) in [(5, 100, 128), (0, 100, 256), (70, 250, 512), (1, 1000, 1024)]
        {
            sleep(Duration::from_millis(delay)).await;
            next_tick(Duration::from_millis(period)).await;
            assert_eq!(origin.elapsed(), Duration::from_millis(end));
        }
    }
}
