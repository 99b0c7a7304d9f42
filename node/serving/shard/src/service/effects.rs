//! Answers committed batches and carries out the effects of all entries.

use std::task::{Context, Poll};
use std::time::Duration;

use quoris_consensus::Outcome;
use quoris_engine::effects::{Effect, Effects};
use quoris_engine::{Interests, SlotSet, Stamp};
use quoris_shard_api::{BatchTrace, Client as _, ClientEvent, Frontend, ShardEvent, Writes as _};
use quoris_transactions::locks::{Access, LockSet, Mode, Owner, Target};
use quoris_types::latency::Stage;
use quoris_types::{LogIndex, LogPosition};

use super::batch::Remainder;
use super::{Batch, Service};
use crate::clients::Clients;

impl<F: Frontend> Clients for Service<F> {
    fn interests(&self) -> Interests {
        let interests = self.frontend().interests();
        let has_waiters = !self.watches.borrow().is_empty()
            || self.blocked.needs_key_events()
            || self.transactions.participant.borrow().has_subscriptions();
        Interests { touched: interests.touched || has_waiters, ..interests }
    }

    fn is_running_script(&self) -> bool {
        self.scripts.is_running()
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.scripts.poll_idle(cx)
    }

    fn apply_batch(&self, tag: u64, stamp: Stamp, position: LogPosition) -> bool {
        let Some(batch) = self.take_pending(tag) else { return false };
        if batch.has_scripts {
            // Its speculation was canceled, so it has written nothing and the entry is skipped.
            self.pending_batches.borrow_mut().put_back(tag, batch);
            self.fail_batch(tag, Outcome::NotAppended { leader: None });
            return false;
        }
        let (effects, reported) = self.traced(&batch, position, || self.run_batch(stamp, &batch));
        self.handle_own_effects(effects, (tag, stamp), reported);
        self.finish_batch(batch, Some(position));
        true
    }

    fn on_speculation_committed(
        &self,
        tag: u64,
        effects: Effects,
        stamp: Stamp,
        position: LogPosition,
    ) {
        let Some(mut batch) = self.take_pending(tag) else {
            self.handle_own_effects(effects, (tag, stamp), 0);
            return self.frontend().on_event(ShardEvent::ProposalSettled);
        };
        let execution = batch.execution.take().expect("the batch has been executed");
        let remainder = batch.split_off(execution.items.len());
        let reported =
            self.traced(&batch, position, || self.deliver_batch(&batch, execution, &effects.list));
        self.handle_own_effects(effects, (tag, stamp), reported);
        match remainder {
            Some(remainder) => self.finish_part((tag, batch), remainder, position.index),
            None => self.finish_batch(batch, Some(position)),
        }
    }

    fn on_entry_applied(&self, effects: Effects, tag: Option<u64>, stamp: Stamp) {
        self.handle_effects(effects, (tag, stamp), 0);
        self.frontend().on_event(ShardEvent::ProposalSettled);
    }

    fn record_apply_time(&self, duration: Duration) {
        self.frontend().record_latency(Stage::Apply, duration);
    }

    fn on_state_replaced(&self) {
        self.watches.borrow_mut().invalidate_all();
        self.frontend().on_event(ShardEvent::StateReplaced);
        self.blocked.signal_all_keys_ready();
        self.serve_ready_keys();
    }

    fn on_slots_migrated(&self, slots: &SlotSet) {
        let engine = self.engine.metadata();
        self.watches.borrow_mut().invalidate_slots(engine.colocation(), slots);
        drop(engine);
        self.notify_subscribers(None);
        self.frontend().on_event(ShardEvent::SlotsMigrated);
    }

    fn knows_locks(&self) -> bool {
        self.is_participant()
    }

    fn retain_unlocked(&self, keys: &mut Vec<(u16, Vec<u8>)>) {
        match self.transactions.participant.try_borrow() {
            Ok(it) if it.has_locks() => {
                keys.retain(|(db, key)| !it.is_locked(self.lock_id(*db, key)))
            }
            Ok(_) => {}
            // It is admitting a part, and the eviction precedes that part's entry instead.
            Err(_) => keys.clear(),
        }
    }

    fn lock_shard(&self, task: u64) -> Access {
        let locks = LockSet::from_iter([(Target::Shard, Mode::Exclusive)]);
        let request = || self.with_participant(|it, now| it.request(Owner::Task(task), locks, now));
        if self.is_participant() { request() } else { Access::Stuck }
    }

    fn unlock_shard(&self, task: u64) {
        self.with_participant(|it, now| it.release(Owner::Task(task), now));
    }

    fn resume_writers(&self) {
        self.frontend().on_event(ShardEvent::ProposalSettled);
    }

    fn close_batch(&self) {
        self.propose_at(self.clock.now_ms());
    }
}

impl<F: Frontend> Service<F> {
    /// Removes the batch whose outcome is now known. Returns `None` if it has timed out, or if
    /// `tag` is not that of a batch.
    pub(super) fn take_pending(&self, tag: u64) -> Option<Batch<F>> {
        let mut pending = self.pending_batches.borrow_mut();
        let batch = pending.take(tag);
        if batch.is_none() {
            pending.resolve_in_doubt(tag);
        }
        batch
    }

    /// Replies to a batch whose scripts have only read, and which therefore has no entry.
    pub(super) fn deliver_read_batch(&self, tag: u64) {
        let mut batch = self.take_pending(tag).expect("the batch is in flight");
        let execution = batch.execution.take().expect("the batch has been executed");
        self.deliver_batch(&batch, execution, &[]);
        self.frontend().invalidate_caches(&[]);
        self.serve_ready_keys();
        self.finish_batch(batch, None);
    }

