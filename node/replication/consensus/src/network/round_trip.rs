//! Estimates how many entries should be in flight to a follower.
//!
//! The round trip of an append consists of *network time*, during which the nodes can work on other
//! entries, and *service time*: CPU, the sync and queueing. One entry is in service while
//! `network time / service time` others are on the network. More would only queue.
//!
//! The follower reports how long it held each request, as with QUIC's ACK delay (RFC 9002, section
//! 5). The network time is the recent minimum of the remainder. Overload raises the service time
//! and thus lowers the depth, as in TCP Vegas (Brakmo and Peterson, IEEE JSAC 1995).

use std::time::Duration;

/// A minimum is forgotten after one to two periods.
const MINIMUM_PERIOD: Duration = Duration::from_secs(2);

/// The least that an entry is assumed to cost. The measured network time includes system calls and
/// wakeups, which must not enable pipelining between nodes on one machine.
const SERVICE_TIME_MIN: Duration = Duration::from_micros(400);

/// Half of the requests that an append stream may have in flight.
const DEPTH_MAX: usize = 32;

/// The timing of one append request. Points in time are on the leader's boot clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundTrip {
    pub(crate) sent_at: Duration,
    pub(crate) received_at: Duration,
    /// How long the follower held the request.
    pub(crate) ack_delay: Duration,
    pub(crate) has_entries: bool,
}

impl RoundTrip {
    pub(crate) fn total(&self) -> Duration {
        self.received_at.saturating_sub(self.sent_at)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RoundTripEstimator {
    /// The shortest network time in the current and the previous period.
    network_time: Duration,
    period_minimum: Duration,
    period_end: Duration,
    /// A moving average over the requests with entries.
    service_time: Duration,
}

impl RoundTripEstimator {
    pub(crate) fn record(&mut self, sample: RoundTrip) {
        let total = sample.total();
        // The two durations were measured by different clocks.
        let network_time = total.saturating_sub(sample.ack_delay);
        if sample.received_at >= self.period_end {
            let is_first = self.period_end.is_zero();
            self.network_time = if is_first { network_time } else { self.period_minimum };
            self.period_minimum = network_time;
            self.period_end = sample.received_at + MINIMUM_PERIOD;
        }
        self.period_minimum = self.period_minimum.min(network_time);
        self.network_time = self.network_time.min(network_time);
        if sample.has_entries {
            let service_time = total.saturating_sub(self.network_time);
            self.service_time = (self.service_time * 7 + service_time) / 8;
        }
    }

    pub(crate) fn network_time(&self) -> Duration {
        self.network_time
    }

    /// The number of entries that keeps the follower busy without queueing; at least 1.
    pub(crate) fn pipeline_depth(&self) -> usize {
        let on_network =
            self.network_time.div_duration_f64(self.service_time.max(SERVICE_TIME_MIN));
        (1 + on_network.round() as usize).min(DEPTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_follows_the_ratio_of_network_time_to_service_time() {
        let (mut estimator, mut now) = (RoundTripEstimator::default(), Duration::ZERO);
        for (case, network_us, sync_us, queueing_us, depth) in [
            ("one machine", 60, 20, 0, 1),
            ("a slow disk", 60, 10_000, 0, 1),
            ("a busy CPU", 60, 20, 5_000, 1),
            ("zones", 1_000, 500, 0, 3),
            ("zones and a slow disk", 1_000, 10_000, 0, 1),
            ("regions", 40_000, 500, 0, DEPTH_MAX),
            ("one machine again", 60, 20, 0, 1),
        ] {
            for number in 0..100 {
                let queueing_us = if number % 10 == 0 { 0 } else { queueing_us };
                estimator.record(RoundTrip {
                    sent_at: now,
                    received_at: now + Duration::from_micros(network_us + sync_us + queueing_us),
                    ack_delay: Duration::from_micros(sync_us),
                    has_entries: true,
                });
                now += MINIMUM_PERIOD / 20;
            }
            assert_eq!(estimator.pipeline_depth(), depth, "{case}");
        }
    }
}
