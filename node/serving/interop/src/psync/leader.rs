//! The leader's part in serving Redis replicas. It starts and ends the replication stream, and
//! proposes stream content that is not a write, so that the stream is identical on all nodes:
//!
//! * Heartbeats, so that replicas do not time out on an idle shard.
//! * Pub/sub messages, so that a replica's subscribers receive everything published in the cluster.
//!
//! Both go through the log as internal commands: `quoris.replication-stream` starts the stream
//! under a name, or ends it, and `quoris.propagate` appends a command to it.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use quoris_gateway::session::Kind;
use quoris_resp::encode_command;
use quoris_shard::tags;
use tokio::time::Instant;

use super::Psync;

/// How long a report that a node has Redis replicas stays valid. Nodes report every second.
const REPORT_TTL: Duration = Duration::from_secs(3);

/// Minimum time between proposals to start the stream.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Buffered messages are proposed immediately once they reach this size.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The leader's state for maintaining the replication stream.
pub(super) struct StreamLeader {
    /// When this node became leader, or when it started.
    leader_since: Cell<Instant>,
    /// When the start of the stream was last proposed.
    start_proposed_at: Cell<Option<Instant>>,
    pinged_at: Cell<Option<Instant>>,
    /// All nodes forward their pub/sub messages to this one.
    receives_all: Cell<bool>,
    /// The messages of this event loop iteration, encoded as commands.
    messages: RefCell<Vec<u8>>,
}

impl Default for StreamLeader {
    fn default() -> Self {
        StreamLeader {
            leader_since: Cell::new(Instant::now()),
            start_proposed_at: Cell::default(),
            pinged_at: Cell::default(),
            receives_all: Cell::default(),
            messages: RefCell::default(),
        }
    }
}

impl Psync {
    fn has_stream(&self) -> bool {
        self.shard.replication_stream(|_| ()).is_some()
    }

    /// On the leader, starts the stream, ends it after `repl-backlog-ttl`, or proposes a heartbeat.
    pub(super) fn maintain_stream(&self) {
        self.update_message_forwarding();
        let (leader, now) = (&self.leader, Instant::now());
        if !self.shard.is_leader() {
            return leader.leader_since.set(now);
        }
        let (ttl, period) = {
            let config = self.config.borrow();
            (config.repl_backlog_ttl(), config.repl_ping_replica_period())
        };
        let is_due = |last: Option<Instant>, period| last.is_none_or(|last| now - last >= period);
        let last_report = self.shard.cluster().redis_replicas.redis_replicas_last_seen();
        let has_replicas = !is_due(last_report, REPORT_TTL);
        if !self.has_stream() {
            if has_replicas && is_due(leader.start_proposed_at.get(), START_RETRY_INTERVAL) {
                leader.start_proposed_at.set(Some(now));
                let name = format!("{:012x}", self.entropy.next_u64() >> 16);
                self.propose_stream_command(&[b"quoris.replication-stream", name.as_bytes()]);
            }
        } else if !ttl.is_zero() && now - last_report.unwrap_or(leader.leader_since.get()) >= ttl {
            self.propose_stream_command(&[b"quoris.replication-stream"]);
        } else if has_replicas && is_due(leader.pinged_at.get(), period) {
            leader.pinged_at.set(Some(now));
            self.propose_stream_command(&[b"quoris.propagate", b"PING"]);
        }
    }

    fn propose_stream_command(&self, args: &[&[u8]]) {
        let mut payload = Vec::new();
        encode_command(&mut payload, args.iter().copied());
        self.shard.propose(tags::PROPAGATION, Bytes::from(payload));
    }

    /// Subscribes to all of the cluster's messages while this node is the leader and the stream is
    /// active.
    pub(super) fn update_message_forwarding(&self) {
        let receives_all = self.shard.is_leader() && self.has_stream();
        if self.leader.receives_all.replace(receives_all) != receives_all {
            self.hub.set_receive_all(receives_all);
        }
    }

    /// Queues a pub/sub message for the replication stream.
    #[inline]
    pub(super) fn propagate_message(&self, kind: Kind, channel: &[u8], payload: &[u8]) {
        if !self.leader.receives_all.get() {
            return;
        }
        // Like a request, it is copied several times on its way through the log.
        let bytes = channel.len() + payload.len();
        if !self.clients.admit_copy(4 * bytes) {
            return tracing::warn!(bytes, "too little memory to send a message to Redis replicas");
        }
        let command: &[u8] = if kind == Kind::Shard { b"SPUBLISH" } else { b"PUBLISH" };
        let mut messages = self.leader.messages.borrow_mut();
        encode_command(&mut messages, [b"quoris.propagate", command, channel, payload].into_iter());
        let can_defer = messages.len() < MESSAGE_BYTES_MAX;
        drop(messages);
        if can_defer { self.clients.schedule_flush() } else { self.propose_messages() }
    }

    /// Proposes the queued messages. This happens before the open batch, so they precede its writes
    /// in the stream.
    #[inline]
    pub(super) fn propose_messages(&self) {
        let messages = self.leader.messages.take();
        if !messages.is_empty() {
            self.shard.propose(tags::PROPAGATION, Bytes::from(messages));
        }
    }
}
