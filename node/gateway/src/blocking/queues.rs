//! Per-key FIFO queues of blocked clients, and their timeouts.
//!
//! A *waiter* is a blocked client. An *attempt* is one execution of its command, which is in flight
//! until its log entry is applied.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::spec::Group;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::{BlockState, UnblockReason, Waiter};
use crate::gateway::{Gateway, KeyEventConsumer};
use crate::session::{CloseState, ParkReason, Session};

/// A client may block with a command of this size even if the process has no memory left.
const SMALL_WAITER_BYTES: usize = 16 << 10;

/// The waiters on one key, by database and arrival sequence number.
type Queue = BTreeMap<(u16, u64), Rc<Session>>;

/// All blocked clients of the node.
#[derive(Default)]
pub(crate) struct BlockedClients {
    by_key: RefCell<BTreeMap<Box<[u8]>, Queue>>,
    /// The waiters that have a timeout, by deadline and arrival sequence number.
    deadlines: RefCell<BTreeMap<(Instant, u64), Rc<Session>>>,
    /// Number of blocked sessions.
    blocked_count: Cell<usize>,
    /// Number of sessions whose first attempt is in flight.
    first_attempt_count: Cell<usize>,
    /// The arrival sequence number of the latest waiter.
    last_sequence: Cell<u64>,
    /// Keys whose waiters must be checked after the current entry is applied.
    pub(super) ready_keys: RefCell<Vec<(u16, Vec<u8>)>>,
    deadline_changed: Notify,
}

impl BlockedClients {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.blocked_count.get() == 0
    }

    /// Whether any blocked client can only be served by the shard's leader.
    pub(crate) fn any_needs_leader(&self) -> bool {
        let needs_leader = |session: &Rc<Session>| {
            session.block_state.borrow().waiter().is_some_and(|waiter| !waiter.is_follower_servable)
        };
        self.first_attempt_count.get() > 0 || self.sessions().iter().any(needs_leader)
    }

    /// Returns the number of blocked sessions that have a timeout.
    pub(crate) fn timeout_count(&self) -> usize {
        self.deadlines.borrow().len()
    }

    /// Returns the number of keys with waiters. With `consumers_only`, counts only keys that
    /// `XREADGROUP` clients wait on; those clients are unblocked when the key is deleted.
    pub(crate) fn key_count(&self, consumers_only: bool) -> usize {
        let is_group_consumer = |session: &Session| {
            let state = session.block_state.borrow();
            state.waiter().is_some_and(|waiter| waiter.consumer_group.is_some())
        };
        let by_key = self.by_key.borrow();
        let mut count = 0;
        for queue in by_key.values() {
            let matching =
                queue.iter().filter(|(_, session)| !consumers_only || is_group_consumer(session));
            let mut databases: Vec<u16> = matching.map(|((db, _), _)| *db).collect();
            databases.dedup();
            count += databases.len();
        }
        count
    }

    /// Returns up to `limit` of the first waiters on `key` that `limit` elements can serve. If
    /// `group` is given, only waiters whose command is in that group qualify.
    pub(super) fn first_waiters(
        &self,
        db: u16,
        key: &[u8],
        (group, limit): (Option<Group>, usize),
    ) -> Vec<Rc<Session>> {
        let mut waiters = Vec::new();
        self.visit_waiters(db, key, |session, waiter| {
            if group.is_none_or(|group| group == waiter.group) && waiter.elements_min <= limit {
                waiters.push(Rc::clone(session));
            }
            waiters.len() < limit
        });
        waiters
    }

    /// Calls `visit` for each servable waiter on `key`, in order, until it returns `false`.
    pub(super) fn visit_waiters(
        &self,
        db: u16,
        key: &[u8],
        mut visit: impl FnMut(&Rc<Session>, &Waiter) -> bool,
    ) {
        let by_key = self.by_key.borrow();
        let Some(queue) = by_key.get(key) else { return };
        for session in queue.range((db, 0)..=(db, u64::MAX)).map(|(_, session)| session) {
            let state = session.block_state.borrow();
            let waiter = state.waiter().filter(|waiter| may_be_served(session, waiter));
            if waiter.is_some_and(|waiter| !visit(session, waiter)) {
                return;
            }
        }
    }

    /// Returns the database and name of every key that has waiters.
    pub(super) fn keys(&self) -> Vec<(u16, Vec<u8>)> {
        let by_key = self.by_key.borrow();
        let mut keys: Vec<(u16, Vec<u8>)> = by_key
            .iter()
            .flat_map(|(key, queue)| queue.keys().map(|(db, _)| (*db, key.to_vec())))
            .collect();
        keys.dedup();
        keys
    }

    fn sessions(&self) -> Vec<Rc<Session>> {
        let by_key = self.by_key.borrow();
        let all = by_key.values().flatten();
        let all: BTreeMap<u64, Rc<Session>> =
            all.map(|((_, sequence), session)| (*sequence, Rc::clone(session))).collect();
        all.into_values().collect()
    }

    fn add(&self, session: &Rc<Session>, waiter: &Waiter) {
        let mut by_key = self.by_key.borrow_mut();
        for key in waiter.keys() {
            if !by_key.contains_key(key) {
                by_key.insert(key.into(), Queue::new());
            }
            let queue = by_key.get_mut(key).expect("the queue was just inserted");
            queue.insert((waiter.db, waiter.sequence), Rc::clone(session));
        }
        if let Some(deadline) = waiter.deadline {
            let mut deadlines = self.deadlines.borrow_mut();
            deadlines.insert((deadline, waiter.sequence), Rc::clone(session));
            let is_next =
                deadlines.first_key_value().is_some_and(|(next, _)| next.1 == waiter.sequence);
            if is_next {
                self.deadline_changed.notify_one();
            }
        }
        self.blocked_count.set(self.blocked_count.get() + 1);
    }

    fn remove(&self, waiter: &Waiter) {
        let mut by_key = self.by_key.borrow_mut();
        for key in waiter.keys() {
            let Some(queue) = by_key.get_mut(key) else { continue };
            queue.remove(&(waiter.db, waiter.sequence));
            if queue.is_empty() {
                by_key.remove(key);
            }
        }
        if let Some(deadline) = waiter.deadline {
            self.deadlines.borrow_mut().remove(&(deadline, waiter.sequence));
        }
        self.blocked_count.set(self.blocked_count.get() - 1);
    }

    /// Removes and returns the sessions whose deadline has passed at `now`.
    fn take_timed_out(&self, now: Instant) -> Vec<Rc<Session>> {
        let mut deadlines = self.deadlines.borrow_mut();
        let later = deadlines.split_off(&(now, u64::MAX));
        std::mem::replace(&mut *deadlines, later).into_values().collect()
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.borrow().first_key_value().map(|((deadline, _), _)| *deadline)
    }
}

