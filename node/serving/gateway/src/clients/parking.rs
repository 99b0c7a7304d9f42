//! Parks connections whose next request can be neither executed nor rejected yet.
//!
//! The request stays in the connection's input buffer and is dispatched again when the connection
//! is unparked, so no request state is handed over or can be lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_shard_api::Leadership;
use tokio::time::{Instant, sleep, timeout};

use crate::clients::tasks::Tasks;
use crate::session::{ConnectionState, Session};

/// Retry interval for requests that wait for a leader. They are also retried on every leadership
/// change.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Timeout of one lease renewal, after which the waiting requests check their own deadlines.
const LEASE_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Which commands `CLIENT PAUSE` suspends, and until when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pause {
    #[default]
    Off,
    Writes(Instant),
    All(Instant),
}

/// Parked sessions, by reason.
pub struct ParkedClients {
    shard: Rc<dyn Leadership>,
    cluster: Rc<Cluster>,
    tasks: Rc<Tasks>,
    /// Waiting for a `ReadIndex` round.
    lease: RefCell<Vec<Rc<Session>>>,
    is_renewing_lease: Cell<bool>,
    /// Waiting for an entry that advances the shard's replicated clock, so that keys expire.
    expiry: RefCell<Vec<Rc<Session>>>,
    is_committing_time: Cell<bool>,
    /// Waiting for a leader, a catch-up, a topology change or the end of a speculation.
    leaderless: RefCell<Vec<Rc<Session>>>,
    is_polling_leader: Cell<bool>,
    /// One of those waits for the next entry to be applied.
    awaits_entry: Cell<bool>,
    paused: RefCell<Vec<Rc<Session>>>,
    /// Waiting for a batch in flight that may modify a watched key.
    in_flight: RefCell<Vec<Rc<Session>>>,
    /// Waiting for another client's script.
    script: RefCell<Vec<Rc<Session>>>,
    pause: Cell<Pause>,
    /// The end of the pause of [`ParkedClients::pause_for_exit`].
    exit_deadline: Cell<Option<Instant>>,
    /// Number of live [`WritePauseGuard`]s.
    write_pauses: Cell<u32>,
    /// Until then, no client runs whose previous commands were slow.
    slow_clients_resume_at: Cell<Option<Instant>>,
}

impl ParkedClients {
    pub(crate) fn new(shard: Rc<dyn Leadership>, cluster: Rc<Cluster>, tasks: Rc<Tasks>) -> Self {
        ParkedClients {
            shard,
            cluster,
            tasks,
            lease: RefCell::default(),
            expiry: RefCell::default(),
            leaderless: RefCell::default(),
            paused: RefCell::default(),
            in_flight: RefCell::default(),
            script: RefCell::default(),
            is_renewing_lease: Cell::default(),
            is_committing_time: Cell::default(),
            is_polling_leader: Cell::default(),
            awaits_entry: Cell::default(),
            pause: Cell::default(),
            exit_deadline: Cell::default(),
            write_pauses: Cell::default(),
            slow_clients_resume_at: Cell::default(),
        }
    }

    /// Retries the requests that wait for a leader, a catch-up, a topology change or the end of a
    /// speculation.
    pub fn resume_leaderless(&self) {
        for session in self.leaderless.take() {
            if matches!(
                session.state(),
                ConnectionState::Leader | ConnectionState::CatchUp | ConnectionState::Speculation
            ) {
                session.unpark();
            }
        }
    }

    /// Has the requests that wait for a catch-up also retried after the next entry.
    pub(crate) fn await_entry(&self) {
        self.awaits_entry.set(true);
    }

    /// Retries the requests that wait for a batch in flight, an entry or memory.
    pub fn resume_in_flight(&self) {
        if self.awaits_entry.take() {
            self.resume_leaderless();
        }
        if !self.in_flight.borrow().is_empty() {
            unpark_all(self.in_flight.take(), ConnectionState::InFlight);
        }
    }

    /// Retries the requests that wait for a script, which has ended or exceeded the busy threshold.
    pub(crate) fn resume_after_script(&self) {
        unpark_all(self.script.take(), ConnectionState::Script);
    }
}

