//! The leader's part in serving Redis replicas. It starts and ends the replication stream, and
//! proposes stream content that is not a write, so that the stream is identical on all nodes:
//!
//! * Heartbeats, so that replicas do not time out on an idle shard.
//! * Pub/sub messages, so that a replica's subscribers receive everything published in the cluster.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::version::FEED;
use quoris_resp::encode_command;
use quoris_shard::tags;
use tokio::time::Instant;

use crate::gateway::Gateway;
use crate::pubsub::Kind;

/// How long a report that a node has Redis replicas stays valid. Nodes report every second.
const RECENT: Duration = Duration::from_secs(3);

/// Minimum time between proposals to start the stream.
const PATIENCE: Duration = Duration::from_secs(1);

/// Buffered messages are proposed immediately once they reach this size.
const MESSAGES_MAX: usize = 1 << 20;

/// The leader's state for maintaining the replication stream.
pub(super) struct Leading {
    /// When this node became leader, or when it started.
    since: Cell<Instant>,
    /// When the start of the stream was last proposed.
    begun: Cell<Option<Instant>>,
    pinged: Cell<Option<Instant>>,
    /// All nodes forward their pub/sub messages to this one.
    hears: Cell<bool>,
    /// The messages of this event loop iteration, encoded as commands.
    messages: RefCell<Vec<u8>>,
}

impl Default for Leading {
    fn default() -> Self {
        Leading {
            since: Cell::new(Instant::now()),
            begun: Cell::default(),
            pinged: Cell::default(),
            hears: Cell::default(),
            messages: RefCell::default(),
        }
    }
}

impl Gateway {
    fn has_feed(&self) -> bool {
        self.shard.engine.borrow().feed().is_some()
    }

    /// On the leader, starts the stream, ends it after `repl-backlog-ttl`, or proposes a heartbeat.
    pub(super) fn tend_feed(&self) {
        self.hear_messages();
        let (leading, now) = (&self.replicas.leading, Instant::now());
        if !self.shard.leads() {
            return leading.since.set(now);
        }
        let (ttl, period) = {
            let config = self.config.borrow();
            (config.repl_backlog_ttl(), config.repl_ping_replica_period())
        };
        let is_due = |last: Option<Instant>, period| last.is_none_or(|last| now - last >= period);
        let followed = self.cluster().last_followed();
        let is_followed = !is_due(followed, RECENT);
        if !self.has_feed() {
            if is_followed && is_due(leading.begun.get(), PATIENCE) {
                leading.begun.set(Some(now));
                let name = format!("{:012x}", self.entropy.next_u64() >> 16);
                self.propose_told(&[b"quoris.feed", name.as_bytes()]);
            }
        } else if !ttl.is_zero() && now - followed.unwrap_or(leading.since.get()) >= ttl {
            self.propose_told(&[b"quoris.feed"]);
        } else if is_followed && is_due(leading.pinged.get(), period) {
            leading.pinged.set(Some(now));
            self.propose_told(&[b"quoris.tell", b"PING"]);
        }
    }

    /// Whether the shard's engine version supports the replication stream.
    pub(super) fn can_have_feed(&self) -> bool {
        self.shard.engine_version() >= FEED
    }

    /// Proposes a stream command, unless a node of the shard is too old to apply it.
    fn propose_told(&self, words: &[&[u8]]) {
        if self.can_have_feed() {
            let mut payload = Vec::new();
            encode_command(&mut payload, words.iter().copied());
            self.shard.propose(tags::TOLD, Bytes::from(payload));
        }
    }

    /// Subscribes to all of the cluster's messages while this node is the leader and the stream is
    /// active.
    pub(super) fn hear_messages(&self) {
        let hears = self.shard.leads() && self.has_feed();
        if self.replicas.leading.hears.replace(hears) != hears {
            self.pubsub.hear_all(hears);
        }
    }

    /// Queues a pub/sub message for the replication stream.
    #[inline]
    pub(crate) fn tell_message(&self, kind: Kind, channel: &[u8], payload: &[u8]) {
        if !self.replicas.leading.hears.get() {
            return;
        }
        let command: &[u8] = if kind == Kind::Shard { b"SPUBLISH" } else { b"PUBLISH" };
        let mut messages = self.replicas.leading.messages.borrow_mut();
        encode_command(&mut messages, [b"quoris.tell", command, channel, payload].into_iter());
        let waits = messages.len() < MESSAGES_MAX;
        drop(messages);
        if waits { self.flusher.wake() } else { self.propose_messages() }
    }

    /// Proposes the queued messages. This happens before the open batch, so they precede its writes
    /// in the stream.
    #[inline]
    pub(crate) fn propose_messages(&self) {
        let messages = self.replicas.leading.messages.take();
        if !messages.is_empty() {
            self.shard.propose(tags::TOLD, Bytes::from(messages));
        }
    }
}
