//! Collects writes in the open batch and proposes it.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::spec::ReplySize;
use quoris_engine::{Args, Command, CommandError};
use quoris_shard_api::{
    Admission, Client as _, FeedBacklog, Frontend, ItemKind, NoRoom, Reads as _, Request,
    Transaction, Writes,
};
use quoris_types::latency::Stage;
use quoris_types::version::SAFE_DEFAULTS;
use tokio::time::Instant;

use super::Service;
use super::batch::{LARGE_BATCH_BYTES, SCRIPT_BYTES_MAX};
use super::group_commit::{BatchLoad, Decision};
use crate::indexes::Pressure;

/// Writes never wait while at most this many bytes of requests are in flight.
const BACKLOG_BYTES_MIN: u64 = 2 << 20;

/// While a full sync paces the writers, no further client joins a batch of this size.
const PACED_BATCH_BYTES: usize = 64 << 10;

impl<F: Frontend> Service<F> {
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it runs for every write")]
    fn push_request(&self, client: &Rc<F::Client>, request: &Request<'_>, kind: ItemKind) {
        let (command, is_write) = (self.command(request.command_index), kind == ItemKind::Write);
        if is_write && command.command.spec.reply_size != ReplySize::Unknown {
            self.reserve_reply(command, &request.args, request.db, usize::MAX);
        }
        let mut open_batch = self.open_batch.borrow_mut();
        open_batch.has_scripts |= command.uses_interpreter
            || command.needs_budget && self.is_unmetered_in_log(request)
            || !is_write && command.is_leader_only_read && client.forwarded_request().is_some();
        let first_item = open_batch.items.len();
        open_batch.push(client, request, kind);
        drop(open_batch);
        if is_write && !self.blocked.is_empty() {
            self.enqueue_wakeups(first_item);
        }
    }

    /// Whether only the leader's meter could refuse a write, because the cluster version has none. It
    /// must then be executed before it is proposed.
    #[inline(never)]
    fn is_unmetered_in_log(&self, request: &Request<'_>) -> bool {
        self.command(request.command_index).command.is_metered_write(&request.args)
            && self.shard.sequencer.engine_version() < SAFE_DEFAULTS
    }

    /// [`Writes::make_room`] for the first command of a pipeline, or a batch that may be full.
    #[inline(never)]
    fn apply_batch_limits(&self, has_joined: bool) -> Result<(), NoRoom> {
        let bytes_max = || self.shard.admission.in_flight_request_bytes_max();
        let is_full = self.open_batch.borrow().is_full(bytes_max);
        if has_joined {
            return if is_full { Err(NoRoom::BatchFull) } else { Ok(()) };
        }
        if is_full {
            self.propose_at(self.clock.now_ms());
        }
        if self.sync_pacing.is_active() && self.waits_for_sync() {
            return Err(NoRoom::Backlog);
        }
        let pending = self.pending_batches.borrow();
        let bytes = pending.request_bytes() as u64;
        let has_backlog = bytes > BACKLOG_BYTES_MIN
            && (bytes > bytes_max() || pending.script_bytes() > SCRIPT_BYTES_MAX);
        if has_backlog || self.accountant.must_wait_for_disk(bytes) {
            return Err(NoRoom::Backlog);
        }
        match self.shard.indexes.pressure_on_writers() {
            Pressure::None => Ok(()),
            Pressure::Long => Err(NoRoom::IndexBacklog),
            Pressure::Overlong => Err(NoRoom::Backlog),
        }
    }
}

impl<F: Frontend> Writes<F::Client> for Service<F> {
    fn make_room(&self, has_joined: bool) -> Result<(), NoRoom> {
        // A small batch has room at any memory limit.
        if has_joined && !self.open_batch.borrow().is_full(|| 0) {
            return Ok(());
        }
        self.apply_batch_limits(has_joined)
    }

    #[cold]
    fn waits_for_index(&self, Request { command_index, args, db, .. }: &Request<'_>) -> bool {
        let is_held = |index| self.shard.indexes.holds_writers_of(*db, args.get(index));
        self.command(*command_index).any_key(args, is_held)
    }

    #[cold]
    fn feed_backlog(&self, command: &Command, args: &Args<'_>, db: u16) -> Option<FeedBacklog> {
        self.shard.feeds.backlog_for(db, command, args)
    }

    fn admit(&self, request: &Request<'_>, request_bytes: usize, is_overdue: bool) -> Admission {
        self.admit_command(request, request_bytes, is_overdue)
    }

    fn admit_transaction(&self, transaction: &Transaction, is_overdue: bool) -> Admission {
        self.admit_commands(transaction, is_overdue)
    }

    fn submit(&self, client: &Rc<F::Client>, request: &Request<'_>, kind: ItemKind) {
        self.push_request(client, request, kind);
        if self.command(request.command_index).may_block(&request.args) {
            self.blocked.begin_first_attempt(client.id());
        }
    }

    fn submit_behind_pop(&self, client: &Rc<F::Client>, request: &Request<'_>) {
        self.push_request(client, request, ItemKind::Write);
        self.open_batch.borrow_mut().has_scripts = true;
        self.blocked.extend_first_attempt(client.id());
    }