/// Whether a blocked session is still connected, is not about to be unblocked, and has no attempt
/// in flight.
fn may_be_served(session: &Session, waiter: &Waiter) -> bool {
    !waiter.attempt_in_flight
        && waiter.pending_unblock.is_none()
        && session.close_state() == CloseState::Open
}

impl Gateway {
    /// Records that the session's blocking command has joined a batch.
    pub(crate) fn mark_first_attempt(&self, session: &Session) {
        *session.block_state.borrow_mut() = BlockState::FirstAttempt(None);
        self.blocked_clients
            .first_attempt_count
            .set(self.blocked_clients.first_attempt_count.get() + 1);
        self.update_blocked_interest();
    }

    /// Ends the first attempt. Returns the reason if the client was unblocked while it was in
    /// flight.
    pub(crate) fn finish_first_attempt(&self, session: &Session) -> Option<UnblockReason> {
        let reason = match &mut *session.block_state.borrow_mut() {
            BlockState::FirstAttempt(early_unblock) => early_unblock.take(),
            BlockState::None | BlockState::Blocked(_) => return None,
        };
        session.block_state.take();
        self.blocked_clients
            .first_attempt_count
            .set(self.blocked_clients.first_attempt_count.get() - 1);
        self.update_blocked_interest();
        reason
    }

