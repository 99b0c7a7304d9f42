//! Per-key FIFO queues of blocked clients, and their timeouts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_engine::spec::Group;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::{End, Wait, Waiter};
use crate::gateway::{Audience, Gateway};
use crate::session::{Ending, Hold, Session};

/// The waiters on one key, ordered by database and arrival.
type Queue = BTreeMap<(u16, u64), Rc<Session>>;

/// All blocked clients of the node.
#[derive(Default)]
pub(crate) struct Queues {
    by_key: RefCell<BTreeMap<Box<[u8]>, Queue>>,
    deadlines: RefCell<BTreeMap<(Instant, u64), Rc<Session>>>,
    /// Number of blocked sessions.
    waiting: Cell<usize>,
    /// Number of sessions whose first attempt is in flight.
    trying: Cell<usize>,
    last_place: Cell<u64>,
    /// Keys whose waiters must be checked after the current entry is applied.
    pub(super) ready: RefCell<Vec<(u16, Vec<u8>)>>,
    alarm: Notify,
}

impl Queues {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.get() == 0
    }

    /// Whether any blocked client can only be served by the shard's leader.
    pub(crate) fn need_leader(&self) -> bool {
        let needs = |session: &Rc<Session>| {
            session.wait.borrow().waiter().is_some_and(|waiter| !waiter.is_readonly)
        };
        self.trying.get() > 0 || self.sessions().iter().any(needs)
    }

    /// Returns the number of blocked sessions that have a timeout.
    pub(crate) fn timeouts(&self) -> usize {
        self.deadlines.borrow().len()
    }

    /// Returns the number of keys with waiters. With `consumers_only`, counts only keys that
    /// `XREADGROUP` clients wait on; those clients are unblocked when the key is deleted.
    pub(crate) fn len(&self, by_groups: bool) -> usize {
        let is_of_group = |session: &Session| {
            let wait = session.wait.borrow();
            wait.waiter().is_some_and(|waiter| waiter.consumers.is_some())
        };
        let by_key = self.by_key.borrow();
        let mut count = 0;
        for queue in by_key.values() {
            let wanted = queue.iter().filter(|(_, session)| !by_groups || is_of_group(session));
            let mut databases: Vec<u16> = wanted.map(|((db, _), _)| *db).collect();
            databases.dedup();
            count += databases.len();
        }
        count
    }

    /// Returns up to `limit` of the first waiters on `key` that `limit` elements can serve. If
    /// `group` is given, only waiters whose command is in that group qualify.
    pub(super) fn first(
        &self,
        db: u16,
        key: &[u8],
        (group, most): (Option<Group>, usize),
    ) -> Vec<Rc<Session>> {
        let mut first = Vec::new();
        self.visit(db, key, |session, waiter| {
            if group.is_none_or(|group| group == waiter.group) && waiter.least <= most {
                first.push(Rc::clone(session));
            }
            first.len() < most
        });
        first
    }

    /// Calls `visit` for each servable waiter on `key`, in order, until it returns `false`.
    pub(super) fn visit(
        &self,
        db: u16,
        key: &[u8],
        mut visit: impl FnMut(&Rc<Session>, &Waiter) -> bool,
    ) {
        let by_key = self.by_key.borrow();
        let Some(queue) = by_key.get(key) else { return };
        for session in queue.range((db, 0)..=(db, u64::MAX)).map(|(_, session)| session) {
            let wait = session.wait.borrow();
            let waiter = wait.waiter().filter(|waiter| may_be_served(session, waiter));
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
            all.map(|((_, place), session)| (*place, Rc::clone(session))).collect();
        all.into_values().collect()
    }

    fn add(&self, session: &Rc<Session>, waiter: &Waiter) {
        let mut by_key = self.by_key.borrow_mut();
        for key in waiter.keys() {
            if !by_key.contains_key(key) {
                by_key.insert(key.into(), Queue::new());
            }
            let queue = by_key.get_mut(key).expect("the queue was just inserted");
            queue.insert((waiter.db, waiter.place), Rc::clone(session));
        }
        if let Some(deadline) = waiter.deadline {
            let mut deadlines = self.deadlines.borrow_mut();
            deadlines.insert((deadline, waiter.place), Rc::clone(session));
            let is_next =
                deadlines.first_key_value().is_some_and(|(next, _)| next.1 == waiter.place);
            if is_next {
                self.alarm.notify_one();
            }
        }
        self.waiting.set(self.waiting.get() + 1);
    }

    fn remove(&self, waiter: &Waiter) {
        let mut by_key = self.by_key.borrow_mut();
        for key in waiter.keys() {
            let Some(queue) = by_key.get_mut(key) else { continue };
            queue.remove(&(waiter.db, waiter.place));
            if queue.is_empty() {
                by_key.remove(key);
            }
        }
        if let Some(deadline) = waiter.deadline {
            self.deadlines.borrow_mut().remove(&(deadline, waiter.place));
        }
        self.waiting.set(self.waiting.get() - 1);
    }

    /// Removes and returns the sessions whose deadline has passed at `now`.
    fn overdue(&self, now: Instant) -> Vec<Rc<Session>> {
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
    !waiter.is_tried && waiter.end.is_none() && session.ending() == Ending::Open
}

impl Gateway {
    /// Records that the session's blocking command has joined a batch.
    pub(crate) fn begin_to_try(&self, session: &Session) {
        *session.wait.borrow_mut() = Wait::Trying(None);
        self.queues.trying.set(self.queues.trying.get() + 1);
        self.follow_waiters();
    }

    /// Ends the first attempt. Returns the reason if the client was unblocked while it was in
    /// flight.
    pub(crate) fn end_of_try(&self, session: &Session) -> Option<End> {
        let end = match &mut *session.wait.borrow_mut() {
            Wait::Trying(end) => end.take(),
            Wait::None | Wait::Waiting(_) => return None,
        };
        session.wait.take();
        self.queues.trying.set(self.queues.trying.get() - 1);
        self.follow_waiters();
        end
    }

    /// Blocks a client whose first attempt found nothing. If `early_end` is set, unblocks it again
    /// immediately.
    pub(crate) fn let_wait(
        &self,
        session: &Rc<Session>,
        mut waiter: Waiter,
        early_end: Option<End>,
    ) {
        let place = self.queues.last_place.get() + 1;
        self.queues.last_place.set(place);
        waiter.place = place;
        waiter.is_readonly = session.readonly.get() && waiter.is_reader;
        self.queues.add(session, &waiter);
        *session.wait.borrow_mut() = Wait::Waiting(Box::new(waiter));
        self.follow_waiters();
        session.hold.set(Hold::Blocked);
        if let Some(end) = early_end {
            self.end_wait(session, end);
        }
        session.resume();
    }

    /// Removes the session from all key queues without replying.
    pub(crate) fn leave_queues(&self, session: &Session) {
        self.end_of_try(session);
        let Wait::Waiting(waiter) = session.wait.take() else { return };
        self.queues.remove(&waiter);
        self.follow_waiters();
    }

    /// Unblocks a client without serving it. If an attempt is in flight, this takes effect only if
    /// the attempt finds nothing. Returns `false` if the client is not blocked.
    pub(crate) fn end_wait(&self, session: &Rc<Session>, end: End) -> bool {
        match &mut *session.wait.borrow_mut() {
            Wait::Waiting(waiter) if waiter.is_tried => {
                waiter.end.get_or_insert(end);
                return true;
            }
            Wait::Waiting(_) => {}
            Wait::Trying(early_end) => {
                early_end.get_or_insert(end);
                return true;
            }
            Wait::None => return false,
        }
        self.reply(session, |reply| match &end {
            End::Timeout => reply.null_array(),
            End::Error(error) | End::Farewell(error) => reply.error(error.as_str()),
        });
        if let End::Error(error) | End::Farewell(error) = &end {
            self.count_error(error);
        }
        if matches!(end, End::Farewell(_)) {
            session.close_after_reply();
        }
        self.served(session);
        true
    }

    /// Resumes a blocked client whose reply has been written.
    pub(crate) fn served(&self, session: &Rc<Session>) {
        self.leave_queues(session);
        if session.hold() == Hold::Blocked {
            session.hold.set(Hold::Free);
        }
        session.has_unrun.set(session.has_unrun.get() || session.input_bytes() > 0);
        self.flusher.mark(session);
    }

    /// Unblocks every client for which `end` returns a reason.
    pub(crate) fn end_waits(&self, end: impl Fn(&Session, &Waiter) -> Option<End>) {
        for session in self.queues.sessions() {
            let end = session.wait.borrow().waiter().and_then(|waiter| end(&session, waiter));
            if let Some(end) = end {
                self.end_wait(&session, end);
            }
        }
    }

    fn follow_waiters(&self) {
        let is_on = self.queues.waiting.get() + self.queues.trying.get() > 0;
        self.hear_of_touched(Audience::Blocked, is_on);
    }
}

/// Unblocks clients when they time out. Runs until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let queues = &gateway.queues;
    loop {
        match queues.next_deadline() {
            Some(deadline) => tokio::select! {
                () = sleep_until(deadline) => {}
                () = queues.alarm.notified() => {}
            },
            None => queues.alarm.notified().await,
        }
        for session in queues.overdue(Instant::now()) {
            gateway.end_wait(&session, End::Timeout);
        }
    }
}
