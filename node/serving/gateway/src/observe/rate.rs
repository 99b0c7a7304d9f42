//! Moving averages for the `instantaneous_*` fields of `INFO`.

use std::time::Duration;

use tokio::time::Instant;

/// Size of the averaging window.
const WINDOW_SAMPLES: usize = 16;
/// Minimum time between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// How many [`Counter`]s there are.
const COUNTERS: usize = 4;

/// The counters, in the order in which they are sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counter {
    Commands,
    /// Bytes from clients.
    BytesIn,
    /// Bytes to clients.
    BytesOut,
    EventLoopCycles,
}

/// The recent per-second rates of each [`Counter`].
#[derive(Debug, Default)]
pub struct Rates {
    /// The time and counter values of the previous sample.
    last: Option<(Instant, [u64; COUNTERS])>,
    per_second: [[u64; WINDOW_SAMPLES]; COUNTERS],
    next_index: usize,
}

impl Rates {
    /// Takes a sample if the previous one is old enough. Returns whether it did.
    pub(crate) fn sample(&mut self, now: Instant, counts: [u64; COUNTERS]) -> bool {
        let Some((sampled_at, previous)) = self.last else {
            self.last = Some((now, counts));
            return true;
        };
        let elapsed = now.saturating_duration_since(sampled_at);
        if elapsed < SAMPLE_INTERVAL {
            return false;
        }
        let micros = elapsed.as_micros() as u64;
        for (rates, (count, previous)) in
            self.per_second.iter_mut().zip(counts.iter().zip(previous))
        {
            // A counter reset yields a rate of zero.
            let delta = count.saturating_sub(previous);
            rates[self.next_index] = delta.saturating_mul(1_000_000) / micros;
        }
        self.next_index = (self.next_index + 1) % WINDOW_SAMPLES;
        self.last = Some((now, counts));
        true
    }

    /// The average growth of a counter per second.
    pub fn per_second(&self, counter: Counter) -> u64 {
        self.per_second[counter as usize].iter().sum::<u64>() / WINDOW_SAMPLES as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_a_steady_rate() {
        let (mut rates, mut now) = (Rates::default(), Instant::now());
        for step in 0..=32_u64 {
            assert!(rates.sample(now, [step * 50, step * 1000, 0, 0]));
            assert!(!rates.sample(now + Duration::from_millis(99), [9, 9, 9, 9]));
            now += SAMPLE_INTERVAL;
        }
        assert_eq!(rates.per_second(Counter::Commands), 500);
        assert_eq!(rates.per_second(Counter::BytesIn), 10_000);
        assert_eq!(rates.per_second(Counter::BytesOut), 0);
    }

    #[test]
    fn counter_reset_yields_zero_rate() {
        let (mut rates, now) = (Rates::default(), Instant::now());
        rates.sample(now, [1000, 0, 0, 0]);
        rates.sample(now + SAMPLE_INTERVAL, [0, 0, 0, 0]);
        assert_eq!(rates.per_second(Counter::Commands), 0);
    }
}
