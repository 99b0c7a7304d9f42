//! Latency histograms: nodes record them, and `INFO` carries them to other nodes and to the tools.

use alloc::boxed::Box;
use alloc::vec;
use core::fmt;
use core::ops::{Index, IndexMut};
use core::time::Duration;

/// Number of power-of-two ranges in a histogram. It covers 2^40 ns, about 18 minutes.
const OCTAVES: usize = 40;
/// Buckets per power of two, which makes each at most 12.5 % wide.
const SUB_BUCKETS: usize = 8;

/// A request, or a part of the time that it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// From the arrival of a command or a pipeline until its last reply is sent.
    Request,
    /// Until a batch is proposed, or until a parked command can run.
    Wait,
    /// From the gateway to the leaders and back, including the stages on the leaders.
    Forward,
    /// From the leader to a follower that the quorum needs and back, including the follower's sync.
    Replicate,
    /// From the append of an entry until it is as durable as `appendfsync` requires.
    Sync,
    /// The execution of a batch on the leader.
    Apply,
}

impl Stage {
    /// The parts of a [`Stage::Request`].
    pub const PARTS: [Stage; 5] =
        [Self::Forward, Self::Wait, Self::Replicate, Self::Sync, Self::Apply];

    pub fn all() -> impl Iterator<Item = Stage> {
        [Self::Request].into_iter().chain(Self::PARTS)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Wait => "wait",
            Self::Forward => "forward",
            Self::Replicate => "replicate",
            Self::Sync => "sync",
            Self::Apply => "apply",
        }
    }
}

/// One histogram for each [`Stage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies([Histogram; 1 + Stage::PARTS.len()]);

impl Latencies {
    /// A field of `INFO latency` has this prefix, followed by the name of its stage.
    pub const FIELD_PREFIX: &str = "quoris_latency_";

    pub fn add(&mut self, other: &Latencies) {
        Stage::all().for_each(|stage| self[stage].add(&other[stage]));
    }

    /// Returns the samples recorded since the earlier copy `before`.
    #[must_use]
    pub fn since(&self, before: &Latencies) -> Latencies {
        Latencies(core::array::from_fn(|index| self.0[index].since(&before.0[index])))
    }
}

impl Index<Stage> for Latencies {
    type Output = Histogram;

    #[inline]
    fn index(&self, stage: Stage) -> &Histogram {
        &self.0[stage as usize]
    }
}

impl IndexMut<Stage> for Latencies {
    #[inline]
    fn index_mut(&mut self, stage: Stage) -> &mut Histogram {
        &mut self.0[stage as usize]
    }
}

/// A log-linear histogram of durations.
///
/// It displays as the value of an `INFO` field. All times are in microseconds, except that a bucket
/// is named by its upper bound in nanoseconds:
///
/// ```text
/// count=3,usec=5,p50=1.024,p99=3.072,p99.9=3.072,buckets=1024x2;3072x1
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram {
    counts: Box<[u64]>,
    total_nanos: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Histogram { counts: vec![0; OCTAVES * SUB_BUCKETS].into_boxed_slice(), total_nanos: 0 }
    }
}

impl Histogram {
    /// Counts `count` samples of `nanos`.
    #[inline]
    pub fn record(&mut self, nanos: u64, count: u64) {
        self.counts[bucket_index(nanos)] += count;
        self.total_nanos = self.total_nanos.wrapping_add(nanos.wrapping_mul(count));
    }

    #[inline]
    pub fn record_duration(&mut self, duration: Duration) {
        self.record(duration.as_nanos() as u64, 1);
    }

    /// Adds the samples of `other`.
    pub fn add(&mut self, other: &Histogram) {
        for (count, other_count) in self.counts.iter_mut().zip(&other.counts) {
            *count = count.saturating_add(*other_count);
        }
        self.total_nanos = self.total_nanos.wrapping_add(other.total_nanos);
    }

