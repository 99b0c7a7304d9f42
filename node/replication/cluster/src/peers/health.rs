//! A ping-based failure detector for the other nodes of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_topology::NodeId;
use quoris_topology::format::{Direction, Link, Liveness, MessageCount, PeerHealth};
use tokio::time::Instant;

use crate::topology::groups::QuorumLoss;

/// One point in time on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Timestamp {
    /// Monotonic time, for measuring durations.
    pub at: Instant,
    /// Unix time in milliseconds, for display.
    pub unix_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    /// When the last ping or pong arrived from the peer; initially, when this entry was created.
    seen_at: Instant,
    pong_received_ms: u64,
    /// When the outstanding ping was sent, in Unix milliseconds; 0 if there is none.
    ping_sent_ms: u64,
    /// The last ping failed.
    last_ping_failed: bool,
    /// The peer's last reported replication offset.
    offset: u64,
    /// Since when the inbound and outbound links have been up, in Unix milliseconds.
    inbound_since_ms: Option<u64>,
    outbound_since_ms: Option<u64>,
    /// The groups that the peer reports leading without a quorum.
    quorum_loss: QuorumLoss,
    /// When another node last reported that it reaches the peer, which this node did not.
    reached_indirectly_at: Option<Instant>,
}

/// Liveness of each peer, and ping and pong counters.
#[derive(Debug, Default)]
pub struct FailureDetector {
    by_id: BTreeMap<NodeId, Peer>,
    pings: [u64; 2],
    pongs: [u64; 2],
}

/// Indexes into the `pings` and `pongs` counters.
const SENT: usize = 0;
const RECEIVED: usize = 1;

impl FailureDetector {
    /// Records an outgoing ping. Returns `false` if one is already outstanding, in which case the
    /// caller must not send another.
    pub fn begin_ping(&mut self, node: NodeId, now: Timestamp) -> bool {
        let peer = self.peer_entry(node, now);
        if peer.ping_sent_ms != 0 {
            return false;
        }
        peer.ping_sent_ms = now.unix_ms.max(1);
        self.pings[SENT] += 1;
        true
    }

    /// Records a pong from a peer whose replication offset is `offset`.
    pub fn on_pong(&mut self, node: NodeId, offset: u64, now: Timestamp) {
        let peer = self.peer_entry(node, now);
        peer.mark_seen(offset, now);
        peer.ping_sent_ms = 0;
        peer.outbound_since_ms.get_or_insert(now.unix_ms);
        self.pongs[RECEIVED] += 1;
    }

    /// Records a failed ping. Most peers are pinged rarely, so the silence of one that was
    /// responsive counts from `presumed_alive_at` at the earliest.
    pub fn on_ping_failed(&mut self, node: NodeId, presumed_alive_at: Instant, now: Timestamp) {
        let peer = self.peer_entry(node, now);
        if !peer.last_ping_failed {
            peer.seen_at = peer.seen_at.max(presumed_alive_at);
        }
        peer.last_ping_failed = true;
        peer.ping_sent_ms = 0;
        (peer.inbound_since_ms, peer.outbound_since_ms) = (None, None);
    }

    /// Records an incoming ping, which proves liveness just like a pong.
    pub fn on_ping_received(&mut self, node: NodeId, offset: u64, now: Timestamp) {
        let peer = self.peer_entry(node, now);
        peer.mark_seen(offset, now);
        peer.inbound_since_ms.get_or_insert(now.unix_ms);
        self.pings[RECEIVED] += 1;
        self.pongs[SENT] += 1;
    }

