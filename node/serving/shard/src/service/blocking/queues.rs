//! Per-key FIFO queues of blocked clients, and their deadlines.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quoris_engine::spec::Group;
use quoris_shard_api::{BlockingStats, Client, ClientId, UnblockReason};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::command::BlockedCommand;

/// A blocked client.
pub(super) struct Waiter<C> {
    pub(super) client: Rc<C>,
    pub(super) command: BlockedCommand,
    /// Its command is a read on a `READONLY` connection, which a follower may serve.
    pub(super) is_follower_servable: bool,
    /// Arrival order within the key queues.
    sequence: u64,
    pub(super) attempt: RefCell<Attempt>,
}

/// Whether a waiter's command is in a batch.
#[derive(Default)]
pub(super) enum Attempt {
    #[default]
    None,
    /// `pending_unblock` takes effect if the attempt finds nothing.
    InFlight { pending_unblock: Option<UnblockReason> },
}

/// A blocking command that has yet to block.
pub(crate) struct Arrival {
    /// Its position in the key queues.
    sequence: u64,
    /// Set if its client was unblocked while the first attempt was in flight.
    pub(super) early_unblock: Option<UnblockReason>,
    /// The number of its client's blocking commands that follow it in the batch.
    following: usize,
}

impl<C: Client> Waiter<C> {
    fn may_be_served(&self) -> bool {
        matches!(*self.attempt.borrow(), Attempt::None)
            && self.client.is_open()
            && self.client.is_reachable()
    }
}

/// The waiters on one key, by database and arrival sequence number.
type Queue<C> = BTreeMap<(u16, u64), Rc<Waiter<C>>>;

/// All blocked clients of the shard.
pub(crate) struct BlockedClients<C> {
    by_client: RefCell<BTreeMap<ClientId, Rc<Waiter<C>>>>,
    by_key: RefCell<BTreeMap<Box<[u8]>, Queue<C>>>,
    /// The waiters that have a timeout, by deadline and arrival sequence number.
    deadlines: RefCell<BTreeMap<(Instant, u64), ClientId>>,
    /// The clients whose first attempt is in flight, and their arrival sequence numbers.
    pub(super) first_attempts: RefCell<BTreeMap<ClientId, Arrival>>,
    first_attempt_sequences: RefCell<BTreeSet<u64>>,
    /// The latest arrival sequence number.
    last_sequence: Cell<u64>,
    /// Keys whose waiters must be checked after the current entry is applied.
    pub(super) ready_keys: RefCell<Vec<(u16, Vec<u8>)>>,
    pub(super) deadline_changed: Notify,
    /// While large replies to stream waiters have no room: when the next is produced anyway.
    pub(super) room_deadline: Cell<Option<Instant>>,
    /// The keys for which such a reply is waiting, or whose attempts were refused.
    pub(super) postponed_keys: RefCell<Vec<(u16, Vec<u8>)>>,
    pub(super) key_postponed: Notify,
    /// A client has blocked with `CLAIM`.
    pub(super) claim_awaited: Notify,
}

impl<C> Default for BlockedClients<C> {
    fn default() -> Self {
        BlockedClients {
            by_client: RefCell::default(),
            by_key: RefCell::default(),
            deadlines: RefCell::default(),
            first_attempts: RefCell::default(),
            first_attempt_sequences: RefCell::default(),
            last_sequence: Cell::new(0),
            ready_keys: RefCell::default(),
            deadline_changed: Notify::new(),
            room_deadline: Cell::default(),
            postponed_keys: RefCell::default(),
            key_postponed: Notify::new(),
            claim_awaited: Notify::new(),
        }
    }
}

