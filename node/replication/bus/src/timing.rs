//! Every timeout and retry policy of the cluster, derived from `cluster-node-timeout` (the *node
//! timeout*, which equals `election_max`).
//!
//! Raft's timers are fixed fractions of the node timeout. The other timeouts grow with it but have
//! a lower bound, because a short node timeout does not make handshakes or disks faster. Retry
//! delays have an upper bound, so that a long node timeout does not slow down recovery.

use std::time::Duration;

use quoris_backoff::Backoff;

/// Heartbeat interval and election timeouts.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use quoris_bus::Timing;
///
/// let ms = Duration::from_millis;
/// // `cluster-node-timeout 2000`
/// let timing = Timing::for_timeout(ms(2000));
/// assert_eq!(timing.heartbeat, ms(500));
/// assert_eq!((timing.election_min, timing.election_max), (ms(1000), ms(2000)));
///
/// // The lease is 90 % of the follower's timeout or the leader's own, whichever is shorter.
/// assert_eq!(timing.lease_for(ms(1000)), ms(900));
/// assert_eq!(timing.lease_for(ms(60_000)), ms(1800));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between a leader's heartbeats to a voter, before [`quoris_env::next_tick`] rounds
    /// it.
    pub heartbeat: Duration,
    /// Minimum time that a follower waits after its leader's lease has expired before it campaigns.
    pub election_min: Duration,
    /// Maximum of that time. Also the duration of the lease that a follower grants with every
    /// acknowledgment.
    pub election_max: Duration,
}

impl Default for Timing {
    /// A heartbeat about every 100 ms and election timeouts of 200 to 400 ms. A leader whose process
    /// or host is gone is replaced in about 0.4 s, and a stalled process in up to 0.8 s.
    fn default() -> Self {
        Self::for_timeout(Duration::from_millis(400))
    }
}

impl Timing {
    /// The timing of a node whose longest election timeout is `timeout`.
    pub fn for_timeout(timeout: Duration) -> Self {
        let timeout = timeout.max(Duration::from_millis(8));
        Self { heartbeat: timeout / 4, election_min: timeout / 2, election_max: timeout }
    }

    /// All durations times `factor`; at least a millisecond each.
    #[must_use]
    pub fn scaled(self, factor: f64) -> Self {
        let scale = |d: Duration| d.mul_f64(factor).max(Duration::from_millis(1));
        Self {
            heartbeat: scale(self.heartbeat),
            election_min: scale(self.election_min),
            election_max: scale(self.election_max),
        }
    }

    /// How long a leader relies on a follower's promise, of duration `granted`, not to vote. The
    /// margin allows the leader's clock to run up to 10 % slower than the follower's. The leader's
    /// own timeout is an upper bound, so that an isolated leader stops serving reads when its
    /// operator expects it to.
    pub fn lease_for(&self, granted: Duration) -> Duration {
        granted.min(self.election_max) * 9 / 10
    }
}

/// HTTP/2 keepalive settings of a bus connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keepalive {
    /// A connection that has received nothing for this long is probed.
    pub(crate) interval: Duration,
    /// The connection is closed if the probe is not answered within this time.
    pub(crate) timeout: Duration,
}

/// Timeouts outside of Raft.
impl Timing {
    /// `multiple` node timeouts, but at least `floor_ms` milliseconds.
    fn at_least(&self, floor_ms: u64, multiple: u32) -> Duration {
        (self.election_max * multiple).max(Duration::from_millis(floor_ms))
    }

    /// Limit for a TCP connect to an IP address.
    pub fn connect_timeout(&self) -> Duration {
        self.at_least(500, 1).min(self.handshake_timeout())
    }

    /// Limit for a new bus connection to authenticate, enforced at both ends. It is generous
    /// because abandoning a handshake on an overloaded host only adds load, and capped because it
    /// is also how long an unauthenticated client can hold a connection.
    pub fn handshake_timeout(&self) -> Duration {
        self.at_least(5000, 1).min(Duration::from_secs(10))
    }

    /// How long an outgoing handshake counts against the concurrency limit.
    pub(crate) fn handshake_slot_timeout(&self) -> Duration {
        self.election_min
    }

    /// For the connection that carries pings, heartbeats and votes, while it has a call in progress.
    /// The interval is longer than that of any heartbeat.
    pub(crate) fn control_keepalive(&self) -> Keepalive {
        Keepalive { interval: self.ping_interval() * 3 / 2, timeout: self.at_least(1500, 1) }
    }

    /// For outgoing connections with bulk traffic, where a reply may be queued behind a large entry.
    pub(crate) fn keepalive(&self) -> Keepalive {
        Keepalive { interval: self.ping_interval() * 3, timeout: self.at_least(3000, 1) }
    }

    /// For incoming connections. Every node has some from every other, so probes are only the last
    /// resort for those that [`Peers::close_inbound`](crate::Peers::close_inbound) misses. The
    /// server does not know whether its client is busy, so it waits for as long as it may be.
    pub(crate) fn inbound_keepalive(&self) -> Keepalive {
        Keepalive { interval: Duration::from_mins(2), timeout: self.entry_timeout() }
    }

