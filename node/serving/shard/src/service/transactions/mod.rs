//! Drives the leader's [`Participant`] in transactions across shards.
//!
//! Its outputs are handled, and its entry is proposed, when the open batch is flushed. The steps of
//! one event loop iteration thus share an entry, and no callback runs while it is borrowed.

mod locks;
mod replica;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quoris_engine::transactions::Record;
use quoris_env::next_tick;
use quoris_proto::forwarding::step::Kind;
use quoris_shard_api::{
    ClientId, Frontend, LockSubject, ShardEvent, Transactions, Unresolved, Writes as _,
};
use quoris_topology::health::StuckLock;
use quoris_transactions::coordinator::{CopyError, CopyJob, CopyResult, SendRequest};
use quoris_transactions::locks::{Access, LockedKey, Owner};
use quoris_transactions::participant::{
    Lock, Origin, Output, Participant, Resolution, Step, StepReply, TICK_INTERVAL, watchers,
};
use quoris_transactions::{TIME_DIFFERENCE_MS_MAX, TransactionId, decode_shards, is_separable};
use quoris_types::Term;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Service;
use super::admission::BudgetScope;
use crate::proposals::ProposalOutcome;

/// The assumed size of a command of a part, which sets how many keys an eviction examines.
const COMMAND_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct TransactionState {
    pub(super) participant: RefCell<Participant>,
    /// The term that this node leads, once it has applied all earlier ones.
    pub(super) term: Cell<Option<Term>>,
    entries_in_flight: Cell<usize>,
    /// The replies of the parts in the entry that is being applied, if this node has proposed it.
    pub(super) replies: RefCell<BTreeMap<TransactionId, Vec<u8>>>,
    /// Signals that the participant may need ticks.
    is_active: Notify,
    lock_waits: Cell<u64>,
}

/// The state of the locks on a leader.
#[derive(Clone, Debug, Default)]
pub struct LockStats {
    /// How often an ordinary request has found a key locked.
    pub waits: u64,
    pub prepared_parts: usize,
    /// The parts whose decision is overdue.
    pub stuck: Vec<StuckLock>,
}

impl<F: Frontend> Transactions<F::Client> for Service<F> {
    fn lock(&self, client: ClientId, subject: LockSubject<'_>, may_queue: bool) -> Access {
        self.lock_for_client(client, subject, may_queue)
    }

    fn unlock(&self, client: ClientId) {
        self.with_participant(|it, now| it.release(Owner::Client(client), now));
    }

    fn on_step(&self, from: (Origin, TransactionId), mut step: Step, refusal: Option<StepReply>) {
        // The entry that has opened the stream follows those of all earlier terms.
        self.enter_term(self.group.leader_term());
        if let Some(Kind::Lock(lock)) = &mut step.kind
            && lock.watcher != 0
            && refusal.is_none()
        {
            let (mut keys, watches) = (lock.keys.to_vec(), self.watches.borrow());
            for client in watchers(lock) {
                watches.keys_of(client).for_each(|key| key.encode(&mut keys));
            }
            lock.keys = keys.into();
        }
        if let Some(Kind::Prepare(_) | Kind::Decide(_)) = step.kind {
            // This evicts if necessary, which needs to read the locks.
            self.eviction.is_out_of_memory();
        }
        self.with_participant(|it, now| it.on_step(from, step, refusal, self, now));
        self.transactions.is_active.notify_one();
    }

    fn on_stream_closed(&self, origin: Origin) {
        self.with_participant(|it, now| it.on_stream_closed(origin, now));
    }

    fn unresolved(&self) -> Vec<Unresolved> {
        let (engine, is_leader) = (self.engine.metadata(), self.is_participant());
        let table = engine.transactions();
        let prepared = table.prepared().iter().map(|(id, part)| (id, &part.peers, false));
        let decided = table.decisions().iter().map(|(id, peers)| (id, peers, true));
        let all = prepared.chain(decided).take_while(|_| is_leader);
        all.map(|(&id, peers, is_home)| Unresolved {
            id,
            is_home,
            is_separable: is_separable(peers),
            peers: decode_shards(peers).collect(),
        })
        .collect()
    }

