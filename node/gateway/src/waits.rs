//! Parks connections whose next request can be neither executed nor rejected yet.
//!
//! The request stays in the connection's input buffer and is dispatched again when the connection
//! is unparked, so no request state is handed over or can be lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::gateway::Gateway;
use crate::session::{Hold, Session};

/// Retry interval for requests that wait for a leader. They are also retried on every leadership
/// change.
const LOOK: Duration = Duration::from_millis(25);

/// Timeout of one lease renewal, after which the waiting requests check their own deadlines.
const RENEWAL: Duration = Duration::from_secs(1);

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
pub(crate) struct Waits {
    lease: RefCell<Vec<Rc<Session>>>,
    is_renewing: Cell<bool>,
    expiry: RefCell<Vec<Rc<Session>>>,
    is_committing_time: Cell<bool>,
    leaderless: RefCell<Vec<Rc<Session>>>,
    is_looking: Cell<bool>,
    paused: RefCell<Vec<Rc<Session>>>,
    in_flight: RefCell<Vec<Rc<Session>>>,
    script: RefCell<Vec<Rc<Session>>>,
    pause: Cell<Pause>,
    /// Number of live [`WritePauseGuard`]s.
    held_writes: Cell<u32>,
}

impl Waits {
    /// Retries the requests that wait for a leader or a topology change.
    pub(crate) fn resume_leaderless(&self) {
        release(self.leaderless.take(), Hold::Leader);
    }

    /// Retries the requests that wait for a batch in flight.
    pub(crate) fn resume_in_flight(&self) {
        if !self.in_flight.borrow().is_empty() {
            release(self.in_flight.take(), Hold::InFlight);
        }
    }

    /// Retries the requests that wait for a script, which has ended or exceeded the busy threshold.
    pub(crate) fn resume_after_script(&self) {
        release(self.script.take(), Hold::Script);
    }
}

/// See [`Gateway::pause_writes`].
#[must_use = "writes resume when it is dropped"]
pub(crate) struct HeldWrites<'a>(&'a Waits);

impl Drop for HeldWrites<'_> {
    fn drop(&mut self) {
        self.0.held_writes.set(self.0.held_writes.get() - 1);
        release(self.0.paused.take(), Hold::Paused);
    }
}

fn release(sessions: Vec<Rc<Session>>, from: Hold) {
    for session in sessions {
        if session.hold() == from {
            session.release();
        }
    }
}

impl Gateway {
    /// Parks a connection and, if necessary, starts the task that will unpark it.
    pub(crate) fn hold(self: &Rc<Self>, session: &Rc<Session>, hold: Hold) {
        session.hold.set(hold);
        let waiting = Rc::clone(session);
        match hold {
            Hold::Lease => {
                self.waits.lease.borrow_mut().push(waiting);
                if !self.waits.is_renewing.replace(true) {
                    tokio::task::spawn_local(renew_lease(Rc::clone(self)));
                }
            }
            Hold::Expiry => {
                self.waits.expiry.borrow_mut().push(waiting);
                if !self.waits.is_committing_time.replace(true) {
                    tokio::task::spawn_local(commit_time(Rc::clone(self)));
                }
            }
            Hold::Leader => {
                self.waits.leaderless.borrow_mut().push(waiting);
                if !self.waits.is_looking.replace(true) {
                    tokio::task::spawn_local(look_for_leader(Rc::clone(self)));
                }
            }
            Hold::Paused => self.waits.paused.borrow_mut().push(waiting),
            Hold::InFlight => self.waits.in_flight.borrow_mut().push(waiting),
            Hold::Script => self.waits.script.borrow_mut().push(waiting),
            Hold::Free | Hold::Batch | Hold::Later | Hold::Blocked => {}
        }
    }

