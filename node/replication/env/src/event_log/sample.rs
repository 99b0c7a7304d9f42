//! Metric samples, retained at 10-second resolution for an hour, as 1-minute means for a day, and
//! as 10-minute means for a week.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The sampling interval.
pub const PERIOD: Duration = Duration::from_secs(10);

/// The resolutions, from finest to coarsest.
pub(super) const RESOLUTIONS: [Resolution; 3] = [
    Resolution { name: "samples-10s", factor: 1, retention: 360 },
    Resolution { name: "samples-1m", factor: 6, retention: 24 * 60 },
    Resolution { name: "samples-10m", factor: 10, retention: 7 * 24 * 6 },
];

/// A series of samples. Each is the mean of `factor` samples of the previous resolution, and the
/// newest `retention` samples are kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resolution {
    pub(super) name: &'static str,
    pub(super) factor: u32,
    pub(super) retention: usize,
}

macro_rules! sample {
    ($($(#[$doc:meta])* $field:ident),+ $(,)?) => {
        /// The main metrics at one time, or their means over a span.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Sample {
            $($(#[$doc])* pub $field: u64,)+
        }

        impl Sample {
            /// Returns the means, rounded to the nearest integer. All zero for an empty slice.
            pub(super) fn mean(samples: &[Sample]) -> Sample {
                let count = (samples.len() as u64).max(1);
                Sample {
                    $($field: (samples.iter().map(|sample| sample.$field).sum::<u64>() + count / 2) / count,)+
                }
            }
        }
    };
}

sample! {
    /// Commands per second.
    commands_per_second,
    /// Bytes from clients per second.
    bytes_in_per_second,
    /// Bytes to clients per second.
    bytes_out_per_second,
    /// Bytes that the process has allocated.
    memory_bytes,
    /// Keys over all databases.
    keys,
    /// Connected clients.
    clients,
    /// Replication lag in entries: on a leader, that of its slowest follower; on a follower, the
    /// entries that are committed but not applied.
    lag_entries,
    /// Keyspace hits per second.
    hits_per_second,
    /// Keyspace misses per second.
    misses_per_second,
    /// Median time from the arrival of a command to its reply, in nanoseconds. For writes this
    /// includes the wait for the commit.
    latency_p50_ns,
    /// The 99th percentile of the same latency.
    latency_p99_ns,
    /// The 99.9th percentile of the same latency.
    latency_p999_ns,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mean_is_rounded_to_the_nearest() {
        let sample = |keys| Sample { keys, clients: 7, ..Sample::default() };
        assert_eq!(Sample::mean(&[sample(1), sample(2)]), sample(2));
        assert_eq!(Sample::mean(&[sample(1), sample(1), sample(2)]), sample(1));
        assert_eq!(Sample::mean(&[]), Sample::default());
    }

    #[test]
    fn unknown_and_missing_sample_fields_are_tolerated() {
        let sample: Sample = serde_json::from_str(r#"{"keys":3,"moons":2}"#).unwrap();
        assert_eq!(sample, Sample { keys: 3, ..Sample::default() });
    }
}