    /// After commands have blocked the node thread for `duration`, the time in which their client
    /// runs no others, if they were slow. A commit or a lease renewal takes many event loop
    /// iterations, and would otherwise wait for a slow command in each.
    pub fn slow_client_delay(&self, duration: Duration) -> Option<Duration> {
        (duration >= Duration::from_millis(50)).then(|| (duration / 4).min(self.heartbeat))
    }

    /// A node that has been applying one entry for this long is not ready.
    pub fn entry_timeout(&self) -> Duration {
        self.at_least(600_000, 1)
    }

    /// Minimum interval between probes of the pub/sub connection to a peer that seems healthy.
    pub(crate) fn pubsub_probe_interval(&self) -> Duration {
        self.ping_interval() * 15
    }

    /// A peer that has been silent for this long loses its connections to this node.
    pub fn disconnect_timeout(&self) -> Duration {
        self.keepalive().interval + self.keepalive().timeout
    }

    /// Interval between two rounds of pings. Pings also spread addresses and leader hints,
    /// so the interval does not grow with the node timeout.
    pub fn ping_interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// Limit for an RPC that the peer answers from memory, such as a ping.
    pub fn rpc_timeout(&self) -> Duration {
        self.at_least(1000, 1).min(Duration::from_secs(2))
    }

    /// A node that has not answered pings for this long is reported as failed.
    pub fn failure_timeout(&self) -> Duration {
        self.election_max.max(self.ping_interval() * 2)
    }

    /// A learner never campaigns, so it gets no heartbeat within this time of its last reply.
    pub fn learner_heartbeat(&self) -> Duration {
        (self.election_max * 2).min(Duration::from_millis(800))
    }

    /// Like [`Timing::leader_contact_timeout`], for a learner.
    pub fn learner_contact_timeout(&self) -> Duration {
        self.at_least(2500, 1)
    }

    /// A voter that has heard from its leader within this time considers its state current.
    pub fn leader_contact_timeout(&self) -> Duration {
        self.at_least(1000, 1)
    }

    /// A disk is stalled while one of its operations has been running for this long.
    pub fn disk_stall_timeout(&self) -> Duration {
        self.at_least(2000, 2)
    }

    /// How long a disk still counts as hung after its last stall, so that one which completes an
    /// operation now and then does not alternate between the two states.
    pub fn disk_recovery_time(&self) -> Duration {
        self.disk_stall_timeout() * 2
    }

    /// Long enough for a failover. A group without a leader for longer is considered unavailable.
    pub fn leaderless_timeout(&self) -> Duration {
        self.at_least(3000, 2)
    }

    /// Limit for an operation that needs a quorum and may have to wait for an election first: a
    /// topology change or a forced failover.
    pub fn quorum_timeout(&self) -> Duration {
        self.at_least(5000, 3)
    }

    /// Limit for a membership change, which takes several log entries.
    pub fn membership_timeout(&self) -> Duration {
        self.quorum_timeout() * 2
    }

    /// A voter that has been unreachable for this long is replaced. A restart is shorter.
    pub fn voter_replacement_timeout(&self) -> Duration {
        self.at_least(15_000, 3)
    }

    /// How long a shard without persistence, of which a quorum has restarted, waits for the other
    /// voters before it resumes without their data.
    pub fn survivor_timeout(&self) -> Duration {
        self.at_least(10_000, 5)
    }

    /// How long a node that shuts down tries to transfer its leadership. Capped to stay within the
    /// stop timeouts of service managers.
    pub fn handover_timeout(&self) -> Duration {
        self.quorum_timeout().min(Duration::from_secs(6))
    }

    /// How long a node that shuts down waits for each of its last exchanges with peers.
    pub fn shutdown_timeout(&self) -> Duration {
        self.rpc_timeout() / 2
    }

    /// For retries that a client or a follower is waiting for.
    pub fn retry_backoff(&self, seed: u64) -> Backoff {
        let max = self.election_min.min(Duration::from_millis(250));
        Backoff::new(Duration::from_millis(10), max, seed)
    }

    /// For reconnects and other retries that may continue indefinitely.
    pub fn background_backoff(&self, seed: u64) -> Backoff {
        Backoff::new(Duration::from_millis(20), self.ping_interval(), seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_outlast_what_they_wait_for_at_every_node_timeout() {
        for factor in [0.25, 1.0, 5.0, 37.5, 150.0] {
            let timing = Timing::default().scaled(factor);
            let failover = timing.election_max * 2;
            assert!(timing.leader_contact_timeout() > timing.heartbeat * 2, "{timing:?}");
            assert!(timing.leaderless_timeout() >= failover, "{timing:?}");
            assert!(timing.quorum_timeout() > failover, "{timing:?}");
            assert!(timing.voter_replacement_timeout() > timing.failure_timeout(), "{timing:?}");
        }
    }

    #[test]
    fn the_lease_is_shorter_than_what_followers_grant_at_every_scale() {
        for factor in [0.01, 0.5, 1.0, 37.5] {
            let timing = Timing::default().scaled(factor);
            assert!(timing.lease_for(Duration::MAX) < timing.election_max, "{timing:?}");
            assert!(timing.election_min < timing.election_max, "{timing:?}");
        }
    }
}