    /// `CLIENT PAUSE`. A new pause never shortens or weakens the current one.
    pub fn pause(self: &Rc<Self>, pause: Pause) {
        let until = |pause| match pause {
            Pause::Off => None,
            Pause::Writes(until) | Pause::All(until) => Some(until),
        };
        let current = self.current_pause();
        let Some(end) = until(current).max(until(pause)) else { return };
        let all = matches!(current, Pause::All(_)) || matches!(pause, Pause::All(_));
        self.waits.pause.set(if all { Pause::All(end) } else { Pause::Writes(end) });
        let gateway = Rc::downgrade(self);
        tokio::task::spawn_local(async move {
            tokio::time::sleep_until(end).await;
            if let Some(gateway) = gateway.upgrade()
                && gateway.current_pause() == Pause::Off
            {
                gateway.unpause();
            }
        });
    }

    /// `CLIENT UNPAUSE`.
    pub fn unpause(&self) {
        self.waits.pause.set(Pause::Off);
        release(self.waits.paused.take(), Hold::Paused);
    }

    /// Pauses client writes until the returned guard is dropped.
    pub(crate) fn hold_writes(&self) -> HeldWrites<'_> {
        self.waits.held_writes.set(self.waits.held_writes.get() + 1);
        HeldWrites(&self.waits)
    }

    /// Returns the pause in effect, or `Off` if it has expired.
    pub fn current_pause(&self) -> Pause {
        match self.waits.pause.get() {
            Pause::Writes(end) | Pause::All(end) if Instant::now() >= end => Pause::Off,
            pause => pause,
        }
    }

    /// Whether a command must wait for a pause. `writes`: it appends to the log. `pauses_as_write`:
    /// `CLIENT PAUSE WRITE` applies to it.
    #[inline]
    pub(crate) fn is_paused(&self, writes: bool, is_held: bool) -> bool {
        let waits = &self.waits;
        let is_off = waits.pause.get() == Pause::Off;
        writes && waits.held_writes.get() > 0 || !is_off && self.is_held_by_client(is_held)
    }

    #[cold]
    pub(crate) fn is_held_by_client(&self, is_held: bool) -> bool {
        match self.current_pause() {
            Pause::Off => false,
            Pause::Writes(_) => is_held,
            Pause::All(_) => true,
        }
    }
}

/// Confirms leadership with one `ReadIndex` round for all connections that are waiting by then.
async fn renew_lease(gateway: Rc<Gateway>) {
    loop {
        let waiting = gateway.waits.lease.take();
        if waiting.is_empty() {
            gateway.waits.is_renewing.set(false);
            return;
        }
        let group = gateway.shard.group();
        let renewed = matches!(timeout(RENEWAL, group.renew_lease()).await, Ok(Ok(())));
        for session in waiting {
            if session.hold() != Hold::Lease {
                continue;
            }
            if renewed {
                session.permit.set(true);
                session.release();
            } else {
                gateway.hold(&session, Hold::Leader);
            }
        }
    }
}

/// Commits the shard's time, with one entry for all connections that are waiting by then.
async fn commit_time(gateway: Rc<Gateway>) {
    loop {
        let waiting = gateway.waits.expiry.take();
        if waiting.is_empty() {
            gateway.waits.is_committing_time.set(false);
            return;
        }
        let limit = gateway.cluster().timing().leaderless_timeout();
        let is_committed = timeout(limit, gateway.shard.commit_time()).await == Ok(true);
        for session in waiting.iter().filter(|session| session.hold() == Hold::Expiry) {
            if is_committed {
                // The commit has also confirmed leadership.
                session.permit.set(true);
                session.time_committed.set(true);
                session.release();
            } else {
                gateway.hold(session, Hold::Leader);
            }
        }
    }
}

/// Periodically retries requests that wait for a leader, so that they notice a new one or time out.
async fn look_for_leader(gateway: Rc<Gateway>) {
    let mut standing = gateway.shard.group().watch();
    while !gateway.waits.leaderless.borrow().is_empty() {
        tokio::select! {
            _ = standing.changed() => {}
            () = sleep(LOOK) => {}
        }
        gateway.waits.resume_leaderless();
        tokio::task::yield_now().await;
    }
    gateway.waits.is_looking.set(false);
}
