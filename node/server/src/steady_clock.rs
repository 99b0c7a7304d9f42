//! A wall clock that follows a large forward step only after the step has lasted a minute.
//!
//! Shard time never decreases, so a brief error that all nodes share, such as one bad answer of a
//! time server, would otherwise expire keys early for hours. Every node filters its own clock, both
//! for its timestamps and for the samples that it sends to its leader. A failover during the error
//! therefore changes nothing.
//!
//! A step is a change of the *offset*: the wall clock minus the boot clock. A backward step is
//! followed at once, but for a minute the clock may return from it without delay. A new process
//! trusts its first reading.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::CLOCK_SKEW_MAX_MS;
use quoris_env::Clock;

/// How long a step must last to be adopted.
const STEP_DELAY: Duration = Duration::from_mins(1);

/// Filters the steps of another clock. It must be read regularly, or it mistakes drift for a step.
pub(crate) struct SteadyClock {
    source: Rc<dyn Clock>,
    /// The adopted offset.
    offset_ms: Cell<i64>,
    step: Cell<Option<Step>>,
}

/// A deviation from the adopted offset.
#[derive(Clone, Copy)]
struct Step {
    /// The boot time at which it was first seen.
    since: Duration,
    /// Its smallest extent since then; negative if the clock is behind.
    size_ms: i64,
}

impl SteadyClock {
    pub(crate) fn new(source: Rc<dyn Clock>) -> Self {
        let offset_ms = offset_ms(source.unix_ms(), source.boot_time());
        SteadyClock { source, offset_ms: Cell::new(offset_ms), step: Cell::new(None) }
    }

    /// Records that the clock deviates by `size_ms` at `now`. Returns the part that is not adopted.
    #[cold]
    fn observe_step(&self, size_ms: i64, now: Duration) -> i64 {
        let known = self.step.take().filter(|step| step.size_ms.signum() == size_ms.signum());
        let mut step = known.unwrap_or_else(|| {
            tracing::warn!(step_ms = size_ms, "the wall clock has jumped");
            Step { since: now, size_ms }
        });
        step.size_ms = std::cmp::min_by_key(step.size_ms, size_ms, |ms| ms.abs());
        if now < step.since + STEP_DELAY {
            self.step.set(Some(step));
            return size_ms;
        }
        tracing::warn!(step_ms = step.size_ms, "adopting a clock jump that has lasted a minute");
        self.offset_ms.update(|ms| ms + step.size_ms);
        size_ms - step.size_ms
    }
}

fn offset_ms(unix_ms: u64, boot_time: Duration) -> i64 {
    unix_ms.cast_signed() - boot_time.as_millis() as i64
}

impl Clock for SteadyClock {
    fn unix_ms(&self) -> u64 {
        // In this order, a pause between the two readings looks like a harmless backward step.
        let (unix_ms, now) = (self.source.unix_ms(), self.source.boot_time());
        let deviation_ms = offset_ms(unix_ms, now) - self.offset_ms.get();
        if deviation_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS {
            return unix_ms.saturating_add_signed(-self.observe_step(deviation_ms, now).max(0));
        }
        self.offset_ms.update(|ms| ms + deviation_ms);
        self.step.set(None);
        unix_ms
    }

    fn boot_time(&self) -> Duration {
        self.source.boot_time()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_S: i64 = 1_700_000_000;

    /// The boot time and the error of the wall clock, in seconds.
    #[derive(Default)]
    struct TestClock(Cell<(i64, i64)>);

    impl Clock for TestClock {
        fn unix_ms(&self) -> u64 {
            let (now_s, error_s) = self.0.get();
            (START_S + now_s + error_s) as u64 * 1000
        }

        fn boot_time(&self) -> Duration {
            Duration::from_secs(self.0.get().0 as u64)
        }
    }

    #[test]
    fn only_lasting_forward_steps_are_followed() {
        // Each reading has the boot time, the error of the source and the expected error.
        let table: [&[(i64, i64, i64)]; 6] = [
            &[(1, 2, 2), (2, 4, 4), (3, 3, 3)],
            &[(1, 7200, 0), (60, 7200, 0), (61, 7200, 7200), (62, 0, 0)],
            &[(1, 7200, 0), (5, 0, 0), (70, 7200, 0)],
            &[(1, 10, 0), (60, 7200, 0), (61, 7200, 10), (62, 10, 10)],
            &[(1, -7200, -7200), (5, 0, 0)],
            &[(1, -7200, -7200), (61, -7200, -7200), (62, 0, -7200), (122, 0, 0)],
        ];
        for readings in table {
            let source = Rc::new(TestClock::default());
            let clock = SteadyClock::new(source.clone());
            for &(now_s, error_s, expected_s) in readings {
                source.0.set((now_s, error_s));
                let actual_s = clock.unix_ms().cast_signed() / 1000 - START_S - now_s;
                assert_eq!(actual_s, expected_s, "at {now_s} s of {readings:?}");
            }
        }
    }
}
