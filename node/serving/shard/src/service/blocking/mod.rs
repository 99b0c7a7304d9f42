//! Clients blocked on keys: `BLPOP` and related commands, `XREAD` and `XREADGROUP`.
//!
//! A *waiter* is a blocked client, an *attempt* is one execution of its command, and a *batch*
//! holds the commands that become one log entry.
//!
//! ```text
//! the request     is the first attempt: a poll, or else it joins a batch like any write
//! nothing found   the client blocks and is queued on each of its keys, in the order of arrival
//! a push          joins a batch; attempts for the first waiters are added right after it
//! the entry       is applied; the result is the same on every replica and after a failover
//! ```
//!
//! A [poll](quoris_shard_api::Reads::poll) is a read, so a client that only waits causes no entry.
//! Any other attempt is an ordinary command in the log, such as `BLPOP key 0` for one of the waiter's
//! keys. A pop for a blocked client therefore has the same outcome on all replicas, and nothing is
//! popped for a client that has disconnected or timed out by the time the attempt would be
//! proposed. If an attempt finds nothing, because another client was faster or the push failed, the
//! waiter keeps its position in the queue. Each waiter has at most one attempt in flight, since
//! that attempt may serve it.
//!
//! Command declarations state which writes can serve a waiter. For all other writes, and for
//! leftover elements, the keys that an entry touched are checked after it is applied.
//!
//! Consecutive pops of a pipeline share a batch. It is [executed](super::scripts) before it is
//! proposed, so that the pops behind one that blocks can be returned to their connection. A forwarded
//! pop that follows another one is returned instead of blocking, or if its client has left.
//!
//! Stream readers use the same queues; [`streams`] describes the differences.
//!
//! While an attempt is in flight, a timeout, `CLIENT UNBLOCK` or the loss of the slot must wait for
//! its outcome, because the client may have been served.

mod command;
mod queues;
mod serve;
mod streams;

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::{Args, Engine, Result};
use quoris_shard_api::{
    BlockedRequest, Blocking, BlockingStats, Call, Client as _, ClientEvent, ClientId, Frontend,
    Outcome, ReplySink, UnblockReason,
};
use tokio::time::{Instant, sleep_until};

use self::command::BlockedCommand;
pub(super) use self::queues::BlockedClients;
use self::queues::{Arrival, Attempt};
use super::Service;

/// A client may block with a command of this size even if the process has no memory left.
const SMALL_WAITER_BYTES: usize = 16 << 10;

impl<F: Frontend> Blocking<F::Client> for Service<F> {
    fn block_read(&self, call: &Call<'_, F::Client>, now: Instant, now_ms: u64) {
        let engine = self.engine.borrow_for_read(call.command, &call.args);
        self.block(&engine.expect("the read has just run"), call, (now, now_ms), None);
    }

    fn unblock(&self, client: ClientId, reason: UnblockReason) -> bool {
        if let Some(arrival) = self.blocked.first_attempts.borrow_mut().get_mut(&client) {
            arrival.early_unblock.get_or_insert(reason);
            return true;
        }
        let Some(waiter) = self.blocked.get(client) else { return false };
        if let Attempt::InFlight { pending_unblock } = &mut *waiter.attempt.borrow_mut() {
            pending_unblock.get_or_insert(reason);
            return true;
        }
        self.blocked.remove(client);
        self.frontend().on_client_event(&waiter.client, ClientEvent::Unblocked(Some(reason)));
        true
    }

    fn unblock_matching(
        &self,
        reason_for: &dyn Fn(&BlockedRequest<'_, F::Client>) -> Option<UnblockReason>,
    ) {
        for waiter in self.blocked.all() {
            let request = BlockedRequest {
                client: &*waiter.client,
                command_index: waiter.command.command_index,
                args: waiter.command.args(),
                is_follower_servable: waiter.is_follower_servable,
            };
            if let Some(reason) = reason_for(&request) {
                self.unblock(waiter.client.id(), reason);
            }
        }
    }

    fn retry_blocked(&self) {
        self.blocked.signal_all_keys_ready();
        self.serve_ready_keys();
    }

    fn cancel_blocking(&self, client: ClientId) {
        self.blocked.end_first_attempt(client);
        self.blocked.remove(client);
    }

    fn rewritten_command(&self, client: ClientId) -> Option<Vec<u8>> {
        self.blocked.get(client)?.command.rewritten().map(<[u8]>::to_vec)
    }
}

impl<F: Frontend> Service<F> {
    pub fn blocking_stats(&self) -> BlockingStats {
        self.blocked.stats()
    }

    /// Blocks a client whose first attempt found nothing at `now`. `arrival` is set if that
    /// attempt was part of a batch.
    pub(super) fn block(
        &self,
        engine: &Engine,
        call: &Call<'_, F::Client>,
        (now, now_ms): (Instant, u64),
        arrival: Option<Arrival>,
    ) {
        let arrival = arrival.unwrap_or_else(|| self.blocked.next_arrival());
        let frontend = self.frontend();
        let time = (engine, now, frontend.expiry_cutoff_ms(now_ms));
        let mut command = BlockedCommand::new(call.command, &call.args, call.db, time);
        if let (Some(deadline), Some(request)) =
            (&mut command.deadline, call.client.forwarded_request())
        {
            *deadline = now + (*deadline - now).saturating_sub(request.elapsed);
        }
        // One batch can block hundreds of clients, before any of them could be evicted.
        let memory_bytes = command.memory_usage();
        self.blocked.add(call.client, command, &arrival);
        self.accountant.note_allocation(memory_bytes);
        let fits =
            memory_bytes <= SMALL_WAITER_BYTES || memory_bytes as u64 <= self.accountant.headroom();
        frontend.on_client_event(call.client, ClientEvent::Blocked { memory_bytes });
        if let Some(reason) =
            arrival.early_unblock.or((!fits).then_some(UnblockReason::Error(OUT_OF_MEMORY)))
        {
            self.unblock(call.client.id(), reason);
        }
    }

    /// Resumes a blocked client whose reply has been written.
    pub(super) fn on_served(
        &self,
        sink: &mut impl ReplySink<F::Client>,
        call: &Call<'_, F::Client>,
        result: Result,
        duration: Option<Duration>,
    ) {
        let report = |original: Args<'_>| {
            sink.on_outcome(call, Outcome::Served { result, duration, original })
        };
        match self.blocked.remove(call.client.id()) {
            Some(waiter) => waiter.command.with_original_args(report),
            // The client has disconnected.
            None => report(call.args),
        }
        self.frontend().on_client_event(call.client, ClientEvent::Unblocked(None));
    }

    /// Handles an attempt that found nothing or did not run. The waiter keeps its queue position.
    pub(super) fn on_attempt_failed(&self, client: ClientId) {
        let Some(waiter) = self.blocked.get(client) else { return };
        // Writes to its other keys were ignored while the attempt was in flight.
        self.blocked.signal_keys_ready(&waiter.command);
        if let Attempt::InFlight { pending_unblock: Some(reason) } = waiter.attempt.take() {
            self.unblock(client, reason);
        }
    }

    /// Unblocks clients when they time out. Runs until dropped.
    pub(super) async fn time_out_blocked_clients(self: Rc<Self>) {
        let blocked = &self.blocked;
        loop {
            match blocked.next_deadline() {
                Some(deadline) => tokio::select! {
                    () = sleep_until(deadline) => {}
                    () = blocked.deadline_changed.notified() => {}
                },
                None => blocked.deadline_changed.notified().await,
            }
            for client in blocked.take_timed_out(Instant::now()) {
                self.unblock(client, UnblockReason::Timeout);
            }
        }
    }
}