/// Keeps client writes paused until it is dropped; see [`ParkedClients::pause_writes`].
#[must_use = "writes resume when it is dropped"]
pub struct WritePauseGuard<'a>(&'a ParkedClients);

impl Drop for WritePauseGuard<'_> {
    fn drop(&mut self) {
        self.0.write_pauses.set(self.0.write_pauses.get() - 1);
        unpark_all(self.0.paused.take(), ConnectionState::Paused);
    }
}

fn unpark_all(sessions: Vec<Rc<Session>>, reason: ConnectionState) {
    for session in sessions {
        if session.state() == reason {
            session.unpark();
        }
    }
}

impl ParkedClients {
    /// Parks a connection and, if necessary, starts the task that will unpark it.
    pub(crate) fn park(self: &Rc<Self>, session: &Rc<Session>, reason: ConnectionState) {
        session.state.set(reason);
        let parked_session = Rc::clone(session);
        match reason {
            ConnectionState::Lease => {
                self.lease.borrow_mut().push(parked_session);
                if !self.is_renewing_lease.replace(true) {
                    self.tasks.spawn(renew_lease(Rc::clone(self)));
                }
            }
            ConnectionState::Expiry => {
                self.expiry.borrow_mut().push(parked_session);
                if !self.is_committing_time.replace(true) {
                    self.tasks.spawn(commit_current_time(Rc::clone(self)));
                }
            }
            ConnectionState::Leader | ConnectionState::CatchUp | ConnectionState::Speculation => {
                self.leaderless.borrow_mut().push(parked_session);
                if !self.is_polling_leader.replace(true) {
                    self.tasks.spawn(poll_for_leader(Rc::clone(self)));
                }
            }
            ConnectionState::Paused => self.paused.borrow_mut().push(parked_session),
            ConnectionState::InFlight => self.in_flight.borrow_mut().push(parked_session),
            ConnectionState::Script => self.script.borrow_mut().push(parked_session),
            ConnectionState::Ready
            | ConnectionState::Batch
            | ConnectionState::FirstAttempt
            | ConnectionState::Forwarding
            | ConnectionState::Delivery
            | ConnectionState::Locked
            | ConnectionState::AsyncCommand { .. }
            | ConnectionState::Blocked { .. } => {}
        }
    }

    /// Makes the slow clients wait for `delay`, in the state [`ConnectionState::InFlight`].
    #[cold]
    pub(crate) fn delay_slow_clients(self: &Rc<Self>, delay: Duration) {
        let (parked, resume_at) = (Rc::clone(self), Instant::now() + delay);
        self.slow_clients_resume_at.set(Some(resume_at));
        self.tasks.spawn(async move {
            tokio::time::sleep_until(resume_at).await;
            parked.resume_in_flight();
        });
    }

    #[cold]
    pub(crate) fn delays_slow_clients(&self) -> bool {
        self.slow_clients_resume_at.get().is_some_and(|at| Instant::now() < at)
    }

    /// `CLIENT PAUSE`. A new pause never shortens or weakens the current one.
    pub fn pause(self: &Rc<Self>, pause: Pause) {
        let deadline_of = |pause| match pause {
            Pause::Off => None,
            Pause::Writes(ends_at) | Pause::All(ends_at) => Some(ends_at),
        };
        let current = self.current_pause();
        let Some(deadline) = deadline_of(current).max(deadline_of(pause)) else { return };
        let pauses_all = matches!(current, Pause::All(_)) || matches!(pause, Pause::All(_));
        self.pause.set(if pauses_all { Pause::All(deadline) } else { Pause::Writes(deadline) });
        let parked = Rc::downgrade(self);
        tokio::task::spawn_local(async move {
            tokio::time::sleep_until(deadline).await;
            if let Some(parked) = parked.upgrade()
                && parked.current_pause() == Pause::Off
            {
                parked.unpause();
            }
        });
    }

    /// `CLIENT UNPAUSE`.
    pub fn unpause(self: &Rc<Self>) {
        self.pause.set(Pause::Off);
        match self.exit_deadline.get().filter(|deadline| Instant::now() < *deadline) {
            Some(deadline) => self.pause(Pause::All(deadline)),
            None => unpark_all(self.paused.take(), ConnectionState::Paused),
        }
    }

