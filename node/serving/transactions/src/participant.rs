//! The leader's side of the protocol, for one term.
//!
//! The caller passes in the steps, proposes each [`Entry`] after all writes that it has dispatched,
//! and returns it once it is applied. An entry without records is a *barrier*: when it is applied,
//! so are all earlier proposals, and the node was the leader after the step arrived. A reply about a
//! part always follows an entry and describes the applied state, so steps can be repeated.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::CommandError;
use quoris_engine::transactions::{Clones, Part, Record, RemoteCall};
use quoris_proto::forwarding::Call;
use quoris_proto::forwarding::step::Kind;
pub use quoris_proto::forwarding::step_reply::Status;
pub use quoris_proto::forwarding::{Lock, Part as PartRequest, Step, StepReply};
pub use quoris_proto::gateway::Resolution;
use tokio::time::Instant;

use crate::locks::{Access, LockId, LockSet, LockTable, LockedKey, Mode, Owner};
use crate::{ClientId, TransactionId};

/// How often [`Participant::tick`] is due. A client that has not used its locks for this long loses
/// them.
pub const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// A part waits this long for memory that other writes have reserved. Without a limit, two homes
/// could each wait for a part whose decision the other has yet to log.
const RESERVATION_WAIT_MAX: Duration = Duration::from_millis(200);

/// Further parts wait for the next entry.
const ENTRY_BYTES_MAX: usize = 16 << 20;

/// A gateway's stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub session: u64,
    pub epoch: u64,
}

/// The result of a check. A refusal is the reply to the step.
pub type Checked<T = ()> = Result<T, StepReply>;

pub fn reply(status: Status) -> StepReply {
    StepReply { status: status.into(), ..StepReply::default() }
}

/// The clients whose watched keys a lock request checks and locks.
pub fn watchers(lock: &Lock) -> impl Iterator<Item = ClientId> {
    std::iter::once(lock.watcher).filter(|it| *it != 0).chain(lock.other_watchers.iter().copied())
}

/// Refuses a lock request if any of its watchers has failed, and names them.
#[expect(clippy::missing_errors_doc, reason = "see `Checked`")]
pub fn check_watchers(lock: &Lock, has_failed: impl Fn(ClientId) -> bool) -> Checked {
    let failed = (0..).zip(watchers(lock)).filter(|(_, client)| has_failed(*client));
    match failed.map(|(index, _)| index).collect::<Vec<_>>() {
        none if none.is_empty() => Ok(()),
        failed_watchers => Err(StepReply { failed_watchers, ..reply(Status::WatchFailed) }),
    }
}

pub fn rejection(error: &CommandError) -> StepReply {
    StepReply { data: Some(error.as_str().to_owned().into()), ..reply(Status::Rejected) }
}

/// The participant's view of its shard. The participant is borrowed during these calls.
#[expect(clippy::missing_errors_doc, reason = "see `Checked`")]
pub trait Replica {
    fn lock_set(&self, keys: &[u8]) -> LockSet;

    /// Checks that the shard serves the keys and that no watched key has changed, and runs the
    /// reads. Unless `follows_barrier` is set, returns `None` if a proposal in flight or the current
    /// time could change a key. An [extension](Kind::Extend) fails if a key or field is due.
    fn read(
        &self,
        from: (Origin, TransactionId),
        lock: &Lock,
        locks: &LockSet,
        is_extension: bool,
        follows_barrier: bool,
    ) -> Checked<Option<Reading>>;

    /// Runs a call for the keys of `lock`, and returns the response.
    fn call(
        &self,
        from: (Origin, TransactionId),
        lock: &Lock,
        call: &RemoteCall,
        clones: &mut Clones,
    ) -> Checked<Bytes>;

    fn has_lease(&self) -> bool;

    /// The shard time of the last applied entry.
    fn applied_time_ms(&self) -> u64;

    /// Returns the memory to reserve for a part, or `None` if it may fit after the proposals in
    /// flight. Other parts have `reserved_bytes`. One that `is_overdue` waits for no reservation.
    fn admit(
        &self,
        lock: &Lock,
        part: &PartRequest,
        reserved_bytes: u64,
        is_overdue: bool,
    ) -> Checked<Option<u64>>;

