//! Pub/sub: this node's subscriptions and the routing of messages between nodes. Keyspace
//! [`notifications`] and the invalidations of client [`tracking`] are push messages too.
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
//! Invariant: a subscriber gets every message that is published after its confirmation, or is
//! disconnected. The exception is a message whose node dies before it has passed it on.
//!
//! Every node has a stream to every other node ([`relay`]), apart from other bus traffic. The
//! receiver ([`source`]) announces its *interest*, the names that have subscribers. The sender
//! ([`peer`]) numbers the matching messages and keeps them until they are acknowledged, so that the
//! next stream can replay them. While it has no stream, it keeps all messages.
//!
//! Commands take effect at once, but two kinds of reply wait for acknowledgments ([`holds`]):
//!
//! - A confirmation waits until the other nodes know the subscription.
//! - On the standalone port, the reply to `PUBLISH` waits until the nodes with subscribers have
//!   delivered the message. A later message therefore cannot overtake it through another gateway.
//!
//! Both waits time out, and the late node is not waited for again until it has caught up.
//!
//! Neither waits for a standby in another site. Such a node therefore sends all its messages to the
//! other sites, whether or not it knows of a subscription there.
//!
//! A message is missed if a full queue drops it, or if its sender filters it out because it does not
//! know a subscription yet. The sender reports both ([`gaps`]) ahead of any later message, and the
//! receiver closes the affected subscribers. A node that stays cut off from a live peer gets no such
//! report, and closes all of them. A large message travels in [`fragments`]. If it does not fit into
//! the receiver's memory, the receiver closes the subscribers of its channel.
//!
//! A standalone client outlives the leader, and would not notice a message that was lost with it.
//! It therefore gets the messages of scripts and transactions from the log of its own node, or
//! from the feed of another shard. Their replies wait for that in the same way as that to `PUBLISH`.

pub(crate) mod backlog;
mod fragments;
mod gaps;
mod holds;
mod hub;
mod message;
pub(crate) mod notifications;
mod patterns;
mod peer;
mod relay;
mod source;
pub(crate) mod tracking;

use std::cell::{Cell, LazyCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_cluster::Cluster;
use quoris_proto::pubsub as wire;
use quoris_topology::format::Liveness;
use quoris_types::{LogIndex, RaftId};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::backlog::Backlog;
use self::gaps::buckets_of_message;
pub(crate) use self::holds::DELIVERY;
use self::holds::Holds;
pub use self::hub::Hub;
use self::message::Message;
pub use self::message::Publisher;
use self::peer::Peer;
use self::relay::Inbound;
pub(crate) use self::relay::{InboundStreams, run};
use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::hooks::RedisReplicas;
use crate::session::{HoldReason, Kind, Session};

/// How long the reply to `PUBLISH` waits for other nodes.
const PUBLISH_TIMEOUT: Duration = Duration::from_millis(250);

/// Where a message comes from.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Client(&'a Rc<Session>),
    Log(LogIndex),
}

