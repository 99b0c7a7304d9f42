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

use quoris_engine::blocking_reads;
use quoris_resp::Writer;
use quoris_shard_api::{Call, Client as _, Frontend, ItemKind, ReplySink as _, is_null_reply};
use tokio::time::Instant;

use super::command::BlockedCommand;
use super::queues::Waiter;
use crate::service::Service;

type Waiters<C> = Vec<Rc<Waiter<C>>>;

impl<F: Frontend> Service<F> {
    /// Adds attempts for the waiters that one new stream entry may serve: all `XREAD` clients and
    /// the first consumer of each group.
    pub(super) fn enqueue_stream_waiters(&self, db: u16, key: &[u8]) {
        let mut waiters = self.readers(db, key);
        let consumers = self.consumers(db, key);
        waiters.extend(consumers.into_values().filter_map(|members| members.into_iter().next()));
        waiters.iter().for_each(|waiter| self.enqueue_attempt(waiter));
    }

    /// Adds attempts for the consumers that can be answered from `key`. Returns `true` if it added
    /// any.
    pub(super) fn enqueue_consumers(&self, db: u16, key: &[u8]) -> bool {
        let mut has_enqueued = false;
        for (group, members) in self.consumers(db, key) {
            let engine = self.engine.borrow();
            let count =
                blocking_reads::servable_consumer_count(&engine, db, key, &group, members.len());
            drop(engine);
            members.iter().take(count).for_each(|waiter| self.enqueue_attempt(waiter));
            has_enqueued |= count > 0;
        }
        has_enqueued
    }

    /// Replies to the `XREAD` waiters on `key` that have new entries.
    pub(super) fn serve_readers(&self, db: u16, key: &[u8]) {
        let frontend = self.frontend();
        for waiter in self.readers(db, key) {
            let (client, command) = (&waiter.client, self.command(waiter.command.command_index));
            let call = Call {
                client,
                command,
                kind: ItemKind::BlockedRead,
                args: waiter.command.args(),
                db,
            };
            let (now, mut reply) = (Instant::now(), Vec::new());
            let mut sink = frontend.reply_sink(now);
            let params = frontend.read_params(client, command, db, self.clock.time_ms_at(now));
            let mut writer = Writer::new(&mut reply, client.protocol());
            let result = self.engine.borrow().read(params, command.command, call.args, &mut writer);
            if result.is_ok() && !is_null_reply(&reply) {
                let duration = sink.stop_timer(&call);
                sink.end_call(&call, reply.len());
                sink.send(&call, &reply);
                self.on_served(&mut sink, &call, result, duration);
            }
        }
    }

    /// Returns the servable `XREAD` waiters on `key`.
    fn readers(&self, db: u16, key: &[u8]) -> Waiters<F::Client> {
        self.blocked.servable(db, key, usize::MAX, |command| command.is_read_command)
    }

    /// Returns the servable `XREADGROUP` waiters on `key`, by consumer group.
    fn consumers(&self, db: u16, key: &[u8]) -> BTreeMap<Vec<u8>, Waiters<F::Client>> {
        let mut consumers = BTreeMap::<_, Vec<_>>::new();
        let is_consumer = |command: &BlockedCommand| command.consumer_group.is_some();
        for waiter in self.blocked.servable(db, key, usize::MAX, is_consumer) {
            let group = waiter.command.consumer_group.clone().unwrap_or_default();
            consumers.entry(group).or_default().push(waiter);
        }
        consumers
    }
}