    fn has_room_behind_pop(&self) -> bool {
        !self.open_batch.borrow().is_full(|| 0)
    }

    fn submit_transaction(
        &self,
        client: &Rc<F::Client>,
        transaction: &Transaction,
        exec: &Request<'_>,
        rejection_for: &dyn Fn(&Request<'_>) -> Option<CommandError>,
    ) {
        for (_, Request { command_index, args, db, .. }) in transaction.requests() {
            self.reserve_reply(self.command(command_index), &args, db, usize::MAX);
        }
        let has_scripts = transaction.has_scripts
            || transaction.has_leader_only_read && client.forwarded_request().is_some()
            || transaction.needs_budget
                && (self.may_fail_in_part(transaction)
                    || transaction.requests().any(|(kind, request)| {
                        kind == ItemKind::Write && self.is_unmetered_in_log(&request)
                    }));
        let mut open_batch = self.open_batch.borrow_mut();
        open_batch.has_scripts |= has_scripts;
        let first_item = open_batch.items.len();
        open_batch.push_transaction(client, transaction, exec, rejection_for);
        drop(open_batch);
        if !self.blocked.is_empty() {
            self.enqueue_wakeups(first_item);
        }
    }

    fn submit_reply(&self, client: &Rc<F::Client>, reply: &[u8]) {
        self.open_batch.borrow_mut().push_reply(client, reply);
    }

    fn flush(&self) -> bool {
        if self.has_participant_work() {
            self.flush_participant();
        }
        let decision = self.batch_decision();
        if decision == Decision::Propose {
            self.propose_at(self.clock.now_ms());
        }
        decision == Decision::Linger
    }

    fn propose_at(&self, now_ms: u64) {
        let mut open_batch = self.open_batch.borrow_mut();
        if open_batch.is_empty() {
            return;
        }
        let mut pending = self.pending_batches.borrow_mut();
        self.group_commit.on_proposed(open_batch.client_ranges.len());
        let (bytes, commands, has_scripts) =
            (open_batch.payload_bytes(), open_batch.items.len(), open_batch.has_scripts);
        let payload = open_batch.close();
        if self.sync_pacing.is_active() {
            self.sync_pacing.charge(bytes, Instant::now());
        }
        if has_scripts {
            self.eviction.clear_stale_oom_state();
        } else {
            self.eviction.evict_for_batch(bytes, commands);
        }
        let waited = open_batch.received_at.map_or(Duration::ZERO, |at| at.elapsed());
        self.frontend().record_latency(Stage::Wait, waited);
        open_batch.times = self.frontend().on_batch_proposed();
        let empty_batch = pending.empty_batch();
        let is_fenced =
            open_batch.request_term.is_some_and(|term| Some(term) != self.group.leader_term());
        let tag = pending.push(std::mem::replace(&mut *open_batch, empty_batch));
        drop((open_batch, pending));
        if is_fenced {
            self.shard.sequencer.reject(tag, now_ms);
        } else if has_scripts {
            self.shard.sequencer.reserve_at(tag, bytes, now_ms);
            // An eviction ahead of the batch would delay it by a commit.
            self.eviction.evict_for_batch(bytes, commands);
        } else {
            self.shard.sequencer.propose_at(tag, payload, now_ms);
        }
    }

    fn is_idle(&self) -> bool {
        self.open_batch.borrow().is_empty() && self.pending_batches.borrow().len() == 0
    }
}

impl<F: Frontend> Service<F> {
    #[cold]
    fn waits_for_sync(&self) -> bool {
        if self.open_batch.borrow().payload_bytes() >= PACED_BATCH_BYTES {
            self.propose_at(self.clock.now_ms());
        }
        self.sync_pacing.holds_writes(Instant::now())
    }

    /// Decides whether to propose the open batch now.
    fn batch_decision(&self) -> Decision {
        let (mut open_batch, pending) =
            (self.open_batch.borrow_mut(), self.pending_batches.borrow());
        let (clients, bytes) = (open_batch.client_ranges.len(), open_batch.payload_bytes());
        if clients == 0 {
            return Decision::Defer;
        }
        open_batch.received_at.get_or_insert_with(Instant::now);
        let fsync_always = self.frontend().options().syncs_every_batch;
        // Scripts cannot be executed before the batches in flight have been applied.
        let is_pipeline_full = pending.len() > 0
            && (open_batch.has_scripts
                || pending.len() >= self.group.try_get().map_or(1, |group| group.pipeline_depth())
                || self.scripts.is_running()
                || pending.batches().any(|batch| batch.has_scripts));
        if is_pipeline_full && (fsync_always || open_batch.has_scripts) && bytes < LARGE_BATCH_BYTES
        {
            return Decision::Defer;
        }
        // Without followers or fsync, a batch is so cheap that delaying it gains nothing.
        if !(fsync_always || self.shard.has_followers()) {
            return Decision::Propose;
        }
        let count_clients = || pending.batches().map(|batch| batch.client_ranges.len()).sum();
        let in_flight_clients = is_pipeline_full.then(count_clients);
        self.group_commit.decide(&BatchLoad { clients, bytes, in_flight_clients }, Instant::now)
    }
}