    #[inline]
    fn traced<T>(&self, batch: &Batch<F>, position: LogPosition, answer: impl FnOnce() -> T) -> T {
        let Some(times) = batch.times else { return answer() };
        let trace = BatchTrace { times, log_index: position.index, call_count: batch.items.len() };
        let calls = batch.clients().flat_map(|(client, items)| {
            batch.items[items].iter().map(move |item| self.call(batch, client, item))
        });
        self.frontend().trace_batch(trace, calls, answer)
    }

    /// Resumes the clients of a batch that has been answered. `position` is that of its entry.
    #[inline]
    fn finish_batch(&self, batch: Batch<F>, position: Option<LogPosition>) {
        let frontend = self.frontend();
        let log_index = position.map(|position| position.index).or(batch.previous_part);
        for range in &batch.client_ranges {
            frontend.on_client_event(&range.client, ClientEvent::BatchAnswered { log_index });
        }
        let open_clients = self.open_batch.borrow().client_ranges.len();
        self.group_commit.on_applied(batch.client_ranges.len(), open_clients);
        self.pending_batches.borrow_mut().reuse(batch);
        frontend.on_event(ShardEvent::ProposalSettled);
        frontend.on_event(ShardEvent::FlushNeeded);
    }

    /// Resumes the clients that have no items in `remainder`, which then takes the batch's place.
    fn finish_part(
        &self,
        (tag, mut batch): (u64, Batch<F>),
        remainder: Remainder<F::Client>,
        log_index: LogIndex,
    ) {
        let (frontend, waiting) = (self.frontend(), remainder.client_ids());
        let answered = std::mem::take(&mut batch.client_ranges);
        batch.continue_with(remainder, log_index);
        self.pending_batches.borrow_mut().put_back(tag, batch);
        for range in answered.iter().filter(|range| !waiting.contains(&range.client.id())) {
            let event = ClientEvent::BatchAnswered { log_index: Some(log_index) };
            frontend.on_client_event(&range.client, event);
        }
        frontend.on_event(ShardEvent::ProposalSettled);
        frontend.on_event(ShardEvent::FlushNeeded);
    }

    /// Carries out the effects of a client batch of this node.
    #[inline]
    fn handle_own_effects(&self, effects: Effects, (tag, stamp): (u64, Stamp), reported: usize) {
        if effects.charged > 0 {
            self.eviction.record_growth(effects.charged);
        }
        self.handle_effects(effects, (Some(tag), stamp), reported);
    }

    /// Passes the next effects of an entry to the frontend.
    #[inline]
    pub(super) fn report_effects(&self, frontend: &F, effects: &[Effect], is_proposer: bool) {
        frontend.invalidate_caches(effects);
        for effect in effects {
            match effect {
                Effect::Notify { .. } if self.shard.loading().is_replayed(self.shard.applied()) => {
                }
                Effect::Notify { .. } | Effect::Publish { .. } => {
                    frontend.publish_effect(effect, is_proposer)
                }
                _ => {}
            }
        }
    }

    /// Tells the gateways with clients that are blocked across shards about a change to a key, or to
    /// all keys.
    fn notify_subscribers(&self, key: Option<(u16, &[u8])>) {
        if self.transactions.participant.borrow().has_subscriptions() {
            self.with_participant(|it, _| {
                it.on_key_changed(key.map(|(db, key)| self.lock_id(db, key)))
            });
        }
    }

    /// The frontend has already received the first `reported` effects.
    fn handle_effects(
        &self,
        mut effects: Effects,
        (tag, stamp): (Option<u64>, Stamp),
        reported: usize,
    ) {
        let frontend = self.frontend();
        self.shard.record_effects(&mut effects);
        frontend.replicate(&effects.replication.take());
        self.report_effects(&frontend, &effects.list[reported..], tag.is_some());
        for effect in effects.list {
            match effect {
                Effect::Touched { db, key } => {
                    self.watches.borrow_mut().invalidate_key(db, &key);
                    self.notify_subscribers(Some((db, &key)));
                    self.blocked.signal_key_ready(db, key);
                }
                Effect::Ready { db, key } => {
                    self.notify_subscribers(Some((db, &key)));
                    self.blocked.signal_key_ready(db, key);
                }
                Effect::PartExecuted { id, replies } => {
                    let replies = replies.filter(|_| tag.is_some()).map(|replies| (id, replies));
                    self.transactions.replies.borrow_mut().extend(replies);
                    self.eviction.record_growth(std::mem::take(&mut effects.charged));
                }
                Effect::Flushed { db } => {
                    let engine = self.engine.borrow();
                    self.watches.borrow_mut().invalidate_db(&engine, db);
                    self.notify_subscribers(None);
                    self.blocked.signal_all_keys_ready();
                }
                Effect::Notify { .. } | Effect::Publish { .. } => {}
                Effect::ReplicationStream => {
                    frontend.on_event(ShardEvent::ReplicationStreamChanged)
                }
                Effect::Functions => self.shard.libraries.notify(),
                Effect::Verify => self.shard.verifier.request(),
                Effect::Settings => self.shard.settings.on_settings_changed(tag, stamp.now_ms),
                Effect::Slots => {
                    self.shard.migrations.on_slots_changed();
                    self.assume_consumers_have_polled();
                }
                Effect::Colocation => {
                    self.shard.migrations.on_slots_changed();
                    if self.engine.metadata().settings().multi_shard {
                        // Keys can be on another shard from now on.
                        self.on_slots_migrated(&SlotSet::all());
                        self.assume_consumers_have_polled();
                    }
                }
            }
        }
        self.serve_ready_keys();
    }
}