    /// Pauses all commands because the node is about to stop or restart, which can discard their
    /// effects. `CLIENT UNPAUSE` does not end this pause.
    pub fn pause_for_exit(self: &Rc<Self>, deadline: Instant) {
        self.exit_deadline.update(|current| current.max(Some(deadline)));
        self.pause(Pause::All(deadline));
    }

    /// Ends the pause of [`ParkedClients::pause_for_exit`], and any other.
    pub fn cancel_exit(self: &Rc<Self>) {
        self.exit_deadline.set(None);
        self.unpause();
    }

    /// Drops a closed session from the waits that can be long, which would keep its socket open.
    pub(crate) fn remove(&self, session: &Session) {
        let waiting = match session.state() {
            ConnectionState::Paused => &self.paused,
            ConnectionState::Script => &self.script,
            _ => return,
        };
        waiting.borrow_mut().retain(|it| !std::ptr::eq(&raw const **it, session));
    }

    /// Pauses client writes until the returned guard is dropped.
    pub fn pause_writes(&self) -> WritePauseGuard<'_> {
        self.write_pauses.set(self.write_pauses.get() + 1);
        WritePauseGuard(self)
    }

    /// Returns the pause in effect, or `Off` if it has expired.
    pub fn current_pause(&self) -> Pause {
        match self.pause.get() {
            Pause::Writes(deadline) | Pause::All(deadline) if Instant::now() >= deadline => {
                Pause::Off
            }
            pause => pause,
        }
    }

    /// Whether a command must wait for a pause. `writes`: it appends to the log. `pauses_as_write`:
    /// `CLIENT PAUSE WRITE` applies to it.
    #[inline]
    pub(crate) fn is_paused(&self, writes: bool, pauses_as_write: bool) -> bool {
        let is_off = self.pause.get() == Pause::Off;
        writes && self.write_pauses.get() > 0 || !is_off && self.is_client_paused(pauses_as_write)
    }

    #[cold]
    pub fn is_client_paused(&self, pauses_as_write: bool) -> bool {
        match self.current_pause() {
            Pause::Off => false,
            Pause::Writes(_) => pauses_as_write,
            Pause::All(_) => true,
        }
    }
}

/// Confirms leadership with one `ReadIndex` round for all connections that are waiting by then.
async fn renew_lease(parked: Rc<ParkedClients>) {
    loop {
        let waiting = parked.lease.take();
        if waiting.is_empty() {
            parked.is_renewing_lease.set(false);
            return;
        }
        let confirmation = parked.shard.confirm_leadership();
        let is_renewed = timeout(LEASE_RENEWAL_TIMEOUT, confirmation).await == Ok(true);
        for session in waiting {
            if session.state() != ConnectionState::Lease {
                continue;
            }
            if is_renewed {
                session.waits.read_index_confirmed.set(true);
                session.unpark();
            } else {
                parked.park(&session, ConnectionState::Leader);
            }
        }
    }
}

/// Commits an entry that advances the shard's replicated clock, one for all connections that are
/// waiting by then.
async fn commit_current_time(parked: Rc<ParkedClients>) {
    loop {
        let waiting = parked.expiry.take();
        if waiting.is_empty() {
            parked.is_committing_time.set(false);
            return;
        }
        let commit_timeout = parked.cluster.peers.timing().leaderless_timeout();
        let is_committed =
            timeout(commit_timeout, parked.shard.commit_current_time()).await == Ok(true);
        for session in waiting.iter().filter(|session| session.state() == ConnectionState::Expiry) {
            if is_committed {
                // The commit has also confirmed leadership.
                session.waits.read_index_confirmed.set(true);
                session.waits.time_committed.set(true);
                session.unpark();
            } else {
                parked.park(session, ConnectionState::Leader);
            }
        }
    }
}

/// Periodically retries requests that wait for a leader, so that they notice a new one or time out.
async fn poll_for_leader(parked: Rc<ParkedClients>) {
    while !parked.leaderless.borrow().is_empty() {
        sleep(LEADER_POLL_INTERVAL).await;
        parked.resume_leaderless();
        tokio::task::yield_now().await;
    }
    parked.is_polling_leader.set(false);
}
