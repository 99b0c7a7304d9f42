//! Parks connections whose next request can be neither executed nor rejected yet.
//!
//! The request stays in the connection's input buffer and is dispatched again when the connection
//! is unparked, so no request state is handed over or can be lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::gateway::Gateway;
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
#[derive(Default)]
pub(crate) struct ParkedClients {
    /// Waiting for a `ReadIndex` round.
    lease: RefCell<Vec<Rc<Session>>>,
    is_renewing_lease: Cell<bool>,
    /// Waiting for an entry that advances the shard's replicated clock, so that keys expire.
    expiry: RefCell<Vec<Rc<Session>>>,
    is_committing_time: Cell<bool>,
    /// Waiting for a leader, a topology change or the end of a speculation.
    leaderless: RefCell<Vec<Rc<Session>>>,
    is_polling_leader: Cell<bool>,
    paused: RefCell<Vec<Rc<Session>>>,
    /// Waiting for a batch in flight that may modify a watched key.
    in_flight: RefCell<Vec<Rc<Session>>>,
    /// Waiting for another client's script.
    script: RefCell<Vec<Rc<Session>>>,
    pause: Cell<Pause>,
    /// Number of live [`WritePauseGuard`]s.
    write_pauses: Cell<u32>,
}

impl ParkedClients {
    /// Retries the requests that wait for a leader, a topology change or the end of a speculation.
    pub(crate) fn resume_leaderless(&self) {
        for session in self.leaderless.take() {
            if matches!(session.state(), ConnectionState::Leader | ConnectionState::Speculation) {
                session.unpark();
            }
        }
    }

    /// Retries the requests that wait for a batch in flight.
    pub(crate) fn resume_in_flight(&self) {
        if !self.in_flight.borrow().is_empty() {
            unpark_all(self.in_flight.take(), ConnectionState::InFlight);
        }
    }

    /// Retries the requests that wait for a script, which has ended or exceeded the busy threshold.
    pub(crate) fn resume_after_script(&self) {
        unpark_all(self.script.take(), ConnectionState::Script);
    }
}

/// Keeps client writes paused until it is dropped; see [`Gateway::pause_writes`].
#[must_use = "writes resume when it is dropped"]
pub(crate) struct WritePauseGuard<'a>(&'a ParkedClients);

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

impl Gateway {
    /// Parks a connection and, if necessary, starts the task that will unpark it.
    pub(crate) fn park(self: &Rc<Self>, session: &Rc<Session>, reason: ConnectionState) {
        session.state.set(reason);
        let parked_session = Rc::clone(session);
        match reason {
            ConnectionState::Lease => {
                self.parked.lease.borrow_mut().push(parked_session);
                if !self.parked.is_renewing_lease.replace(true) {
                    self.spawn(renew_lease(Rc::clone(self)));
                }
            }
            ConnectionState::Expiry => {
                self.parked.expiry.borrow_mut().push(parked_session);
                if !self.parked.is_committing_time.replace(true) {
                    self.spawn(commit_current_time(Rc::clone(self)));
                }
            }
            ConnectionState::Leader | ConnectionState::Speculation => {
                self.parked.leaderless.borrow_mut().push(parked_session);
                if !self.parked.is_polling_leader.replace(true) {
                    self.spawn(poll_for_leader(Rc::clone(self)));
                }
            }
            ConnectionState::Paused => self.parked.paused.borrow_mut().push(parked_session),
            ConnectionState::InFlight => self.parked.in_flight.borrow_mut().push(parked_session),
            ConnectionState::Script => self.parked.script.borrow_mut().push(parked_session),
            ConnectionState::Ready
            | ConnectionState::Batch
            | ConnectionState::FirstAttempt
            | ConnectionState::AsyncCommand { .. }
            | ConnectionState::Blocked { .. } => {}
        }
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
        self.parked.pause.set(if pauses_all {
            Pause::All(deadline)
        } else {
            Pause::Writes(deadline)
        });
        let gateway = Rc::downgrade(self);
        tokio::task::spawn_local(async move {
            tokio::time::sleep_until(deadline).await;
            if let Some(gateway) = gateway.upgrade()
                && gateway.current_pause() == Pause::Off
            {
                gateway.unpause();
            }
        });
    }

    /// `CLIENT UNPAUSE`.
    pub fn unpause(&self) {
        self.parked.pause.set(Pause::Off);
        unpark_all(self.parked.paused.take(), ConnectionState::Paused);
    }

    /// Pauses client writes until the returned guard is dropped.
    pub(crate) fn pause_writes(&self) -> WritePauseGuard<'_> {
        self.parked.write_pauses.set(self.parked.write_pauses.get() + 1);
        WritePauseGuard(&self.parked)
    }

    /// Returns the pause in effect, or `Off` if it has expired.
    pub fn current_pause(&self) -> Pause {
        match self.parked.pause.get() {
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
        let parked = &self.parked;
        let is_off = parked.pause.get() == Pause::Off;
        writes && parked.write_pauses.get() > 0 || !is_off && self.is_client_paused(pauses_as_write)
    }

    #[cold]
    pub(crate) fn is_client_paused(&self, pauses_as_write: bool) -> bool {
        match self.current_pause() {
            Pause::Off => false,
            Pause::Writes(_) => pauses_as_write,
            Pause::All(_) => true,
        }
    }
}

/// Confirms leadership with one `ReadIndex` round for all connections that are waiting by then.
async fn renew_lease(gateway: Rc<Gateway>) {
    loop {
        let waiting = gateway.parked.lease.take();
        if waiting.is_empty() {
            gateway.parked.is_renewing_lease.set(false);
            return;
        }
        let confirmation = gateway.service.confirm_leadership();
        let is_renewed = timeout(LEASE_RENEWAL_TIMEOUT, confirmation).await == Ok(true);
        for session in waiting {
            if session.state() != ConnectionState::Lease {
                continue;
            }
            if is_renewed {
                session.read_index_confirmed.set(true);
                session.unpark();
            } else {
                gateway.park(&session, ConnectionState::Leader);
            }
        }
    }
}

/// Commits an entry that advances the shard's replicated clock, one for all connections that are
/// waiting by then.
async fn commit_current_time(gateway: Rc<Gateway>) {
    loop {
        let waiting = gateway.parked.expiry.take();
        if waiting.is_empty() {
            gateway.parked.is_committing_time.set(false);
            return;
        }
        let commit_timeout = gateway.cluster().peers.timing().leaderless_timeout();
        let is_committed =
            timeout(commit_timeout, gateway.service.commit_current_time()).await == Ok(true);
        for session in waiting.iter().filter(|session| session.state() == ConnectionState::Expiry) {
            if is_committed {
                // The commit has also confirmed leadership.
                session.read_index_confirmed.set(true);
                session.time_committed.set(true);
                session.unpark();
            } else {
                gateway.park(session, ConnectionState::Leader);
            }
        }
    }
}

/// Periodically retries requests that wait for a leader, so that they notice a new one or time out.
async fn poll_for_leader(gateway: Rc<Gateway>) {
    while !gateway.parked.leaderless.borrow().is_empty() {
        sleep(LEADER_POLL_INTERVAL).await;
        gateway.parked.resume_leaderless();
        tokio::task::yield_now().await;
    }
    gateway.parked.is_polling_leader.set(false);
}