    /// The memory to reserve for the commands of a part that an earlier leader has admitted.
    fn inherited_bytes(&self, commands: &[u8]) -> u64;

    /// Whether the part is prepared, executed or neither, in the applied state.
    fn outcome(&self, session: u64, id: TransactionId) -> StepReply;
}

/// The result of [`Replica::read`].
pub struct Reading {
    pub replies: Bytes,
    /// The shard time at which the transaction sees the keys.
    pub time_ms: u64,
    /// The earliest expiry under a shared lock.
    pub valid_until_ms: u64,
}

/// An action that the caller must perform.
#[derive(Debug)]
pub enum Output {
    /// Send it with the current causal time and log index.
    Reply(Origin, TransactionId, StepReply),
    /// Tell the gateway that a subscribed key may have changed.
    KeyChanged(Origin, LockId),
    /// The client or task must ask for its locks again.
    Resume(Owner),
}

enum State {
    /// It waits for its locks, or for a barrier.
    Requested,
    Granted {
        time_ms: u64,
        valid_until_ms: u64,
        /// They end with the grant, before the part changes the storage that they share.
        clones: Clones,
    },
    /// Its part has been proposed, so only the log can release its locks.
    Logged { reserved_bytes: u64 },
}

struct Transaction {
    origin: Origin,
    lock: Lock,
    state: State,
    /// When its grant was last renewed, or its part was proposed.
    since: Instant,
    /// It was granted or used after the last tick. The time of its reads must not count against it.
    is_new_grant: bool,
}

impl Transaction {
    fn is_logged(&self) -> bool {
        matches!(self.state, State::Logged { .. })
    }
}

/// A step that continues once an entry has been applied.
enum Pending {
    Grant,
    Extension(Box<Lock>),
    Unlocked,
    Part(UnloggedPart),
    Outcome,
}

struct UnloggedPart {
    part: PartRequest,
    is_home: bool,
    received_at: Instant,
}

/// The next log entry.
#[derive(Default)]
pub struct Entry {
    pub records: Vec<u8>,
    /// The highest causal time of the steps.
    pub causal_time_ms: u64,
    pending: Vec<(Origin, TransactionId, Pending)>,
    /// It is proposed even if no step waits for it.
    is_due: bool,
}

/// The locks and transactions of a leader.
#[derive(Default)]
pub struct Participant {
    locks: LockTable,
    transactions: BTreeMap<TransactionId, Transaction>,
    open: Entry,
    /// The steps whose entry has an unknown outcome. They get a barrier at the next tick.
    interrupted: Vec<(Origin, TransactionId, Pending)>,
    /// The reads of a database, with the parts that must finish first.
    database_reads: BTreeMap<TransactionId, (Origin, Pending, BTreeSet<TransactionId>)>,
    subscriptions: BTreeMap<LockId, BTreeSet<Origin>>,
    writes_paused_until: Option<Instant>,
    outputs: VecDeque<Output>,
}