    /// Returns the samples recorded since the earlier copy `before`: all of them, if the histogram
    /// has been reset in between.
    #[must_use]
    pub fn since(&self, before: &Histogram) -> Histogram {
        let counts = self.counts.iter().zip(&before.counts);
        let counts: Option<_> = counts.map(|(now, before)| now.checked_sub(*before)).collect();
        let total_nanos = self.total_nanos.wrapping_sub(before.total_nanos);
        counts.map_or_else(|| self.clone(), |counts| Histogram { counts, total_nanos })
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all samples.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_nanos)
    }

    /// The duration in nanoseconds that `fraction` (0 to 1) of the samples did not exceed, or 0 if
    /// there are none.
    pub fn percentile(&self, fraction: f64) -> u64 {
        let rank = self.count() as f64 * fraction;
        self.cumulative().find(|(_, count)| *count as f64 >= rank).map_or(0, |(bound, _)| bound)
    }

    /// Returns the upper bound in nanoseconds and the count of each non-empty bucket.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let counts = self.counts.iter().enumerate().filter(|(_, count)| **count > 0);
        counts.map(|(index, count)| (upper_bound(index), *count))
    }

    /// Like [`Histogram::buckets`], with cumulative counts.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.buckets().scan(0, |cumulative, (bound, count)| {
            *cumulative += count;
            Some((bound, *cumulative))
        })
    }

    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Histogram> {
        let mut histogram = Histogram::default();
        let value = |key: &str| text.split(',').find_map(|pair| pair.strip_prefix(key));
        for bucket in value("buckets=")?.split_terminator(';') {
            let (bound, count) = bucket.split_once('x')?;
            let index = bucket_index(bound.parse::<u64>().ok()?.checked_sub(1)?);
            histogram.counts[index] = count.parse().ok()?;
        }
        histogram.total_nanos = value("usec=")?.parse::<u64>().ok()?.wrapping_mul(1000);
        Some(histogram)
    }
}

impl fmt::Display for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},usec={}", self.count(), self.total_nanos / 1000)?;
        for percent in [50.0, 99.0, 99.9] {
            let nanos = self.percentile(percent / 100.0);
            write!(f, ",p{percent}={}.{:03}", nanos / 1000, nanos % 1000)?;
        }
        f.write_str(",buckets=")?;
        for (index, (bound, count)) in self.buckets().enumerate() {
            write!(f, "{}{bound}x{count}", if index == 0 { "" } else { ";" })?;
        }
        Ok(())
    }
}

#[inline]
fn bucket_index(nanos: u64) -> usize {
    let nanos = nanos.max(SUB_BUCKETS as u64);
    let octave = nanos.ilog2() as usize;
    let sub_bucket = (nanos >> (octave - 3)) as usize & (SUB_BUCKETS - 1);
    (octave * SUB_BUCKETS + sub_bucket).min(OCTAVES * SUB_BUCKETS - 1)
}

/// Only for the indexes that [`bucket_index`] returns.
fn upper_bound(index: usize) -> u64 {
    let (octave, sub_bucket) = (index / SUB_BUCKETS, index % SUB_BUCKETS);
    ((SUB_BUCKETS + sub_bucket + 1) as u64) << (octave - 3)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    fn histogram(samples: &[(u64, u64)]) -> Histogram {
        let mut histogram = Histogram::default();
        for (nanos, count) in samples {
            histogram.record(*nanos, *count);
        }
        histogram
    }

    #[test]
    fn percentile_error_is_at_most_one_eighth() {
        for nanos in [8, 9, 100, 1_000, 123_456, 7_000_000_000] {
            let percentile = histogram(&[(nanos, 3)]).percentile(0.99);
            assert!((nanos..=nanos + nanos / 8 + 1).contains(&percentile), "{nanos}: {percentile}");
        }
    }

    #[test]
    fn percentiles_follow_the_ranks() {
        let histogram = histogram(&[(1_000, 90), (1_000_000, 10)]);
        let percentiles = [0.0, 0.9, 0.901, 1.0].map(|fraction| histogram.percentile(fraction));
        assert_eq!(percentiles, [1024, 1024, 1 << 20, 1 << 20]);
        assert_eq!(Histogram::default().percentile(0.5), 0);
    }

    #[test]
    fn since_returns_the_new_samples_even_after_a_reset() {
        let (before, added) = (histogram(&[(1_000, 1_000)]), histogram(&[(1_000_000, 1)]));
        let mut now = before.clone();
        now.add(&added);
        assert_eq!(now.since(&before), added);
        assert_eq!(added.since(&before), added);
    }

    #[test]
    fn text_round_trips() {
        let example = histogram(&[(1_000, 2), (3_000, 1)]);
        let text = "count=3,usec=5,p50=1.024,p99=3.072,p99.9=3.072,buckets=1024x2;3072x1";
        assert_eq!(example.to_string(), text);
        for original in [example, Histogram::default(), histogram(&[(0, 1), (1 << 50, 125)])] {
            assert_eq!(Histogram::parse(&original.to_string()), Some(original));
        }
        for malformed in ["", "usec=1", "usec=1,buckets=0x1", "usec=1,buckets=9", "buckets="] {
            assert_eq!(Histogram::parse(malformed), None, "{malformed}");
        }
    }
}
