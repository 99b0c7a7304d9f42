//! Clients blocked on streams.
//!
//! A *waiter* is a blocked client, and an *attempt* runs its command again as part of a batch (a
//! log entry).
//!
//! `XREAD` consumes nothing, so one new entry serves all of its waiters, and it is not logged.
//! After an `XADD` it is added to the same batch as a read. A key changed in any other way is read
//! after the change is applied. Followers only use the second path, for `READONLY` clients.
//!
//! `XREADGROUP` records deliveries, so it is a logged attempt like a pop. Within a consumer group,
//! as many consumers get an attempt as there may be entries, in arrival order. A consumer is also
//! answered when its group no longer exists.
//!
//! `$` and `>` are resolved at the request's position in the log.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_engine::commands::streams::blocking_reads;
use quoris_resp::Writer;
use tokio::time::Instant;

use super::Waiter;
use crate::command_timer::CommandTimer;
use crate::gateway::Gateway;
use crate::observe::ExecutedCommand;
use crate::session::Session;

/// Whether an `XREAD` reply is the RESP2 or RESP3 null.
pub(crate) fn is_null_reply(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"_\r\n")
}

impl Gateway {
    /// Adds attempts for the waiters that one new stream entry may serve: all `XREAD` clients and
    /// the first consumer of each group.
    pub(super) fn enqueue_stream_waiters(&self, db: u16, key: &[u8]) {
        let mut waiters = self.readers(db, key);
        let consumers = self.consumers(db, key);
        waiters.extend(consumers.into_values().filter_map(|sessions| sessions.into_iter().next()));
        waiters.iter().for_each(|session| self.enqueue_attempt(session, key));
    }

    /// Adds attempts for the consumers that can be answered from `key`. Returns `true` if it added
    /// any.
    pub(super) fn enqueue_consumers(&self, db: u16, key: &[u8]) -> bool {
        let mut has_enqueued = false;
        for (group, sessions) in self.consumers(db, key) {
            let engine = self.shard.engine.borrow();
            let count =
                blocking_reads::servable_consumer_count(&engine, db, key, &group, sessions.len());
            drop(engine);
            sessions.iter().take(count).for_each(|session| self.enqueue_attempt(session, key));
            has_enqueued |= count > 0;
        }
        has_enqueued
    }

    /// Replies to the `XREAD` waiters on `key` that have new entries.
    pub(super) fn serve_readers(&self, db: u16, key: &[u8]) {
        for session in self.readers(db, key) {
            let reply = session
                .block_state
                .borrow()
                .waiter()
                .and_then(|waiter| self.read_for_waiter(&session, waiter));
            if let Some(reply) = reply {
                self.reply(&session, |writer| writer.raw(&reply));
                self.resume_blocked_client(&session);
            }
        }
    }

    /// Runs a waiter's `XREAD` and returns the reply, unless it is null or an error.
    fn read_for_waiter(&self, session: &Rc<Session>, waiter: &Waiter) -> Option<Vec<u8>> {
        let (entry, args) = (self.registry.entry(waiter.command_index), waiter.args());
        let now = Instant::now();
        let (now_ms, mut timer) = (self.shard.time_ms_at(now), CommandTimer::new(self, now));
        let mut reply = Vec::new();
        let mut writer = Writer::new(&mut reply, session.protocol.get());
        let params = self.read_params(session, entry, waiter.db, now_ms);
        let result = self.shard.engine.borrow().read(params, entry.command, args, &mut writer);
        if result.is_err() || is_null_reply(&reply) {
            return None;
        }
        let duration = Some(timer.after_retry(entry));
        let executed = ExecutedCommand { session, entry, args, db: waiter.db, duration };
        self.after_blocked_command(&executed);
        self.record_reply_size(reply.len(), &executed);
        Some(reply)
    }

    /// Returns the servable `XREAD` waiters on `key`.
    fn readers(&self, db: u16, key: &[u8]) -> Vec<Rc<Session>> {
        let mut readers = Vec::new();
        self.blocked_clients.visit_waiters(db, key, |session, waiter| {
            if waiter.is_read_command {
                readers.push(Rc::clone(session));
            }
            true
        });
        readers
    }

    /// Returns the servable `XREADGROUP` waiters on `key`, by consumer group.
    fn consumers(&self, db: u16, key: &[u8]) -> BTreeMap<Vec<u8>, Vec<Rc<Session>>> {
        let mut consumers = BTreeMap::<Vec<u8>, Vec<Rc<Session>>>::new();
        self.blocked_clients.visit_waiters(db, key, |session, waiter| {
            if let Some(group) = &waiter.consumer_group {
                consumers.entry(group.clone()).or_default().push(Rc::clone(session));
            }
            true
        });
        consumers
    }
}