impl Participant {
    /// Drops the state of the previous term, whose streams are closed, and locks the keys of the
    /// `prepared` parts. For a leader, all entries of earlier terms must have been applied.
    pub fn reset<'a>(
        &mut self,
        prepared: impl Iterator<Item = (&'a TransactionId, &'a Part<Vec<u8>>)>,
        replica: &impl Replica,
        now: Instant,
    ) {
        let previous = std::mem::take(self);
        let clients = previous.locks.clients().map(|(client, _)| Owner::Client(client));
        let resumed = previous.locks.resumed.iter().map(|(owner, _)| *owner);
        self.outputs = previous.outputs;
        self.outputs.extend(clients.chain(resumed).map(Output::Resume));
        for (&id, part) in prepared {
            self.locks.request(Owner::Transaction(id), replica.lock_set(&part.keys), now);
            let (origin, lock) = (Origin::default(), Lock { writes: true, ..Lock::default() });
            let state = State::Logged { reserved_bytes: replica.inherited_bytes(&part.commands) };
            self.transactions
                .insert(id, Transaction { origin, lock, state, since: now, is_new_grant: false });
        }
    }

    /// Handles a step. A `refusal` of the node answers it if it would lock keys or log a part.
    pub fn on_step(
        &mut self,
        (origin, id): (Origin, TransactionId),
        step: Step,
        refusal: Option<StepReply>,
        replica: &impl Replica,
        now: Instant,
    ) {
        self.open.causal_time_ms = self.open.causal_time_ms.max(step.causal_time_ms);
        let unlogged = |part, is_home| UnloggedPart { part, is_home, received_at: now };
        let result = match (step.kind, refusal) {
            (
                Some(
                    Kind::Lock(_)
                    | Kind::Extend(_)
                    | Kind::Call(_)
                    | Kind::Prepare(_)
                    | Kind::Decide(_),
                ),
                Some(it),
            ) => Err(it),
            (Some(Kind::Lock(lock)), _) => self.lock(origin, id, lock, replica, now),
            (Some(Kind::Extend(lock)), _) => self.extend(origin, id, lock, replica),
            (Some(Kind::Call(call)), _) => self.call(origin, id, call, replica),
            (Some(Kind::Unlock(_)), _) => self.unlock(origin, id, replica, now),
            (Some(Kind::Prepare(part)), _) => {
                self.log_part(id, unlogged(part, false), replica, now)
            }
            (Some(Kind::Decide(part)), _) => self.log_part(id, unlogged(part, true), replica, now),
            (Some(Kind::Commit(_)), _) => return self.log(origin, id, Record::Commit(id)),
            (Some(Kind::Abort(needs_reply)), _) => {
                self.revoke(id, now);
                if needs_reply || self.has_transaction(id) {
                    self.log(origin, id, Record::Abort(id));
                }
                return;
            }
            (Some(Kind::Forget(_)), _) => {
                return Record::Forget { id, session: origin.session }
                    .encode(&mut self.open.records);
            }
            (Some(Kind::Renew(_)), _) => {
                let own = self.transactions.values_mut().filter(|it| it.origin == origin);
                return own.filter(|it| !it.is_logged()).for_each(|it| it.since = now);
            }
            (Some(Kind::Unsubscribe(key)), _) => return self.unsubscribe(origin, key..=key),
            (None, _) => Err(reply(Status::Unavailable)),
        };
        self.refuse_on_error(origin, id, result, now);
    }

    fn lock(
        &mut self,
        origin: Origin,
        id: TransactionId,
        lock: Lock,
        replica: &impl Replica,
        now: Instant,
    ) -> Checked {
        if self.has_transaction(id) || lock.writes && self.writes_paused_until > Some(now) {
            return Err(reply(Status::Unavailable));
        }
        debug_assert!(
            self.locks.locks_of(Owner::Transaction(id)).is_none(),
            "locks were left over"
        );
        for key in &lock.subscriptions {
            self.subscriptions.entry(*key).or_default().insert(origin);
        }
        let (locks, waits, parts) =
            (replica.lock_set(&lock.keys), lock.waits, self.parts_before(&lock));
        let transaction =
            Transaction { origin, lock, state: State::Requested, since: now, is_new_grant: false };
        self.transactions.insert(id, transaction);
        match self.locks.request(Owner::Transaction(id), locks, now) {
            Access::Granted if !parts.is_empty() => {
                self.database_reads.insert(id, (origin, Pending::Grant, parts));
                Ok(())
            }
            Access::Granted => self.grant(id, /* follows_barrier */ false, replica),
            Access::Queued if waits => Ok(()),
            Access::Queued => Err(reply(Status::Conflict)),
            Access::Stuck => Err(reply(Status::Unavailable)),
        }
    }

    /// The parts that a read of a database must wait for. It takes no locks, and the transaction of
    /// such a part may have committed and released its keys on other shards. A part waits for no
    /// lock, so this cannot deadlock.
    fn parts_before(&self, lock: &Lock) -> BTreeSet<TransactionId> {
        if lock.slot_ranges.is_empty() {
            return BTreeSet::new();
        }
        self.logged().map(|(id, _)| id).collect()
    }

    fn grant(
        &mut self,
        id: TransactionId,
        follows_barrier: bool,
        replica: &impl Replica,
    ) -> Checked {
        let owner = Owner::Transaction(id);
        // The request that a barrier was for may have ended, and its ID may have been used again.
        let is_due = |it: &&mut Transaction| {
            matches!(it.state, State::Requested) && self.locks.is_holder(owner)
        };
        let found = self.transactions.get_mut(&id).filter(is_due).zip(self.locks.locks_of(owner));
        let Some((Transaction { origin, lock, state, is_new_grant, .. }, locks)) = found else {
            return Ok(());
        };
        debug_assert!(!self.locks.has_conflicting_holder(owner), "a grant excludes others");
        match replica.read(
            (*origin, id),
            lock,
            locks,
            /* is_extension */ false,
            follows_barrier,
        )? {
            None => self.open.pending.push((*origin, id, Pending::Grant)),
            Some(Reading { replies, time_ms, valid_until_ms }) => {
                let clones = Clones::default();
                (*state, *is_new_grant) =
                    (State::Granted { time_ms, valid_until_ms, clones }, true);
                let granted = StepReply { data: Some(replies), time_ms, ..reply(Status::Granted) };
                self.outputs.push_back(Output::Reply(*origin, id, granted));
            }
        }
        Ok(())
    }

    fn extend(
        &mut self,
        origin: Origin,
        id: TransactionId,
        lock: Lock,
        replica: &impl Replica,
    ) -> Checked {
        self.validate(id, replica)?;
        if !self.locks.extend(Owner::Transaction(id), &replica.lock_set(&lock.keys)) {
            return Err(reply(Status::Conflict));
        }
        let held = &mut self.transactions.get_mut(&id).expect("it has a grant").lock.keys;
        let mut keys = Vec::from(std::mem::take(held));
        keys.extend_from_slice(&lock.keys);
        *held = keys.into();
        let parts = self.parts_before(&lock);
        if !parts.is_empty() {
            self.database_reads.insert(id, (origin, Pending::Extension(Box::new(lock)), parts));
            return Ok(());
        }
        self.read_extension(origin, id, lock, /* follows_barrier */ false, replica)
    }

    fn read_extension(
        &mut self,
        origin: Origin,
        id: TransactionId,
        lock: Lock,
        follows_barrier: bool,
        replica: &impl Replica,
    ) -> Checked {
        let (time_ms, locks) = (self.validate(id, replica)?, replica.lock_set(&lock.keys));
        let read = replica.read(
            (origin, id),
            &lock,
            &locks,
            /* is_extension */ true,
            follows_barrier,
        );
        let Some(reading) = read? else {
            self.open.pending.push((origin, id, Pending::Extension(Box::new(lock))));
            return Ok(());
        };
        let Some(Transaction {
            state: State::Granted { valid_until_ms, .. }, is_new_grant, ..
        }) = self.transactions.get_mut(&id)
        else {
            unreachable!("it has a grant");
        };
        (*valid_until_ms, *is_new_grant) = (reading.valid_until_ms.min(*valid_until_ms), true);
        let granted = StepReply { data: Some(reading.replies), time_ms, ..reply(Status::Granted) };
        self.outputs.push_back(Output::Reply(origin, id, granted));
        Ok(())
    }

    /// Returns the time of the grant, if the keys are still as the transaction has seen them.
    fn validate(&self, id: TransactionId, replica: &impl Replica) -> Checked<u64> {
        match self.transactions.get(&id).map(|it| &it.state) {
            Some(&State::Granted { time_ms, valid_until_ms, .. }) => {
                assert!(self.locks.is_holder(Owner::Transaction(id)), "a grant holds its locks");
                let has_expired = replica.applied_time_ms() >= valid_until_ms;
                if has_expired { Err(reply(Status::Expired)) } else { Ok(time_ms) }
            }
            _ => Err(reply(Status::Revoked)),
        }
    }

    fn call(
        &mut self,
        origin: Origin,
        id: TransactionId,
        Call { commands, time_ms, in_script }: Call,
        replica: &impl Replica,
    ) -> Checked {
        let grant_time_ms = self.validate(id, replica)?;
        let time_ms = time_ms.min(grant_time_ms);
        let Some(Transaction { lock, state: State::Granted { clones, .. }, is_new_grant, .. }) =
            self.transactions.get_mut(&id)
        else {
            unreachable!("it has a grant");
        };
        let call = RemoteCall { shard: 0, commands: commands.into(), time_ms, in_script };
        let data = Some(replica.call((origin, id), lock, &call, clones)?);
        *is_new_grant = true;
        self.outputs.push_back(Output::Reply(
            origin,
            id,
            StepReply { data, ..reply(Status::Granted) },
        ));
        Ok(())
    }

    fn unlock(
        &mut self,
        origin: Origin,
        id: TransactionId,
        replica: &impl Replica,
        now: Instant,
    ) -> Checked {
        self.validate(id, replica)?;
        self.revoke(id, now);
        if replica.has_lease() {
            self.outputs.push_back(Output::Reply(origin, id, reply(Status::Unlocked)));
        } else {
            self.open.pending.push((origin, id, Pending::Unlocked));
        }
        Ok(())
    }

    /// It needs no lease, because the entry commits only if this node is still the leader.
    fn log_part(
        &mut self,
        id: TransactionId,
        unlogged: UnloggedPart,
        replica: &impl Replica,
        now: Instant,
    ) -> Checked {
        let (time_ms, reserved_bytes) = (self.validate(id, replica)?, self.reserved_bytes());
        let transaction = self.transactions.get_mut(&id).expect("it has a grant");
        let (origin, has_room) = (transaction.origin, self.open.records.len() < ENTRY_BYTES_MAX);
        let UnloggedPart { ref part, is_home, received_at } = unlogged;
        let is_overdue = now - received_at >= RESERVATION_WAIT_MAX;
        let admitted = replica.admit(&transaction.lock, part, reserved_bytes, is_overdue)?;
        let Some(reserved_bytes) = admitted.filter(|_| has_room) else {
            self.open.pending.push((origin, id, Pending::Part(unlogged)));
            return Ok(());
        };
        (transaction.state, transaction.since) = (State::Logged { reserved_bytes }, now);
        // Shared locks have served their purpose, and no command of a part needs one.
        let mut keys = Vec::new();
        let locked = LockedKey::decode_all(&transaction.lock.keys).take_while(|_| !is_home);
        locked.filter(|key| key.mode == Mode::Exclusive).for_each(|key| key.encode(&mut keys));
        let (peers, commands) = (&part.peers[..], &part.commands[..]);
        let part = Part { session: origin.session, time_ms, peers, keys: &keys, commands };
        let record = if is_home { Record::Decide(id, part) } else { Record::Prepare(id, part) };
        self.log(origin, id, record);
        Ok(())
    }

    fn log(&mut self, origin: Origin, id: TransactionId, record: Record<'_>) {
        record.encode(&mut self.open.records);
        self.open.pending.push((origin, id, Pending::Outcome));
    }

    fn refuse_on_error(
        &mut self,
        origin: Origin,
        id: TransactionId,
        result: Checked,
        now: Instant,
    ) {
        if let Err(refusal) = result {
            self.revoke(id, now);
            self.outputs.push_back(Output::Reply(origin, id, refusal));
        }
    }

    /// Removes a transaction unless its part has been proposed.
    fn revoke(&mut self, id: TransactionId, now: Instant) {
        if !self.transactions.get(&id).is_some_and(Transaction::is_logged) {
            self.remove(id, now);
        }
    }

    fn remove(&mut self, id: TransactionId, now: Instant) {
        self.transactions.remove(&id);
        self.locks.release(Owner::Transaction(id), now);
        self.database_reads.remove(&id);
        let reads = self.database_reads.extract_if(.., |_, it| it.2.remove(&id) && it.2.is_empty());
        self.open.pending.extend(reads.map(|(id, (origin, pending, _))| (origin, id, pending)));
    }

    /// Logs a commit, abort or forget that follows from another shard's [`Resolution`].
    pub fn resolve(&mut self, id: TransactionId, record: Record<'_>, causal_time_ms: u64) {
        self.open.causal_time_ms = self.open.causal_time_ms.max(causal_time_ms);
        self.log(Origin::default(), id, record);
    }

    #[inline]
    pub fn has_entry(&self) -> bool {
        self.open.is_due || !self.open.pending.is_empty()
    }

    pub fn take_entry(&mut self) -> Entry {
        std::mem::take(&mut self.open)
    }

    /// Must be called before the next entry is applied.
    pub fn on_applied(&mut self, entry: Entry, replica: &impl Replica, now: Instant) {
        for (origin, id, pending) in entry.pending {
            let answer = match pending {
                Pending::Grant => self.grant(id, /* follows_barrier */ true, replica).err(),
                Pending::Extension(lock) => {
                    self.read_extension(origin, id, *lock, /* follows_barrier */ true, replica)
                        .err()
                }
                Pending::Part(part) => {
                    self.open.causal_time_ms = self.open.causal_time_ms.max(entry.causal_time_ms);
                    self.log_part(id, part, replica, now).err()
                }
                Pending::Unlocked => Some(reply(Status::Unlocked)),
                Pending::Outcome => Some(replica.outcome(origin.session, id)),
            };
            if answer.as_ref().is_some_and(|it| it.status() != Status::Prepared) {
                self.remove(id, now);
            }
            self.outputs.extend(answer.map(|it| Output::Reply(origin, id, it)));
        }
    }

    /// Returns an entry that may or may not be committed.
    pub fn on_lost(&mut self, entry: Entry) {
        self.open.causal_time_ms = self.open.causal_time_ms.max(entry.causal_time_ms);
        self.interrupted.extend(entry.pending);
    }

    pub fn on_stream_closed(&mut self, origin: Origin, now: Instant) {
        let own = self.transactions.iter().filter(|(_, it)| it.origin == origin);
        own.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.revoke(id, now));
        self.unsubscribe(origin, 0..=LockId::MAX);
    }

    /// Revokes the grants that have not been renewed for `timeout`, and marks the parts as stuck
    /// that have been logged for as long.
    pub fn tick(&mut self, now: Instant, timeout: Duration) {
        self.open.pending.append(&mut self.interrupted);
        self.open.is_due |= !self.open.records.is_empty();
        for transaction in self.transactions.values_mut().filter(|it| it.is_new_grant) {
            (transaction.since, transaction.is_new_grant) = (now, false);
        }
        let extra_time = |it: &Transaction| Duration::from_millis(it.lock.extra_time_ms.into());
        let overdue =
            self.transactions.iter().filter(|(_, it)| now - it.since >= timeout + extra_time(it));
        for id in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            match self.transactions[&id] {
                Transaction { state: State::Requested, origin, .. } => {
                    self.refuse_on_error(origin, id, Err(reply(Status::Unavailable)), now);
                }
                Transaction { state: State::Granted { .. }, .. } => self.remove(id, now),
                _ => self.locks.mark_stuck(Owner::Transaction(id), now),
            }
        }
        self.locks.withdraw_overdue(now);
        let is_idle = |since: Option<Instant>| since.is_some_and(|it| now - it >= TICK_INTERVAL);
        let idle: Vec<_> = self.locks.clients().filter(|(_, since)| is_idle(*since)).collect();
        idle.into_iter().for_each(|(client, _)| self.locks.release(Owner::Client(client), now));
    }

    /// Returns the next action. Must be called after every other change, until it returns `None`.
    pub fn poll(&mut self, replica: &impl Replica, now: Instant) -> Option<Output> {
        while !self.locks.resumed.is_empty() {
            for (owner, access) in std::mem::take(&mut self.locks.resumed) {
                let Owner::Transaction(id) = owner else {
                    self.outputs.push_back(Output::Resume(owner));
                    continue;
                };
                let Some(&Transaction { origin, .. }) = self.transactions.get(&id) else {
                    continue;
                };
                let result = match access {
                    Access::Granted => self.grant(id, /* follows_barrier */ false, replica),
                    _ => Err(reply(Status::Unavailable)),
                };
                self.refuse_on_error(origin, id, result, now);
            }
        }
        self.outputs.pop_front()
    }

    /// Whether [`Participant::poll`] may return something.
    #[inline]
    pub fn has_output(&self) -> bool {
        !(self.outputs.is_empty() && self.locks.resumed.is_empty())
    }
}