impl<C: Client> BlockedClients<C> {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_client.borrow().is_empty()
    }

    /// Whether a client is blocked, or may be by the end of the next entry.
    #[inline]
    pub(crate) fn needs_key_events(&self) -> bool {
        !self.is_empty() || !self.first_attempts.borrow().is_empty()
    }

    /// Whether any blocked client can only be served by the shard's leader.
    pub(crate) fn any_needs_leader(&self) -> bool {
        !self.first_attempts.borrow().is_empty()
            || self.by_client.borrow().values().any(|waiter| !waiter.is_follower_servable)
    }

    pub(super) fn next_arrival(&self) -> Arrival {
        self.last_sequence.update(|sequence| sequence + 1);
        Arrival { sequence: self.last_sequence.get(), early_unblock: None, following: 0 }
    }

    /// Records that a client's blocking command has joined a batch.
    pub(crate) fn begin_first_attempt(&self, client: ClientId) {
        self.end_first_attempt(client);
        let arrival = self.next_arrival();
        self.first_attempt_sequences.borrow_mut().insert(arrival.sequence);
        self.first_attempts.borrow_mut().insert(client, arrival);
    }

    /// Records that another blocking command of the client has joined the batch.
    pub(crate) fn extend_first_attempt(&self, client: ClientId) {
        self.first_attempts.borrow_mut().entry(client).and_modify(|it| it.following += 1);
    }

    /// Whether the client has been unblocked while its first attempt is in flight.
    pub(crate) fn is_unblocked_early(&self, client: ClientId) -> bool {
        self.first_attempts.borrow().get(&client).is_some_and(|it| it.early_unblock.is_some())
    }

    /// Passes the arrival of a command that was served to the next one. Returns false if none follows.
    pub(crate) fn advance_first_attempt(&self, client: ClientId) -> bool {
        let mut arrivals = self.first_attempts.borrow_mut();
        let arrival = arrivals.get_mut(&client).filter(|it| it.following > 0);
        arrival.map(|it| it.following -= 1).is_some()
    }

    pub(crate) fn end_first_attempt(&self, client: ClientId) -> Option<Arrival> {
        let arrival = self.first_attempts.borrow_mut().remove(&client)?;
        self.first_attempt_sequences.borrow_mut().remove(&arrival.sequence);
        Some(arrival)
    }

    /// Whether a client that arrived before `waiter` has yet to join the queues, because its first
    /// attempt is in flight.
    pub(super) fn has_overtaken(&self, waiter: &Waiter<C>) -> bool {
        self.first_attempt_sequences.borrow().first().is_some_and(|it| *it < waiter.sequence)
    }

    /// Marks a key that an entry changed for a check of its waiters.
    pub(crate) fn signal_key_ready(&self, db: u16, key: Vec<u8>) {
        if !self.is_empty() {
            self.ready_keys.borrow_mut().push((db, key));
        }
    }

    /// Marks all keys of a blocked command for a check.
    pub(super) fn signal_keys_ready(&self, command: &BlockedCommand) {
        self.ready_keys.borrow_mut().extend(command.keys().map(|key| (command.db, key.to_vec())));
    }

    /// Leaves the ready keys for a later attempt.
    pub(crate) fn postpone_ready_keys(&self) {
        self.postponed_keys.borrow_mut().extend(self.ready_keys.take());
        self.key_postponed.notify_one();
    }

    /// Marks all keys with waiters for a check, for example after `SWAPDB` or a snapshot install.
    pub(crate) fn signal_all_keys_ready(&self) {
        self.ready_keys.borrow_mut().extend(self.keys_with(|_| true));
    }

    pub(super) fn stats(&self) -> BlockingStats {
        BlockingStats {
            clients_with_timeout: self.deadlines.borrow().len(),
            keys: self.key_count(|_| true),
            consumer_keys: self.key_count(|command| command.consumer_group.is_some()),
        }
    }

    fn key_count(&self, is_match: impl Fn(&BlockedCommand) -> bool) -> usize {
        self.by_key.borrow().values().map(|queue| databases(queue, &is_match).len()).sum()
    }

    /// Returns the database and name of every key that has a matching waiter.
    pub(super) fn keys_with(
        &self,
        is_match: impl Fn(&BlockedCommand) -> bool,
    ) -> Vec<(u16, Vec<u8>)> {
        let by_key = self.by_key.borrow();
        let keys = by_key.iter().flat_map(|(key, queue)| {
            databases(queue, &is_match).into_iter().map(|db| (db, key.to_vec()))
        });
        keys.collect()
    }

    pub(super) fn get(&self, client: ClientId) -> Option<Rc<Waiter<C>>> {
        self.by_client.borrow().get(&client).cloned()
    }

    /// Returns all waiters in arrival order.
    pub(super) fn all(&self) -> Vec<Rc<Waiter<C>>> {
        let mut waiters: Vec<_> = self.by_client.borrow().values().cloned().collect();
        waiters.sort_unstable_by_key(|waiter| waiter.sequence);
        waiters
    }

    /// Returns up to `limit` of the first waiters on `key` that `limit` elements can serve. If
    /// `group` is given, only waiters whose command is in that group qualify.
    pub(super) fn first_waiters(
        &self,
        db: u16,
        key: &[u8],
        (group, limit): (Option<Group>, usize),
    ) -> Vec<Rc<Waiter<C>>> {
        self.servable(db, key, limit, |command| {
            group.is_none_or(|group| group == command.group) && command.elements_min <= limit
        })
    }

    /// Returns the first `limit` matching waiters on `key` that are connected and have no attempt
    /// in flight.
    pub(super) fn servable(
        &self,
        db: u16,
        key: &[u8],
        limit: usize,
        is_match: impl Fn(&BlockedCommand) -> bool,
    ) -> Vec<Rc<Waiter<C>>> {
        let by_key = self.by_key.borrow();
        let Some(queue) = by_key.get(key) else { return Vec::new() };
        let waiters = queue.range((db, 0)..=(db, u64::MAX)).map(|(_, waiter)| waiter);
        let matching = waiters.filter(|waiter| waiter.may_be_served() && is_match(&waiter.command));
        matching.take(limit).cloned().collect()
    }

    pub(super) fn add(&self, client: &Rc<C>, command: BlockedCommand, arrival: &Arrival) {
        let waiter = Rc::new(Waiter {
            client: Rc::clone(client),
            is_follower_servable: client.is_readonly() && command.is_read_command,
            command,
            sequence: arrival.sequence,
            attempt: RefCell::default(),
        });
        let mut by_key = self.by_key.borrow_mut();
        for key in waiter.command.keys() {
            let queue = by_key.entry(key.into()).or_default();
            queue.insert((waiter.command.db, waiter.sequence), Rc::clone(&waiter));
        }
        if let Some(deadline) = waiter.command.deadline {
            self.deadlines.borrow_mut().insert((deadline, waiter.sequence), client.id());
            if self.next_deadline() == Some(deadline) {
                self.deadline_changed.notify_one();
            }
        }
        if waiter.command.claim_idle_ms().is_some() {
            self.claim_awaited.notify_one();
        }
        self.by_client.borrow_mut().insert(client.id(), waiter);
    }

    pub(super) fn remove(&self, client: ClientId) -> Option<Rc<Waiter<C>>> {
        let waiter = self.by_client.borrow_mut().remove(&client)?;
        let mut by_key = self.by_key.borrow_mut();
        for key in waiter.command.keys() {
            let Some(queue) = by_key.get_mut(key) else { continue };
            queue.remove(&(waiter.command.db, waiter.sequence));
            if queue.is_empty() {
                by_key.remove(key);
            }
        }
        if let Some(deadline) = waiter.command.deadline {
            self.deadlines.borrow_mut().remove(&(deadline, waiter.sequence));
        }
        Some(waiter)
    }

    /// Removes the deadlines that have passed at `now`, and returns their clients.
    pub(super) fn take_timed_out(&self, now: Instant) -> Vec<ClientId> {
        let mut deadlines = self.deadlines.borrow_mut();
        let later = deadlines.split_off(&(now, u64::MAX));
        std::mem::replace(&mut *deadlines, later).into_values().collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.borrow().first_key_value().map(|((deadline, _), _)| *deadline)
    }
}

/// The databases in which a queue has a matching waiter.
fn databases<C>(queue: &Queue<C>, is_match: impl Fn(&BlockedCommand) -> bool) -> Vec<u16> {
    let matching = queue.iter().filter(|(_, waiter)| is_match(&waiter.command));
    let mut databases: Vec<u16> = matching.map(|((db, _), _)| *db).collect();
    databases.dedup();
    databases
}
