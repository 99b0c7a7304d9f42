//! Limits how long a leader pops elements for the blocked clients of a silent gateway.
//!
//! While a gateway has blocking commands, the leader sends probes on its stream, one at a time. Each
//! reply renews the lease. Expiry only suspends pops: the stream, the session and the clients' queue
//! positions remain.
//!
//! The lease counts from when the probe was sent, because a reply that was delayed does not show that
//! the gateway is still alive. A delay that two successive probes have in common is added, so that a
//! slow or congested link does not suspend pops forever.

use std::time::Duration;

use tokio::time::Instant;

/// Neither grows with `cluster-node-timeout`, because a needless expiry only delays a pop.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const DURATION: Duration = Duration::from_millis(750);

#[derive(Debug, Default)]
pub(super) struct PopLease {
    /// `None` while the gateway is not monitored.
    expires_at: Option<Instant>,
    /// Present while a probe is outstanding.
    probe_sent_at: Option<Instant>,
    last_round_trip: Duration,
}

impl PopLease {
    /// Starts monitoring a gateway whose blocking command has just arrived, unless it is monitored
    /// already.
    pub(super) fn start(&mut self, now: Instant) {
        self.expires_at.get_or_insert(now + DURATION);
    }

    /// Ends the monitoring. No probe may be outstanding.
    pub(super) fn stop(&mut self) {
        self.expires_at = None;
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.expires_at.is_some_and(|at| now >= at)
    }

    pub(super) fn may_probe(&self) -> bool {
        self.expires_at.is_some() && self.probe_sent_at.is_none()
    }

    pub(super) fn on_probe_sent(&mut self, now: Instant) {
        self.probe_sent_at = Some(now);
    }

    /// Returns true if this ends a suspension.
    pub(super) fn on_reply(&mut self, now: Instant) -> bool {
        let Some(sent_at) = self.probe_sent_at.take() else { return false };
        let (had_expired, round_trip) = (self.has_expired(now), now - sent_at);
        let lasting_delay =
            std::mem::replace(&mut self.last_round_trip, round_trip).min(round_trip);
        self.expires_at = Some(sent_at + lasting_delay + DURATION);
        had_expired && !self.has_expired(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_late_reply_does_not_renew_the_lease_but_a_slow_link_does() {
        let (mut lease, start) = (PopLease::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        lease.start(at(0));
        assert!(!lease.has_expired(at(0)));
        lease.on_probe_sent(at(0));
        lease.start(at(1));
        assert!(lease.has_expired(at(1)));
        assert!(!lease.on_reply(at(2)) && lease.has_expired(at(2)));
        lease.on_probe_sent(at(2));
        assert!(lease.on_reply(at(4)) && lease.has_expired(at(5)));
    }
}
