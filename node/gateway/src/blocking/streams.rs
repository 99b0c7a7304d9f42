//! Clients blocked on streams.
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

use quoris_engine::commands::streams::waiting;
use quoris_resp::Writer;
use tokio::time::Instant;

use super::Waiter;
use crate::gateway::Gateway;
use crate::observe::Ran;
use crate::session::Session;
use crate::tally::Tally;

/// Whether an `XREAD` reply is the RESP2 or RESP3 null.
pub(crate) fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"_\r\n")
}

impl Gateway {
    /// Adds attempts for the waiters that one new stream entry may serve: all `XREAD` clients and
    /// the first consumer of each group.
    pub(super) fn try_readers(&self, db: u16, key: &[u8]) {
        let mut chosen = self.readers(db, key);
        let consumers = self.consumers(db, key);
        chosen.extend(consumers.into_values().filter_map(|sessions| sessions.into_iter().next()));
        chosen.iter().for_each(|session| self.attempt(session, key));
    }

    /// Adds attempts for the consumers that can be answered from `key`. Returns `true` if it added
    /// any.
    pub(super) fn try_consumers(&self, db: u16, key: &[u8]) -> bool {
        let mut has_tried = false;
        for (group, sessions) in self.consumers(db, key) {
            let engine = self.shard.engine.borrow();
            let count = waiting::answers(&engine, db, key, &group, sessions.len());
            drop(engine);
            sessions.iter().take(count).for_each(|session| self.attempt(session, key));
            has_tried |= count > 0;
        }
        has_tried
    }

    /// Replies to the `XREAD` waiters on `key` that have new entries.
    pub(super) fn serve_readers(&self, db: u16, key: &[u8]) {
        for session in self.readers(db, key) {
            let reply =
                session.wait.borrow().waiter().and_then(|waiter| self.look(&session, waiter));
            if let Some(reply) = reply {
                self.reply(&session, |writer| writer.raw(&reply));
                self.served(&session);
            }
        }
    }

    /// Runs a waiter's `XREAD` and returns the reply, unless it is null or an error.
    fn look(&self, session: &Rc<Session>, waiter: &Waiter) -> Option<Vec<u8>> {
        let (entry, args) = (self.registry.entry(waiter.number), waiter.args());
        let now = Instant::now();
        let (now_ms, mut tally) = (self.shard.ms_at(now), Tally::new(self, now));
        let mut reply = Vec::new();
        let mut writer = Writer::new(&mut reply, session.protocol.get());
        let at = self.read_at(session, entry, waiter.db, now_ms);
        let result = self.shard.engine.borrow().read(at, entry.command, args, &mut writer);
        if result.is_err() || is_nothing(&reply) {
            return None;
        }
        let time = Some(tally.after_again(entry));
        let ran = Ran { session, entry, args, db: waiter.db, time };
        self.observed_serving(&ran);
        self.weigh_reply(reply.len(), &ran);
        Some(reply)
    }

    /// Returns the servable `XREAD` waiters on `key`.
    fn readers(&self, db: u16, key: &[u8]) -> Vec<Rc<Session>> {
        let mut readers = Vec::new();
        self.queues.visit(db, key, |session, waiter| {
            if waiter.is_reader {
                readers.push(Rc::clone(session));
            }
            true
        });
        readers
    }

    /// Returns the servable `XREADGROUP` waiters on `key`, by consumer group.
    fn consumers(&self, db: u16, key: &[u8]) -> BTreeMap<Vec<u8>, Vec<Rc<Session>>> {
        let mut consumers = BTreeMap::<Vec<u8>, Vec<Rc<Session>>>::new();
        self.queues.visit(db, key, |session, waiter| {
            if let Some(group) = &waiter.consumers {
                consumers.entry(group.clone()).or_default().push(Rc::clone(session));
            }
            true
        });
        consumers
    }
}