/// The interface for everything but transactions.
impl Participant {
    /// If false, no request needs to ask for locks.
    #[inline]
    pub fn has_locks(&self) -> bool {
        !self.locks.is_empty()
    }

    /// Whether expiry and eviction must skip the key.
    pub fn is_locked(&self, key: LockId) -> bool {
        self.locks.is_locked(key)
    }

    /// Whether a client may dispatch a request now, for which it then need not take the locks.
    pub fn is_available(&self, client: ClientId, locks: &LockSet) -> bool {
        self.locks.is_available(Owner::Client(client), locks)
    }

    /// Takes locks for a client or task, or queues for them. Asking again keeps the position.
    pub fn request(&mut self, owner: Owner, locks: LockSet, now: Instant) -> Access {
        assert!(!owner.is_transaction(), "only its steps change the locks of a transaction");
        self.locks.request(owner, locks, now)
    }

    pub fn release(&mut self, owner: Owner, now: Instant) {
        assert!(!owner.is_transaction(), "only its steps change the locks of a transaction");
        self.locks.release(owner, now);
    }

    /// Whether it has a grant or an unfinished part here, or waits for a grant.
    pub fn has_transaction(&self, id: TransactionId) -> bool {
        self.transactions.contains_key(&id)
    }

    /// Its lock request, which is empty if the part was inherited.
    pub fn lock_request(&self, id: TransactionId) -> Option<&Lock> {
        self.transactions.get(&id).map(|it| &it.lock)
    }

