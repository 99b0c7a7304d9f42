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
    (
        values { $($(#[$value_doc:meta])* $value:ident,)+ }
        latencies { $($(#[$latency_doc:meta])* $latency:ident,)+ }
    ) => {
        /// The main metrics at one time, or their means over a span. A latency is in nanoseconds,
        /// and 0 if nothing was measured.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Sample {
            $($(#[$value_doc])* pub $value: u64,)+
            $($(#[$latency_doc])* pub $latency: u64,)+
        }

        impl Sample {
            pub(super) fn mean(samples: &[Sample]) -> Sample {
                Sample {
                    $($value: mean(samples.iter().map(|sample| sample.$value)),)+
                    $($latency: mean(samples.iter().map(|sample| sample.$latency).filter(|nanos| *nanos > 0)),)+
                }
            }
        }
    };
}

/// Rounds to the nearest integer. Returns 0 if there are no values.
fn mean(values: impl Iterator<Item = u64> + Clone) -> u64 {
    let count = (values.clone().count() as u64).max(1);
    (values.sum::<u64>() + count / 2) / count
}

sample! {
    values {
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
    }
    latencies {
        /// The median latency of requests.
        latency_p50_ns,
        latency_p99_ns,
        latency_p999_ns,
        /// This and the following are the [parts](quoris_types::latency::Stage) of that latency.
        forward_p99_ns,
        wait_p99_ns,
        replicate_p99_ns,
        sync_p99_ns,
        apply_p99_ns,
    }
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
    fn idle_periods_do_not_lower_a_latency() {
        let busy = Sample { commands_per_second: 8, latency_p99_ns: 5_000, ..Sample::default() };
        let expected = Sample { commands_per_second: 4, ..busy };
        assert_eq!(Sample::mean(&[busy, Sample::default()]), expected);
    }

    #[test]
    fn unknown_and_missing_sample_fields_are_tolerated() {
        let sample: Sample = serde_json::from_str(r#"{"keys":3,"moons":2}"#).unwrap();
        assert_eq!(sample, Sample { keys: 3, ..Sample::default() });
    }
}