    /// Blocks a client whose first attempt found nothing. If `early_unblock` is set, unblocks it
    /// again immediately.
    pub(crate) fn block_client(
        &self,
        session: &Rc<Session>,
        mut waiter: Waiter,
        early_unblock: Option<UnblockReason>,
    ) {
        let sequence = self.blocked_clients.last_sequence.get() + 1;
        self.blocked_clients.last_sequence.set(sequence);
        waiter.sequence = sequence;
        waiter.is_follower_servable = session.readonly.get() && waiter.is_read_command;
        self.blocked_clients.add(session, &waiter);
        // One batch can block hundreds of clients, before any of them could be evicted.
        let bytes = waiter.memory_usage();
        self.shard.note_allocation(bytes);
        let fits = bytes <= SMALL_WAITER_BYTES || bytes as u64 <= self.shard.headroom();
        let early_unblock =
            early_unblock.or((!fits).then_some(UnblockReason::Error(OUT_OF_MEMORY)));
        *session.block_state.borrow_mut() = BlockState::Blocked(Box::new(waiter));
        self.update_blocked_interest();
        session.park_reason.set(ParkReason::Blocked);
        if let Some(reason) = early_unblock {
            self.unblock_client(session, reason);
        }
        session.wake_if_stalled();
    }

    /// Removes the session from all key queues without replying.
    pub(crate) fn leave_queues(&self, session: &Session) {
        self.finish_first_attempt(session);
        let BlockState::Blocked(waiter) = session.block_state.take() else { return };
        self.blocked_clients.remove(&waiter);
        self.update_blocked_interest();
    }

    /// Unblocks a client without serving it. If an attempt is in flight, this takes effect only if
    /// the attempt finds nothing. Returns `false` if the client is not blocked.
    pub(crate) fn unblock_client(&self, session: &Rc<Session>, reason: UnblockReason) -> bool {
        match &mut *session.block_state.borrow_mut() {
            BlockState::Blocked(waiter) if waiter.attempt_in_flight => {
                waiter.pending_unblock.get_or_insert(reason);
                return true;
            }
            BlockState::Blocked(_) => {}
            BlockState::FirstAttempt(early_unblock) => {
                early_unblock.get_or_insert(reason);
                return true;
            }
            BlockState::None => return false,
        }
        self.reply(session, |reply| match &reason {
            UnblockReason::Timeout => reply.null_array(),
            UnblockReason::Disconnected => {}
            UnblockReason::Error(error) | UnblockReason::ErrorAndClose(error) => {
                reply.error(error.as_str())
            }
        });
        if let UnblockReason::Error(error) | UnblockReason::ErrorAndClose(error) = &reason {
            self.count_error(error);
        }
        if matches!(reason, UnblockReason::ErrorAndClose(_) | UnblockReason::Disconnected) {
            session.close_after_reply();
        }
        self.resume_blocked_client(session);
        true
    }

    /// Resumes a blocked client whose reply has been written.
    pub(crate) fn resume_blocked_client(&self, session: &Rc<Session>) {
        self.leave_queues(session);
        if session.park_reason() == ParkReason::Blocked {
            session.park_reason.set(ParkReason::NotParked);
        }
        session
            .has_pending_commands
            .set(session.has_pending_commands.get() || session.input_bytes() > 0);
        self.flusher.mark_dirty(session);
    }

    /// Unblocks every client for which `reason_for` returns a reason.
    pub(crate) fn unblock_clients(
        &self,
        reason_for: impl Fn(&Session, &Waiter) -> Option<UnblockReason>,
    ) {
        for session in self.blocked_clients.sessions() {
            let reason = session
                .block_state
                .borrow()
                .waiter()
                .and_then(|waiter| reason_for(&session, waiter));
            if let Some(reason) = reason {
                self.unblock_client(&session, reason);
            }
        }
    }

    fn update_blocked_interest(&self) {
        let is_on = self.blocked_clients.blocked_count.get()
            + self.blocked_clients.first_attempt_count.get()
            > 0;
        self.set_key_event_interest(KeyEventConsumer::Blocked, is_on);
    }
}

/// Unblocks clients when they time out. Runs until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let blocked_clients = &gateway.blocked_clients;
    loop {
        match blocked_clients.next_deadline() {
            Some(deadline) => tokio::select! {
                () = sleep_until(deadline) => {}
                () = blocked_clients.deadline_changed.notified() => {}
            },
            None => blocked_clients.deadline_changed.notified().await,
        }
        for session in blocked_clients.take_timed_out(Instant::now()) {
            gateway.unblock_client(&session, UnblockReason::Timeout);
        }
    }
}