    /// The memory that unfinished parts may allocate.
    pub fn reserved_bytes(&self) -> u64 {
        let reserved = |it: &Transaction| match it.state {
            State::Logged { reserved_bytes } => reserved_bytes,
            _ => 0,
        };
        self.transactions.values().map(reserved).sum()
    }

    /// The unfinished parts, and when each was proposed or inherited.
    pub fn logged(&self) -> impl Iterator<Item = (TransactionId, Instant)> {
        self.transactions.iter().filter(|(_, it)| it.is_logged()).map(|(id, it)| (*id, it.since))
    }

    /// Refuses new transactions that may write.
    pub fn pause_writes(&mut self, until: Instant) {
        self.writes_paused_until = Some(until);
    }

    pub fn has_writers(&self) -> bool {
        self.transactions.values().any(|it| it.lock.writes)
    }

    #[inline]
    pub fn has_subscriptions(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// Notifies the subscribers of a key, or of all keys, and ends their subscriptions.
    pub fn on_key_changed(&mut self, key: Option<LockId>) {
        let keys = key.map_or(0..=LockId::MAX, |key| key..=key);
        for (key, origins) in self.subscriptions.extract_if(keys, |_, _| true) {
            self.outputs.extend(origins.into_iter().map(|it| Output::KeyChanged(it, key)));
        }
    }

    fn unsubscribe(&mut self, origin: Origin, keys: std::ops::RangeInclusive<LockId>) {
        let is_unused = |_: &_, it: &mut BTreeSet<_>| it.remove(&origin) && it.is_empty();
        self.subscriptions.extract_if(keys, is_unused).for_each(drop);
    }
}

#[cfg(test)]
impl Participant {
    /// Holds once [`Participant::poll`] has returned `None`. `prepared` are the parts in the applied
    /// state.
    pub(crate) fn check_invariants(
        &self,
        prepared: &BTreeMap<TransactionId, Part<Vec<u8>>>,
        replica: &impl Replica,
    ) {
        self.locks.check_invariants();
        let owners = self.transactions.keys().map(|id| Owner::Transaction(*id));
        assert!(self.locks.transactions().eq(owners), "each transaction has a ticket");
        for (id, Part { keys, .. }) in prepared {
            let (owner, needed) = (Owner::Transaction(*id), replica.lock_set(keys));
            let is_locked = self.transactions.get(id).is_some_and(Transaction::is_logged)
                && self.locks.is_holder(owner)
                && self.locks.locks_of(owner).is_some_and(|it| it.conflicts_with(&needed));
            assert!(is_locked, "the prepared part {id} has no locks");
        }
    }
}