    fn lock_request(&self, id: TransactionId) -> Option<Lock> {
        self.transactions.participant.borrow().lock_request(id).cloned()
    }

    fn report(&self, ids: Vec<TransactionId>) -> LocalBoxFuture<'_, Option<Resolution>> {
        Box::pin(async move {
            let term = self.transactions.term.get().filter(|_| self.shard.can_serve())?;
            // No entry is applied during a script, and silence could make a writer abort.
            let is_delayed_by_script = async {
                loop {
                    sleep(self.shard.cluster().peers.timing().election_max).await;
                    if self.scripts.is_running() {
                        break;
                    }
                }
            };
            let is_confirmed = tokio::select! {
                biased;
                is_confirmed = self.shard.commit_current_time() => is_confirmed,
                () = is_delayed_by_script => return Some(Resolution::default()),
            };
            (is_confirmed && self.group.leader_term() == Some(term)).then_some(())?;
            let (engine, participant) =
                (self.engine.metadata(), self.transactions.participant.borrow());
            let (decided, mut unknown): (_, Vec<_>) =
                ids.into_iter().partition(|id| engine.transactions().decisions().contains_key(id));
            unknown.retain(|id| !participant.has_transaction(*id));
            Some(Resolution { decided, unknown, causal_time_ms: engine.causal_time_ms() })
        })
    }

    fn resolve(&self, id: TransactionId, record: Record<'_>, causal_time_ms: u64) {
        if self.is_participant() {
            self.with_participant(|it, _| it.resolve(id, record, causal_time_ms));
        }
    }

    fn run_on_copies(
        self: Rc<Self>,
        clients: Vec<Rc<F::Client>>,
        job: CopyJob,
        send_request: SendRequest,
    ) -> LocalBoxFuture<'static, Result<CopyResult, CopyError>> {
        Box::pin(self.run_copy_job(clients, job, send_request))
    }
}

impl<F: Frontend> Service<F> {
    /// Whether this node leads, and knows the locks of all prepared parts.
    pub(super) fn is_participant(&self) -> bool {
        self.transactions.term.get().is_some_and(|term| Some(term) == self.group.leader_term())
    }

    /// Sets the term that this node leads and has applied an entry of.
    pub(super) fn enter_term(&self, term: Option<Term>) {
        if self.transactions.term.replace(term) == term {
            return;
        }
        self.transactions.entries_in_flight.set(0);
        self.with_participant(|participant, now| {
            let engine = self.engine.metadata();
            let prepared = engine.transactions().prepared().iter().filter(|_| term.is_some());
            participant.reset(prepared, self, now);
        });
        self.transactions.is_active.notify_one();
        self.serve_ready_keys();
    }

    pub(super) fn with_participant<T>(
        &self,
        change: impl FnOnce(&mut Participant, Instant) -> T,
    ) -> T {
        let result = change(&mut self.transactions.participant.borrow_mut(), Instant::now());
        if let Some(frontend) = self.frontend.upgrade().filter(|_| self.has_participant_work()) {
            frontend.on_event(ShardEvent::FlushNeeded);
        }
        result
    }

    #[inline]
    pub(super) fn has_participant_work(&self) -> bool {
        let participant = self.transactions.participant.borrow();
        participant.has_output() || participant.has_entry()
    }

    #[inline(never)]
    pub(super) fn flush_participant(&self) {
        let (state, frontend, now) = (&self.transactions, self.frontend(), Instant::now());
        if !self.is_participant() {
            self.enter_term(None);
        }
        let next_output = || state.participant.borrow_mut().poll(self, now);
        while let Some(output) = next_output() {
            match output {
                Output::Reply(origin, id, reply) => {
                    let causal_time_ms = self.engine.metadata().causal_time_ms();
                    let log_index = self.shard.applied().map_or(0, |it| it.index.0);
                    let function_version = Some(self.engine.metadata().function_version());
                    let reply = StepReply { causal_time_ms, log_index, function_version, ..reply };
                    frontend.on_step_reply(origin, id, reply);
                }
                Output::KeyChanged(origin, key) => frontend.on_key_changed(origin, key),
                Output::Resume(Owner::Client(client)) if !frontend.on_locks_available(client) => {
                    // The keys of a blocked client are still marked as ready.
                    self.serve_ready_keys();
                    self.unlock(client);
                }
                Output::Resume(_) => {}
            }
        }
        let depth = self.group.try_get().map_or(1, |group| group.pipeline_depth());
        if state.participant.borrow().has_entry() && state.entries_in_flight.get() < depth {
            self.propose_participant_entry();
        }
    }

