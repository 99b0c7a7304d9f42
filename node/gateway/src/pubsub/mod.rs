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
//! Every node has a stream to every other node ([`relay`]), each on a dedicated connection. It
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
//! It therefore gets the messages of scripts and transactions from the log of its own node.
//!
//! Invariant: only a subscription's confirmation waits for other nodes, and for at most
//! [`ACK_TIMEOUT`].

mod hub;
mod interest;
mod message;
mod peer;
mod relay;

use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;

pub use self::hub::{Announcement, Hub};
use self::message::Message;
pub use self::message::Publisher;
use self::relay::Relay;
pub(crate) use self::relay::{InboundStreams, run};
use crate::hooks::RedisReplicas;
use crate::session::Kind;

/// How long a subscription waits for other nodes to acknowledge it. A node that misses this
/// deadline is about to lose its stream, and learns of the subscription on the next one.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_millis(250);

/// Delivers published messages to local subscribers, other nodes and Redis replicas.
pub struct PubSub {
    pub hub: Rc<Hub>,
    relay: Relay,
    cluster: Rc<Cluster>,
    redis_replicas: Rc<dyn RedisReplicas>,
}

impl PubSub {
    pub(crate) fn new(
        hub: Rc<Hub>,
        cluster: Rc<Cluster>,
        redis_replicas: Rc<dyn RedisReplicas>,
    ) -> Self {
        PubSub { hub, relay: Relay::default(), cluster, redis_replicas }
    }

    /// Publishes a message cluster-wide, or within this shard for a shard channel. Returns the
    /// number of deliveries to this node's clients.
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

    /// Publishes a message of an applied log entry. The proposer sends it to all subscribers except
    /// the standalone clients of other replicas, which get it from their own.
    pub(crate) fn publish_logged(&self, kind: Kind, message: (&[u8], &[u8]), is_proposer: bool) {
        if is_proposer {
            self.relay.publish(kind, message, /* is_logged */ true);
            self.redis_replicas.on_message(kind, message.0, message.1);
        }
        self.hub.deliver_to(kind, message, &mut None, |it| is_proposer || it.is_standalone());
    }
}

/// Whether a channel matches a `PSUBSCRIBE` pattern.
pub(crate) fn pattern_matches(pattern: &[u8], channel: &[u8]) -> bool {
    use quoris_resp::glob::{Case, matches};
    matches(pattern, channel, Case::Sensitive)
}
