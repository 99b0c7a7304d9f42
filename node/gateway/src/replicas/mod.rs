//! Replicas of another kind: redis-server and valkey-server that follow this node's shard, and tools that
//! speak like them.
//!
//! ```text
//! replica                          node
//! REPLCONF …, PSYNC ? -1   ──▶     begins a copy of the state, and tells what entries do from then on
//!                          ◀──     +FULLRESYNC id offset, the copy as an RDB file
//!                          ◀──     what was told since: commands, a PING now and then
//! REPLCONF ACK offset      ──▶     every second
//! PSYNC id offset          ──▶     after a broken connection: +CONTINUE, if the backlog has the rest
//! ```
//!
//! What entries do comes out of the engine as commands, on every replica of the shard, and is the same
//! stream everywhere (see the engine's [`Feed`](quoris_engine::Feed)). So any node can be followed, and a
//! replica that changes over to another goes on where it was: the last of the stream stay in the
//! [`Backlog`] of each. The leader begins it once somebody wants to follow any of them, and ends it
//! ([`leading`]). All begin anew when slots come or go, and when a node's state is replaced.
//!
//! Whoever reads too slowly is dropped, by `client-output-buffer-limit replica`, and so is one that has
//! said nothing for `repl-timeout`.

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

/// The backlog never takes more memory, whatever `repl-backlog-size` says of the log on the disk.
const BACKLOG_BYTES_MAX: u64 = 16 << 20;

/// For so many seconds it is remembered where the stream was.
const MARKS: usize = 60;

/// All who follow this node.
#[derive(Default)]
pub(crate) struct Replicas {
    /// What this node has told since the stream began here, or the last of it.
    backlog: RefCell<Backlog>,
    followers: RefCell<Vec<Rc<Session>>>,
    /// Who waits for a copy that has not begun.
    waiting: RefCell<Vec<Waiting>>,
    is_copying: Cell<bool>,
    /// The Raft term in the current replication ID.
    term: Cell<u64>,
    leading: Leading,
    /// Where the stream was, and the shard's log, at the last few seconds.
    marks: RefCell<VecDeque<(u64, u64)>>,
}

impl Replicas {
    /// Those who follow, as of now.
    pub(crate) fn followers(&self) -> Vec<Rc<Session>> {
        self.followers.borrow().clone()
    }
}

impl Gateway {
    /// Sends what an entry has done to all who follow.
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

    /// The stream has begun or ended, or there is another state: who follows has to begin anew.
    pub(crate) fn restart_replicas(&self) {
        let replicas = &self.replicas;
        for session in replicas.followers.take() {
            tracing::info!(client = session.id, "a replica has to begin anew");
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

    /// A connection has ended.
    pub(crate) fn leave_replicas(&self, session: &Rc<Session>) {
        if session.link.take().is_some() {
            let mut followers = self.replicas.followers.borrow_mut();
            followers.retain(|follower| follower.id != session.id);
        }
    }

    /// The index of the shard's log up to which a replica has everything, as far as it has said.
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

    /// Looks after those who follow, every second.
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
                tracing::warn!(client = session.id, "close a replica that is silent");
                session.kill();
            }
        }
    }
}