    /// Returns a peer's health. A peer is suspected as soon as a ping fails, and failed once it has
    /// not been seen for `node_timeout`.
    pub fn health(&self, node: NodeId, now: Instant, node_timeout: Duration) -> PeerHealth {
        let Some(peer) = self.by_id.get(&node) else { return PeerHealth::default() };
        let liveness = if !peer.last_ping_failed {
            Liveness::Alive
        } else if now.saturating_duration_since(peer.seen_at) < node_timeout {
            Liveness::Suspected
        } else {
            Liveness::Failed
        };
        PeerHealth {
            liveness,
            is_connected: peer.outbound_since_ms.is_some() || peer.inbound_since_ms.is_some(),
            ping_sent_ms: peer.ping_sent_ms,
            pong_received_ms: peer.pong_received_ms,
            offset: peer.offset,
        }
    }

    /// Whether the node answered the last ping that this node sent to it.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.outbound_since_ms.is_some())
    }

    /// Records in which groups the node reports that it leads without a quorum.
    pub fn set_quorum_loss(&mut self, node: NodeId, loss: QuorumLoss, now: Timestamp) {
        self.peer_entry(node, now).quorum_loss = loss;
    }

    /// Returns the groups that the node last reported leading without a quorum.
    pub fn quorum_loss(&self, node: NodeId) -> Option<&QuorumLoss> {
        self.by_id.get(&node).map(|peer| &peer.quorum_loss)
    }

    /// Returns the peers that last reported leading their shard without a quorum.
    pub fn shard_leaders_without_quorum(&self) -> Vec<NodeId> {
        let peers = self.by_id.iter().filter(|(_, peer)| peer.quorum_loss.shard);
        peers.map(|(node, _)| *node).collect()
    }

    /// Records another node's report that it reaches `node`.
    pub fn on_reached_indirectly(&mut self, node: NodeId, now: Timestamp) {
        self.peer_entry(node, now).reached_indirectly_at = Some(now.at);
    }

    pub fn reached_indirectly_at(&self, node: NodeId) -> Option<Instant> {
        self.by_id.get(&node)?.reached_indirectly_at
    }

    /// Whether a ping or pong has ever arrived from the node.
    pub fn was_ever_seen(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.pong_received_ms > 0)
    }

    /// Whether the last ping to a node failed.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.last_ping_failed)
    }

    /// Returns the time since an unresponsive node was last seen, or zero for a responsive one.
    pub fn unresponsive_for(&self, node: NodeId, now: Instant) -> Duration {
        let unresponsive = self.by_id.get(&node).filter(|peer| peer.last_ping_failed);
        unresponsive.map_or(Duration::ZERO, |peer| now.saturating_duration_since(peer.seen_at))
    }

    /// Returns the links that carry pings, for `CLUSTER LINKS`.
    pub fn links(&self) -> Vec<Link> {
        let links = self.by_id.iter().flat_map(|(node, peer)| {
            let directions =
                [(Direction::To, peer.outbound_since_ms), (Direction::From, peer.inbound_since_ms)];
            directions.into_iter().filter_map(|(direction, since)| {
                let (send_buffer_allocated, send_buffer_used) = (0, 0);
                let created_ms = since?;
                let node = *node;
                Some(Link { direction, node, created_ms, send_buffer_allocated, send_buffer_used })
            })
        });
        links.collect()
    }

    /// Returns the ping and pong counters.
    pub fn message_counts(&self) -> [MessageCount; 2] {
        let count = |kind, [sent, received]: [u64; 2]| MessageCount { kind, sent, received };
        [count("ping", self.pings), count("pong", self.pongs)]
    }

    /// Drops the state of nodes that are no longer in the cluster.
    pub fn retain(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.by_id.retain(|node, _| is_known(*node));
    }

    fn peer_entry(&mut self, node: NodeId, now: Timestamp) -> &mut Peer {
        self.by_id.entry(node).or_insert(Peer {
            seen_at: now.at,
            pong_received_ms: 0,
            ping_sent_ms: 0,
            last_ping_failed: false,
            offset: 0,
            inbound_since_ms: None,
            outbound_since_ms: None,
            quorum_loss: QuorumLoss::default(),
            reached_indirectly_at: None,
        })
    }
}