    fn propose_participant_entry(&self) {
        let (state, now_ms) = (&self.transactions, self.clock.now_ms());
        self.propose_at(now_ms);
        let (mut entry, mut payload) = (state.participant.borrow_mut().take_entry(), Vec::new());
        let records = std::mem::take(&mut entry.records);
        if !records.is_empty() {
            // The wrong clock of another shard must not outlast its reset here.
            let causal_time_ms = entry.causal_time_ms.min(now_ms + TIME_DIFFERENCE_MS_MAX);
            Record::Time(causal_time_ms).encode(&mut payload);
            self.encode_budget(self.current_budget(BudgetScope::Parts), &mut payload);
            payload.reserve_exact(records.len());
            payload.extend(records);
            self.eviction
                .evict_for_batch(payload.len(), payload.len().min(1 << 18) / COMMAND_BYTES);
            self.engine.metadata().transactions().allow_replies(self.accountant.output_bytes_max());
            if self.sync_pacing.is_active() {
                self.sync_pacing.charge(payload.len(), Instant::now());
            }
        }
        let (service, term) = (self.this.clone(), state.term.get());
        state.entries_in_flight.update(|count| count + 1);
        self.shard.proposals.propose_with_callback(payload.into(), move |outcome| {
            let Some(service) = service.upgrade() else { return };
            if service.transactions.term.get() == term {
                service.transactions.entries_in_flight.update(|count| count.saturating_sub(1));
                service.with_participant(|participant, now| match outcome {
                    ProposalOutcome::Unknown => participant.on_lost(entry),
                    _ => participant.on_applied(entry, &*service, now),
                });
                service.transactions.is_active.notify_one();
            }
            service.transactions.replies.take();
            if outcome != ProposalOutcome::Unknown {
                // A blocked client does not queue behind a stuck part.
                service.serve_ready_keys();
            }
        });
    }

    /// After this time a silent gateway loses its grants, and a part counts as stuck.
    fn lock_timeout(&self) -> Duration {
        self.shard.cluster().peers.timing().election_max * 5 / 2
    }

    /// Runs until dropped.
    pub(super) async fn tick_participant(self: Rc<Self>) {
        loop {
            if !self.transactions.participant.borrow().has_locks() {
                self.transactions.is_active.notified().await;
            }
            next_tick(TICK_INTERVAL).await;
            self.with_participant(|it, now| it.tick(now, self.lock_timeout()));
        }
    }

    /// Refuses new transactions that write until `deadline`, and waits for those in progress.
    /// Returns the [part count](quoris_engine::transactions::TransactionTable::part_count) of a state
    /// without prepared parts, or `None` if the deadline has passed first.
    pub async fn pause_transactions(&self, deadline: Instant) -> Option<u64> {
        self.with_participant(|it, _| it.pause_writes(deadline));
        while self.transactions.participant.borrow().has_writers() {
            (Instant::now() < deadline).then_some(())?;
            sleep(Duration::from_millis(1)).await;
        }
        self.is_participant().then(|| self.engine.metadata().transactions().part_count())
    }

    pub fn lock_stats(&self) -> LockStats {
        let (engine, participant) =
            (self.engine.metadata(), self.transactions.participant.borrow());
        let (prepared, now) = (engine.transactions().prepared(), Instant::now());
        let overdue = participant.logged().filter(|(_, since)| now - *since >= self.lock_timeout());
        let stuck = overdue.filter_map(|(id, _)| {
            let part = prepared.get(&id)?;
            let first = LockedKey::decode_all(&part.keys).next()?;
            Some(StuckLock {
                home: decode_shards(&part.peers).next()?,
                key_count: LockedKey::decode_all(&part.keys).count(),
                first_slot: engine.colocation().slot_of(first.db, first.name).number(),
            })
        });
        let waits = self.transactions.lock_waits.get();
        LockStats { waits, prepared_parts: prepared.len(), stuck: stuck.collect() }
    }
}
