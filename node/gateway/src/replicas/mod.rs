//! Serves Redis replicas: redis-server, valkey-server and tools that replicate from this node with
//! `PSYNC`.
//!
//! ```text
//! replica                          node
//! REPLCONF …, PSYNC ? -1   ──▶     starts a snapshot and buffers the stream from that point
//!                          ◀──     +FULLRESYNC id offset, then the snapshot as an RDB file
//!                          ◀──     the replication stream: commands, and periodic PINGs
//! REPLCONF ACK offset      ──▶     every second
//! PSYNC id offset          ──▶     after a reconnect: +CONTINUE if the backlog has the rest
//! ```
//!
//! The engine emits the effects of each entry as commands, and this replication stream is identical
//! on every replica of the shard. A Redis replica can therefore attach to any node, and can switch
//! to another one with a partial resync, because each keeps the tail of the stream in its
//! [`Backlog`]. The leader starts the stream when any node has a Redis replica, and ends it later
//! ([`leader`]). All Redis replicas need a full resync when the shard gains or loses slots, and
//! when a node's state is replaced.
//!
//! A replica is disconnected if it exceeds `client-output-buffer-limit replica` or is silent for
//! `repl-timeout`.

mod backlog;
mod commands;
mod leading;
mod link;
mod sync;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::Feed;
use tokio::time::Instant;

use self::backlog::Backlog;
pub(crate) use self::commands::COMMANDS;
use self::leading::Leading;
pub(crate) use self::link::Link;
use self::sync::Waiting;
use crate::flush::cut_off;
use crate::gateway::Gateway;
use crate::session::Session;

/// Cap on the in-memory backlog. `repl-backlog-size` also sizes the log on disk and may be larger.
const BACKLOG_BYTES_MAX: u64 = 16 << 20;

/// Number of per-second offset checkpoints that are kept.
const MARKS: usize = 60;

/// The Redis replicas attached to this node.
#[derive(Default)]
pub(crate) struct Replicas {
    backlog: RefCell<Backlog>,
    followers: RefCell<Vec<Rc<Session>>>,
    /// Replicas whose full resync has not started yet.
    waiting: RefCell<Vec<Waiting>>,
    is_copying: Cell<bool>,
    /// The Raft term in the current replication ID.
    term: Cell<u64>,
    leading: Leading,
    /// Pairs of stream offset and applied log index, one per second, for translating offsets to
    /// indexes.
    marks: RefCell<VecDeque<(u64, u64)>>,
}

impl Replicas {
    pub(crate) fn followers(&self) -> Vec<Rc<Session>> {
        self.followers.borrow().clone()
    }
}

impl Gateway {
    /// Appends `bytes` to the backlog and sends them to all Redis replicas.
    pub(crate) fn feed_replicas(&self, told: &[u8]) {
        let replicas = &self.replicas;
        let term = self.shard.engine.borrow().feed().map_or(0, Feed::term);
        if replicas.term.replace(term) != term {
            self.disconnect_online_replicas();
        }
        if told.is_empty() {
            return;
        }
        replicas.backlog.borrow_mut().push(told);
        for session in &*replicas.followers.borrow() {
            let held_bytes = session.link.borrow_mut().as_mut().map(|link| link.hold(told));
            match held_bytes {
                Some(0) => self.reply(session, |reply| reply.raw(told)),
                Some(bytes) => cut_off(self, session, bytes + session.output_bytes()),
                None => {}
            }
        }
    }

    /// Makes replicas reconnect after a leader change, so that they learn the new replication ID before
    /// they read the new leader's writes, as Redis does. Under the old ID, a later offset could also refer
    /// to a lost log suffix, and the replica's next `PSYNC` would need a full resync.
    #[cold]
    fn disconnect_online_replicas(&self) {
        self.replicas.followers.borrow_mut().retain(|session| {
            let can_resume = session.link.borrow().as_deref().is_some_and(Link::has_to_speak);
            if can_resume {
                session.kill();
            }
            !can_resume
        });
    }

    /// Disconnects all Redis replicas and resets the backlog, because the stream started or ended
    /// or the state was replaced.
    pub(crate) fn restart_replicas(&self) {
        let replicas = &self.replicas;
        for session in replicas.followers.take() {
            tracing::info!(client = session.id, "replica needs a full resync");
            session.kill();
        }
        let end = self.shard.engine.borrow().feed().map(|feed| feed.end);
        *replicas.backlog.borrow_mut() =
            end.map_or_else(Backlog::default, |end| Backlog::new(self.backlog_bytes(), end));
        replicas.marks.take();
        replicas.term.set(self.shard.engine.borrow().feed().map_or(0, Feed::term));
        self.hear_messages();
    }

    /// Applies a changed `repl-backlog-size` to the PSYNC backlog.
    pub(crate) fn resize_backlog(&self) {
        self.replicas.backlog.borrow_mut().resize(self.backlog_bytes());
    }

    fn backlog_bytes(&self) -> usize {
        self.config.borrow().repl_backlog_size().min(BACKLOG_BYTES_MAX) as usize
    }

    /// Unregisters a closed connection if it was a Redis replica.
    pub(crate) fn leave_replicas(&self, session: &Rc<Session>) {
        if session.link.take().is_some() {
            let mut followers = self.replicas.followers.borrow_mut();
            followers.retain(|follower| follower.id != session.id);
        }
    }

    /// Converts a replica's acknowledged offset to the log index that it has fully received.
    pub(crate) fn index_at_replica(&self, link: &Link) -> u64 {
        if link.acknowledged >= self.replicas.backlog.borrow().end() {
            return self.applied_index();
        }
        let marks = self.replicas.marks.borrow();
        let reached = marks.iter().rev().find(|(offset, _)| *offset <= link.acknowledged);
        reached.map_or(0, |(_, index)| *index)
    }

    fn applied_index(&self) -> u64 {
        self.shard.status().applied.map_or(0, |position| position.index)
    }

    /// Runs every second: maintains the stream, records a checkpoint and disconnects timed-out
    /// replicas.
    pub(crate) fn tend_replicas(&self) {
        let replicas = &self.replicas;
        let is_followed =
            !replicas.followers.borrow().is_empty() || !replicas.waiting.borrow().is_empty();
        self.cluster().set_followed(is_followed);
        self.tend_feed();
        if replicas.followers.borrow().is_empty() {
            return;
        }
        let mut marks = replicas.marks.borrow_mut();
        if marks.len() == MARKS {
            marks.pop_front();
        }
        marks.push_back((replicas.backlog.borrow().end(), self.applied_index()));
        let (timeout, now_ms) =
            (self.config.borrow().repl_timeout(), self.shard.unix_ms(Instant::now()));
        for session in &*replicas.followers.borrow() {
            let silent = Duration::from_millis(now_ms.saturating_sub(session.active_ms.get()));
            let is_gone = |link: &Link| link.has_to_speak() && silent > timeout;
            if session.link.borrow().as_deref().is_some_and(is_gone) {
                tracing::warn!(client = session.id, "closing a replica after repl-timeout");
                session.kill();
            }
        }
    }
}
