//! Pub/sub: this node's subscriptions and the routing of messages between nodes.
//!
//! # On one node
//!
//! The [`Hub`] has a subscriber table for each [`Kind`]: channels, patterns and shard channels. A
//! message is encoded once per protocol version ([`message`]) and appended to each subscriber's
//! output. A client that does not read is closed by its output buffer limit, so it does not affect
//! others.
//!
//! # Between nodes
//!
//! Every node has a stream to every other node ([`relay`]), apart from other bus traffic. It
//! forwards only the messages that the peer is interested in. Nodes announce which names have
//! subscribers ([`interest`]): the full set when a stream opens, and changes after that. Until a
//! peer's interest is known, it receives everything.
//!
//! A subscription is confirmed to the client after all nodes with a stream to this one have
//! acknowledged it. Every message published anywhere after the confirmation therefore arrives,
//! unless a connection between nodes breaks: as in Redis, delivery is at most once. Messages from
//! one publisher arrive in order, because they all take the same path.
//!
//! A standalone client outlives the leader, and would not notice a message that was lost with it.
//! It therefore gets the messages of scripts and transactions from the log of its own node, or
//! from the [feed](crate::forwarding::feed) of another shard.
//!
//! Invariant: a stalled node delays no client for long. A subscription's confirmation waits for at
//! most [`ACK_TIMEOUT`], and so does a publisher for [congested](PubSub::is_congested) nodes.

pub(crate) mod backlog;
mod hub;
mod interest;
mod message;
mod patterns;
mod peer;
mod relay;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_types::RaftId;
use tokio::time::{Instant, sleep};

use self::backlog::Backlog;
pub use self::hub::{Announcement, Hub};
use self::message::Message;
pub use self::message::Publisher;
use self::peer::Peer;
use self::relay::Relay;
pub(crate) use self::relay::{InboundStreams, run};
use crate::hooks::RedisReplicas;
use crate::session::{Kind, Session};

/// How long a subscription waits for other nodes to acknowledge it. A node that misses this
/// deadline is about to lose its stream, and learns of the subscription on the next one.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_millis(250);

const CONGESTION_TIMEOUT: Duration = Duration::from_millis(250);
const CONGESTION_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Delivers published messages to local subscribers, other nodes and Redis replicas.
pub struct PubSub {
    pub hub: Rc<Hub>,
    pub(crate) backlog: RefCell<Backlog>,
    relay: Relay,
    /// The limit of each peer's queue.
    queue_bytes_max: usize,
    cluster: Rc<Cluster>,
    redis_replicas: Rc<dyn RedisReplicas>,
}

impl PubSub {
    pub(crate) fn new(
        hub: Rc<Hub>,
        cluster: Rc<Cluster>,
        redis_replicas: Rc<dyn RedisReplicas>,
        queue_bytes_max: usize,
    ) -> Self {
        PubSub {
            hub,
            backlog: RefCell::default(),
            relay: Relay::default(),
            queue_bytes_max,
            cluster,
            redis_replicas,
        }
    }

    /// The memory of the subscriptions of other nodes, and of the messages that their queues share.
    pub(crate) fn relay_bytes(&self) -> usize {
        let peers = self.relay.peers.borrow();
        let queued = peers.values().map(|peer| peer.queued_bytes()).max().unwrap_or(0);
        queued + peers.values().map(|peer| peer.interest_bytes()).sum::<usize>()
    }

    /// Publishes a message cluster-wide. Returns the number of deliveries to this node's clients.
    pub fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
        publisher: Option<Publisher<'_>>,
    ) -> usize {
        self.relay.publish(kind, (channel, payload), /* is_logged */ false);
        self.redis_replicas.on_message(kind, channel, payload);
        self.hub.deliver(kind, (channel, payload), publisher)
    }

    /// Whether a node with subscribers for `channel` has a long queue that still advances. The
    /// publisher should then wait, because a full queue drops messages.
    pub fn is_congested(&self, kind: Kind, channel: &[u8]) -> bool {
        let peers = self.relay.peers.borrow();
        peers.values().any(|peer| peer.is_congested() && peer.is_interested(kind, channel))
    }

    /// Waits for at most 250 ms, so that faster publishers cannot starve this one.
    pub async fn wait_while_congested(&self, kind: Kind, channel: &[u8]) {
        let deadline = Instant::now() + CONGESTION_TIMEOUT;
        while self.is_congested(kind, channel) && Instant::now() < deadline {
            sleep(CONGESTION_POLL_INTERVAL).await;
        }
    }

    /// Publishes a message of an applied log entry. The proposer sends it to all subscribers except
    /// the standalone clients of other nodes, which get it from their own log or from a feed.
    pub(crate) fn publish_logged(&self, kind: Kind, message: (&[u8], &[u8]), is_proposer: bool) {
        if is_proposer {
            self.relay.publish(kind, message, /* is_logged */ true);
            self.redis_replicas.on_message(kind, message.0, message.1);
        }
        self.hub.deliver_to(kind, message, &mut None, |it| is_proposer || it.is_standalone());
    }

    /// Delivers a message or notification of another shard to the standalone clients.
    pub(crate) fn deliver_from_feed(&self, kind: Kind, message: (&[u8], &[u8])) {
        self.hub.deliver_to(kind, message, &mut None, Session::is_standalone);
    }

    /// Whether `node` may have a subscriber for a channel.
    pub(crate) fn is_interested(&self, node: RaftId, channel: &[u8]) -> bool {
        self.relay
            .peers
            .borrow()
            .get(&node)
            .is_none_or(|it| it.is_interested(Kind::Channel, channel))
    }

    /// Sums `count` over the other nodes if `session` is a standalone client, to which the cluster
    /// appears as one server.
    fn sum_over_peers(&self, session: &Session, count: impl FnMut(&Rc<Peer>) -> usize) -> usize {
        if session.is_standalone() {
            self.relay.peers.borrow().values().map(count).sum()
        } else {
            0
        }
    }

    /// Counts the receivers of a message on other nodes, if the replies to `session` include them.
    pub fn remote_receiver_count(&self, session: &Session, kind: Kind, channel: &[u8]) -> usize {
        self.sum_over_peers(session, |peer| peer.receiver_count(kind, channel))
    }

    /// The reply to `PUBLISH` for `session`, without publishing.
    pub(crate) fn receiver_count(&self, session: &Session, kind: Kind, channel: &[u8]) -> usize {
        self.hub.receiver_count(kind, channel) + self.remote_receiver_count(session, kind, channel)
    }

    /// The reply to `PUBSUB NUMSUB` or `SHARDNUMSUB` for `session`.
    pub fn subscriber_count(&self, session: &Session, kind: Kind, name: &[u8]) -> usize {
        self.hub.subscriber_count(kind, name)
            + self.sum_over_peers(session, |peer| peer.subscriber_count(kind, name))
    }

    /// The sorted names with subscribers that are visible to `session`, optionally filtered by
    /// `pattern`.
    pub fn names(
        &self,
        session: &Session,
        kind: Kind,
        pattern: Option<&[u8]>,
    ) -> BTreeSet<Rc<[u8]>> {
        let mut names: BTreeSet<_> = self.hub.names(kind, pattern).into_iter().collect();
        for peer in self.relay.peers.borrow().values().filter(|_| session.is_standalone()) {
            names.extend(peer.names(kind, pattern));
        }
        names
    }
}

/// Whether a channel matches a pattern, without a bound on the time.
pub(crate) fn pattern_matches(pattern: &[u8], channel: &[u8]) -> bool {
    use quoris_resp::glob::{Case, matches};
    matches(pattern, channel, Case::Sensitive)
}