impl Peer {
    fn mark_seen(&mut self, offset: u64, now: Timestamp) {
        self.seen_at = now.at;
        self.pong_received_ms = now.unix_ms;
        self.last_ping_failed = false;
        self.offset = offset;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    const TIMEOUT: Duration = Duration::from_secs(15);

    /// Returns a function that maps seconds since the start of the test to a timestamp.
    fn clock() -> impl Fn(u64) -> Timestamp {
        let start = Instant::now();
        move |seconds| Timestamp {
            at: start + Duration::from_secs(seconds),
            unix_ms: 1_000_000 + seconds * 1000,
        }
    }

    #[test]
    fn peer_is_suspected_immediately_and_failed_after_timeout() {
        let at = clock();
        let node = fixture::node(2);
        let mut detector = FailureDetector::default();
        let liveness = |detector: &FailureDetector, seconds| {
            detector.health(node, at(seconds).at, TIMEOUT).liveness
        };
        assert_eq!(liveness(&detector, 0), Liveness::Alive, "an unknown peer counts as alive");
        assert!(detector.begin_ping(node, at(0)));
        assert!(!detector.begin_ping(node, at(1)), "only one ping may be outstanding");
        detector.on_pong(node, 7, at(1));
        assert_eq!(detector.health(node, at(1).at, TIMEOUT).pong_received_ms, 1_001_000);
        assert!(detector.begin_ping(node, at(2)));
        assert_eq!(detector.health(node, at(2).at, TIMEOUT).ping_sent_ms, 1_002_000);
        detector.on_ping_failed(node, at(0).at, at(3));
        assert_eq!(detector.unresponsive_for(node, at(15).at), Duration::from_secs(14));
        assert_eq!(liveness(&detector, 15), Liveness::Suspected);
        assert_eq!(liveness(&detector, 16), Liveness::Failed);
        assert!(!detector.health(node, at(16).at, TIMEOUT).is_connected);
        detector.on_ping_received(node, 9, at(17));
        let health = detector.health(node, at(17).at, TIMEOUT);
        assert_eq!((health.liveness, health.offset), (Liveness::Alive, 9));
        assert!(health.is_connected);
        assert_eq!(detector.unresponsive_for(node, at(30).at), Duration::ZERO);
    }

    #[test]
    fn one_failed_ping_does_not_fail_a_peer_that_is_rarely_pinged() {
        let (at, node, mut detector) = (clock(), fixture::node(2), FailureDetector::default());
        detector.on_pong(node, 7, at(0));
        detector.on_ping_failed(node, at(99).at, at(100));
        detector.on_ping_failed(node, at(100).at, at(101));
        assert_eq!(detector.health(node, at(113).at, TIMEOUT).liveness, Liveness::Suspected);
        assert_eq!(detector.health(node, at(114).at, TIMEOUT).liveness, Liveness::Failed);
    }

    #[test]
    fn messages_and_links_are_counted_both_ways() {
        let at = clock();
        let [first, second] = [fixture::node(1), fixture::node(2)];
        let mut detector = FailureDetector::default();
        detector.begin_ping(first, at(0));
        detector.on_pong(first, 1, at(0));
        detector.on_ping_received(first, 1, at(1));
        detector.on_ping_received(second, 1, at(1));
        let [requests, replies] = detector.message_counts();
        assert_eq!((requests.sent, requests.received), (1, 2));
        assert_eq!((replies.sent, replies.received), (2, 1));
        let links: Vec<_> = detector
            .links()
            .iter()
            .map(|link| (link.direction, link.node, link.created_ms))
            .collect();
        let expected = [
            (Direction::To, first, 1_000_000),
            (Direction::From, first, 1_001_000),
            (Direction::From, second, 1_001_000),
        ];
        assert_eq!(links, expected);
        detector.retain(|node| node == second);
        assert_eq!(detector.links().len(), 1);
    }
}