/// Delivers published messages to local subscribers, other nodes and Redis replicas.
pub struct PubSub {
    pub hub: Rc<Hub>,
    pub(crate) backlog: RefCell<Backlog>,
    peers: RefCell<BTreeMap<RaftId, Rc<RefCell<Peer>>>>,
    holds: Holds,
    /// A node that joins has missed messages.
    has_published: Cell<bool>,
    /// The streams that [`run`] has yet to serve.
    accepted: RefCell<Vec<Inbound>>,
    stream_accepted: Notify,
    /// The limit of each peer's queue.
    queue_bytes_max: usize,
    cluster: Rc<Cluster>,
    redis_replicas: Rc<dyn RedisReplicas>,
    started_at: Instant,
    /// It has been connected to all peers since then.
    has_connected: Cell<bool>,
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
            peers: RefCell::default(),
            holds: Holds::new(HoldReason::Publish),
            has_connected: Cell::new(false),
            has_published: Cell::new(false),
            accepted: RefCell::default(),
            stream_accepted: Notify::new(),
            queue_bytes_max,
            cluster,
            redis_replicas,
            started_at: Instant::now(),
        }
    }

    /// Whether this node has just started, and has yet to exchange subscriptions with a live peer.
    /// Until then, neither of the two can count the subscribers of the other.
    pub(crate) fn is_connecting(&self, now: Instant) -> bool {
        let Cluster { view, monitor, peers, membership, .. } = &*self.cluster;
        if self.has_connected.get() || now >= self.started_at + peers.timing().leaderless_timeout()
        {
            return false;
        }
        let is_connected = |id| {
            self.peers.borrow().get(&id).is_some_and(|it| it.borrow().knows_interest())
                && self.hub.sources.borrow().get(&id).is_some_and(|it| it.borrow().has_stream())
        };
        let mut missing = view.awaited_peers();
        missing.retain(|node| !is_connected(node.raft_id()));
        // A peer that joins later must not park commands: a `PUBLISH` could overtake a `SUBSCRIBE`.
        self.has_connected.set(missing.is_empty() && !membership.awaits_join());
        missing.into_iter().any(|node| monitor.health_of(node).liveness == Liveness::Alive)
    }

    /// The memory of the subscriptions of other nodes, and of the messages that their queues share.
    pub(crate) fn relay_bytes(&self) -> usize {
        let peers = self.peers.borrow();
        let queued = peers.values().map(|peer| peer.borrow().queued_bytes()).max().unwrap_or(0);
        queued + peers.values().map(|peer| peer.borrow().interest_bytes()).sum::<usize>()
    }

    /// Publishes a client's message cluster-wide, and returns the reply to `PUBLISH`. The output of
    /// a standalone client is held until the other nodes have delivered the message.
    pub fn publish(
        &self,
        session: &Rc<Session>,
        kind: Kind,
        message: (&[u8], &[u8]),
        publisher: Option<Publisher<'_>>,
    ) -> usize {
        let remote = self.relay(kind, message, Origin::Client(session));
        self.hub.deliver(kind, message, publisher) + usize::from(session.is_standalone()) * remote
    }

    /// Passes a message to the Redis replicas and to every node that needs it, and counts the
    /// receivers on those nodes.
    fn relay(&self, kind: Kind, (channel, payload): (&[u8], &[u8]), origin: Origin<'_>) -> usize {
        self.has_published.set(true);
        self.redis_replicas.on_message(kind, channel, payload);
        let (sharded, is_logged) = (kind == Kind::Shard, matches!(origin, Origin::Log(_)));
        let buckets = LazyCell::new(|| buckets_of_message(channel, is_logged));
        let queued = LazyCell::new(|| {
            let bytes = channel.len() + payload.len();
            if bytes > OUTPUT_PAUSE_BYTES {
                let publisher =
                    if let Origin::Client(session) = origin { Some(&**session) } else { None };
                self.hub.clients.make_room(bytes, publisher);
            }
            let mut payload = Bytes::from([channel, payload].concat());
            let channel = payload.split_to(channel.len());
            (wire::Publication { channel, payload, sharded, is_logged, age_ms: 0 }, Instant::now())
        });
        let mut receivers = 0;
        for (id, peer) in &*self.peers.borrow() {
            let peer = &mut *peer.borrow_mut();
            let Some(count) = peer.receiver_count(kind, channel).or(peer.takes_all.then_some(0))
            else {
                peer.record_filtered(*buckets);
                continue;
            };
            receivers += count;
            let number = peer.push(queued.0.clone(), queued.1);
            let session = match origin {
                Origin::Client(session) if peer.is_distant => {
                    session.standalone().inspect(|_| peer.acks.skip(number));
                    continue;
                }
                Origin::Client(session) => session,
                Origin::Log(index) => {
                    if count > 0 {
                        peer.log_index = index.0;
                    }
                    continue;
                }
            };
            session.pipeline.record_receiver(*id, peer.advancing_bytes());
            match session.standalone() {
                Some(_) if count > 0 => self.holds.hold(session, &peer.acks, number),
                Some(_) => peer.acks.skip(number),
                None => {}
            }
        }
        receivers
    }

    /// Whether a client that has published to `node` must pause, because a full queue drops
    /// messages. The limit is higher once it has `waited`, so that other publishers cannot starve it.
    pub(crate) fn is_congested(&self, node: RaftId, waited: Duration) -> bool {
        let bytes_max = self.queue_bytes_max / if waited < PUBLISH_TIMEOUT { 8 } else { 2 };
        self.peers.borrow().get(&node).is_some_and(|it| it.borrow().advancing_bytes() > bytes_max)
    }

    /// Whether a node that is connected and has not stalled has yet to acknowledge a message.
    pub fn is_relaying(&self) -> bool {
        self.peers.borrow().values().any(|peer| peer.borrow().advancing_bytes() > 0)
    }

    /// For each other node, the number of the last message of a standalone client whose reply has
    /// not waited for that node. While this does not change, messages keep their order.
    pub fn unawaited_messages(&self) -> BTreeMap<RaftId, u64> {
        self.peers.borrow().iter().map(|(id, peer)| (*id, peer.borrow().acks.skipped())).collect()
    }

    /// Publishes a message of an applied log entry. The proposer sends it to all subscribers except
    /// the standalone clients of other nodes, which get it from their own log or from a feed.
    /// `proposed_at` is the entry's index if this node is the proposer.
    pub(crate) fn publish_logged(
        &self,
        kind: Kind,
        message: (&[u8], &[u8]),
        proposed_at: Option<LogIndex>,
    ) {
        if let Some(index) = proposed_at {
            self.relay(kind, message, Origin::Log(index));
        }
        self.hub.deliver_to(kind, message, &mut None, |it| {
            proposed_at.is_some() || it.session.is_standalone()
        });
    }

    /// Holds a proxy until `node` has delivered the messages in the log for which it has subscribers.
    /// `request_ack` asks it to acknowledge an entry, and returns whether it can.
    pub(crate) fn hold_for_log(
        &self,
        proxy: &Rc<Session>,
        node: RaftId,
        request_ack: impl FnOnce(u64) -> bool,
    ) {
        if let Some(peer) = self.peers.borrow().get(&node).map(|it| it.borrow())
            && !peer.is_distant
            && request_ack(peer.log_index)
        {
            self.holds.hold(proxy, &peer.log_acks, peer.log_index);
        }
    }

    /// Stops waiting for `node` to deliver the messages so far, up to the log entry at `index`.
    pub(crate) fn acknowledge_log(&self, node: RaftId, index: u64) {
        if let Some(peer) = self.peers.borrow().get(&node).map(|it| it.borrow()) {
            self.holds.acknowledge(&peer.log_acks, index.min(peer.log_index));
        }
    }

    /// Delivers a message or notification of another shard to the standalone clients.
    pub(crate) fn deliver_from_feed(&self, message: &quoris_proto::forwarding::Publication) {
        let kind = if message.sharded { Kind::Shard } else { Kind::Channel };
        let is_receiver = |it: &hub::Subscriber| it.session.is_standalone();
        if message.is_omitted {
            self.hub.close_receivers(kind, Some(&message.channel), is_receiver);
        } else {
            self.hub.deliver_to(kind, (&message.channel, &message.payload), &mut None, is_receiver);
        }
    }

    /// Whether `node` may have a subscriber for a message.
    pub(crate) fn may_receive(&self, node: RaftId, kind: Kind, channel: &[u8]) -> bool {
        let peers = self.peers.borrow();
        peers.get(&node).is_none_or(|peer| peer.borrow().receiver_count(kind, channel).is_some())
    }

    /// Whether `node` may have a subscriber for a notification. If not, records it as filtered out.
    pub(crate) fn is_interested(&self, node: RaftId, channel: &[u8]) -> bool {
        let peers = self.peers.borrow();
        let Some(mut peer) = peers.get(&node).map(|it| it.borrow_mut()) else { return true };
        let is_interested = peer.receiver_count(Kind::Channel, channel).is_some();
        if !is_interested {
            peer.record_filtered(buckets_of_message(channel, /* is_logged */ false));
        }
        is_interested
    }

    /// Sums `count` over the other nodes if `session` is a standalone client, to which the cluster
    /// appears as one server.
    fn sum_over_peers(&self, session: &Session, count: impl Fn(&Peer) -> usize) -> usize {
        if session.is_standalone() {
            self.peers.borrow().values().map(|peer| count(&peer.borrow())).sum()
        } else {
            0
        }
    }

    /// The reply to `PUBLISH` for `session`, without publishing.
    pub(crate) fn receiver_count(&self, session: &Session, kind: Kind, channel: &[u8]) -> usize {
        self.hub.receiver_count(kind, channel)
            + self.sum_over_peers(session, |peer| peer.receiver_count(kind, channel).unwrap_or(0))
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
        for peer in self.peers.borrow().values().filter(|_| session.is_standalone()) {
            names.extend(peer.borrow().names(kind, pattern));
        }
        names
    }
}

/// Whether a channel matches a pattern, without a bound on the time.
pub(crate) fn pattern_matches(pattern: &[u8], channel: &[u8]) -> bool {
    use quoris_resp::glob::{Case, matches};
    matches(pattern, channel, Case::Sensitive)
}
