//! LRU and LFU metadata: 24 bits per entry, used for eviction.
//!
//! ```text
//! LRU   seconds modulo 2^24 of the last use
//! LFU   minutes modulo 2^16 of the last decay, then a logarithmic counter of 8 bits
//! ```
//!
//! Reads update the metadata and are not replicated, so it is the only part of an entry that
//! differs between replicas. It is excluded from snapshots and digests, and applying a log entry
//! must not depend on it. The leader uses it to select the keys whose eviction it proposes.
//!
//! Parameters named `access` hold these 24 bits.
//!
//! The counter works as in Redis: an access increments it with probability 1 / ((counter - 5) * 10
//! + 1), and each idle minute decrements it.

use super::rank::EvictionRank;
use crate::rng::Rng;

/// Covers the 24 bits of LRU/LFU metadata.
pub const ACCESS_MASK: u32 = (1 << 24) - 1;

/// Initial LFU counter, which protects a new entry from immediate eviction.
const COUNTER_START: u32 = 5;
/// Redis's default `lfu-log-factor`: a higher value makes the counter grow more slowly.
const LOG_FACTOR: u32 = 10;

/// The time of an access, and whether LRU or LFU metadata is kept.
#[derive(Clone, Copy, Debug)]
pub struct AccessClock {
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Whether frequency is recorded instead of time.
    pub track_frequency: bool,
}

impl AccessClock {
    /// Returns the metadata of a newly created entry.
    #[inline]
    pub fn initial(self) -> u32 {
        if self.track_frequency {
            lfu_clock(self.now_ms) << 8 | COUNTER_START
        } else {
            lru_clock(self.now_ms)
        }
    }

    /// Returns the LFU metadata after an access. `sequence` must differ between the accesses of one
    /// millisecond, which would otherwise all increment the counter or all leave it.
    pub(super) fn count(self, access: u32, sequence: u64) -> u32 {
        let counter = u32::from(frequency(access, self.now_ms));
        let rng = Rng::new(self.now_ms.rotate_left(32) ^ sequence);
        lfu_clock(self.now_ms) << 8 | log_increment(counter, rng)
    }

    /// Returns the eviction rank of an entry that was just accessed.
    #[inline]
    pub(super) fn rank(self, access: u32) -> EvictionRank {
        if self.track_frequency {
            EvictionRank::from_frequency(access as u8)
        } else {
            EvictionRank::default()
        }
    }

    /// Builds the metadata for an explicit idle time or LFU counter. Returns `None` if the one that
    /// the policy tracks is not given.
    pub fn encode(self, idle_seconds: Option<u64>, frequency: Option<u8>) -> Option<u32> {
        if self.track_frequency {
            return frequency.map(|count| lfu_clock(self.now_ms) << 8 | u32::from(count));
        }
        // The idle time saturates at the largest representable value.
        let idle =
            idle_seconds.map(|idle| u32::try_from(idle).unwrap_or(ACCESS_MASK).min(ACCESS_MASK));
        idle.map(|idle| lru_clock(self.now_ms).wrapping_sub(idle) & ACCESS_MASK)
    }
}

/// Numbers the accesses of writes for [`AccessClock::count`]. The generator of the log entry cannot
/// serve, because the results of commands depend on how often it has been used.
#[derive(Debug, Default)]
pub(crate) struct WriteSequence(u64);

impl WriteSequence {
    #[inline]
    pub(crate) fn advance(&mut self) -> u64 {
        // Downward, because reads count upward.
        self.0 = self.0.wrapping_sub(1);
        self.0
    }
}

/// The seconds since the last use.
pub fn idle_seconds(access: u32, now_ms: u64) -> u32 {
    lru_clock(now_ms).wrapping_sub(access) & ACCESS_MASK
}

/// Returns the LFU counter after decay.
pub fn frequency(access: u32, now_ms: u64) -> u8 {
    let idle_minutes = lfu_clock(now_ms).wrapping_sub(access >> 8) & 0xffff;
    (access & 0xff).saturating_sub(idle_minutes) as u8
}

/// Increments the LFU counter with a probability that falls as it grows.
fn log_increment(counter: u32, mut rng: Rng) -> u32 {
    let denominator = counter.saturating_sub(COUNTER_START) * LOG_FACTOR + 1;
    counter + u32::from(counter < 255 && rng.below(denominator as usize) == 0)
}

/// Returns the time in seconds, modulo 2^24.
#[inline]
pub(super) fn lru_clock(now_ms: u64) -> u32 {
    (now_ms / 1000) as u32 & ACCESS_MASK
}

/// Returns the time in minutes, modulo 2^16.
fn lfu_clock(now_ms: u64) -> u32 {
    (now_ms / 60_000) as u32 & 0xffff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_survives_the_clock_wrapping_around() {
        let start = u64::from(ACCESS_MASK) * 1000;
        let access = AccessClock { now_ms: start, track_frequency: false }.initial();
        assert_eq!(idle_seconds(access, start + 5000), 5);
    }

    #[test]
    fn lfu_counter_rises_with_access_and_decays_with_time() {
        let clock_at = |now_ms| AccessClock { now_ms, track_frequency: true };
        let mut access = clock_at(0).initial();
        for now_ms in 0..10_000 {
            access = clock_at(now_ms).count(access, 0);
        }
        let counter = frequency(access, 10_000);
        assert!((10..200).contains(&counter), "ten thousand uses gave {counter}");
        assert_eq!(frequency(access, 10_000 + 60_000 * 3), counter - 3);
        assert_eq!(frequency(access, 60_000 * 1000), 0);
    }
}
