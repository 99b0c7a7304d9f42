//! Parks connections whose next request can be neither executed nor rejected yet.
//!
//! The request stays in the connection's input buffer and is dispatched again when the connection
//! is unparked, so no request state is handed over or can be lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_shard_api::Leadership;
use tokio::time::{Instant, sleep};

use crate::clients::tasks::Tasks;
use crate::session::{ConnectionState, Keeps, Note, Retention, Round, Session, Wait, Wakeup};

/// Retry interval for requests that wait for a leader. They are also retried on every leadership
/// change.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) static PAUSE: Wait =
    Wait { wakeup: Wakeup::Unpause, keeps: Keeps::Nothing, detects_eof: true };

static SLOW_CLIENT_DELAY: Wait =
    Wait { wakeup: Wakeup::Proposal, keeps: Keeps::Timer, detects_eof: false };

/// The client's previous commands were [slow](quoris_bus::Timing::slow_client_delay).
struct Slow;

impl Note for Slow {
    const RETENTION: Retention = Retention::Command;
}

type Queue = RefCell<Vec<Rc<Session>>>;

/// The sessions that wait for the next round of one wait.
struct NextRound {
    wait: &'static Wait,
    sessions: Vec<Rc<Session>>,
}

/// Which commands `CLIENT PAUSE` suspends, and until when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pause {
    #[default]
    Off,
    Writes(Instant),
    All(Instant),
}

/// Waiting sessions, by their [`Wakeup`].
pub struct ParkedClients {
    shard: Rc<dyn Leadership>,
    cluster: Rc<Cluster>,
    tasks: Rc<Tasks>,
    /// One element for each wait whose rounds a task is running.
    rounds: RefCell<Vec<NextRound>>,
    /// Waiting for a leader, a catch-up, a topology change or the end of a speculation.
    leaderless: Queue,
    is_polling_leader: Cell<bool>,
    /// One of those waits for the next entry to be applied.
    awaits_entry: Cell<bool>,
    paused: Queue,
    /// Waiting for a batch in flight, or for memory.
    in_flight: Queue,
    /// Waiting for another client's script.
    script: Queue,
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
            rounds: RefCell::default(),
            leaderless: RefCell::default(),
            paused: RefCell::default(),
            in_flight: RefCell::default(),
            script: RefCell::default(),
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
        self.unpark_all(&self.leaderless);
    }

    /// Retries the requests that wait for a batch in flight, an entry or memory.
    pub fn resume_in_flight(&self) {
        if self.awaits_entry.take() {
            self.resume_leaderless();
        }
        if !self.in_flight.borrow().is_empty() {
            self.unpark_all(&self.in_flight);
        }
    }

    /// Retries the requests that wait for a script, which has ended or exceeded the busy threshold.
    pub(crate) fn resume_after_script(&self) {
        self.unpark_all(&self.script);
    }
}

/// Keeps client writes paused until it is dropped; see [`ParkedClients::pause_writes`].
#[must_use = "writes resume when it is dropped"]
pub struct WritePauseGuard<'a>(&'a ParkedClients);

impl Drop for WritePauseGuard<'_> {
    fn drop(&mut self) {
        self.0.write_pauses.set(self.0.write_pauses.get() - 1);
        self.0.unpark_all(&self.0.paused);
    }
}

impl ParkedClients {
    /// Parks a connection and, if necessary, starts the task that will unpark it.
    #[inline]
    pub(crate) fn park(self: &Rc<Self>, session: &Rc<Session>, state: ConnectionState) {
        session.set_state(state);
        if let Some(wait) = state.wait() {
            self.enqueue(Rc::clone(session), wait);
        }
    }

    #[cold]
    fn enqueue(self: &Rc<Self>, session: Rc<Session>, wait: &'static Wait) {
        if let Wakeup::Round(round) = wait.wakeup {
            return self.join_round(session, wait, round);
        }
        if let Some(queue) = self.queue_of(&session) {
            queue.borrow_mut().push(session);
        }
        if matches!(wait.wakeup, Wakeup::RoutingOrEntry) {
            self.awaits_entry.set(true);
        }
        if matches!(wait.wakeup, Wakeup::Routing | Wakeup::RoutingOrEntry)
            && !self.is_polling_leader.replace(true)
        {
            self.tasks.spawn(poll_for_leader(Rc::clone(self)));
        }
    }

    /// Returns the queue for the session's current wait.
    fn queue_of(&self, session: &Session) -> Option<&Queue> {
        match session.state().wait()?.wakeup {
            Wakeup::Routing | Wakeup::RoutingOrEntry => Some(&self.leaderless),
            Wakeup::Proposal => Some(&self.in_flight),
            Wakeup::Unpause => Some(&self.paused),
            Wakeup::ScriptEnd => Some(&self.script),
            Wakeup::Round(_) | Wakeup::Resume => None,
        }
    }

    /// Empties a queue, and unparks the sessions that have not left their wait in the meantime.
    fn unpark_all(&self, queue: &Queue) {
        for session in queue.take() {
            if self.queue_of(&session).is_some_and(|current| std::ptr::eq(current, queue)) {
                session.unpark();
            }
        }
    }

    fn join_round(
        self: &Rc<Self>,
        session: Rc<Session>,
        wait: &'static Wait,
        round: &'static Round,
    ) {
        let mut rounds = self.rounds.borrow_mut();
        if let Some(next) = rounds.iter_mut().find(|next| next.wait == wait) {
            next.sessions.push(session);
        } else {
            rounds.push(NextRound { wait, sessions: vec![session] });
            self.tasks.spawn(run_rounds(Rc::clone(self), wait, round));
        }
    }

    /// Takes the sessions of the next round. If there are none, the caller must end its task.
    fn begin_round(&self, wait: &'static Wait) -> Option<Vec<Rc<Session>>> {
        let mut rounds = self.rounds.borrow_mut();
        let index = rounds.iter().position(|next| next.wait == wait)?;
        if rounds[index].sessions.is_empty() {
            rounds.swap_remove(index);
            return None;
        }
        Some(std::mem::take(&mut rounds[index].sessions))
    }

    /// Records that the commands of `session` were slow, and makes all such clients wait for `delay`.
    #[cold]
    pub(crate) fn delay_slow_clients(self: &Rc<Self>, session: &Session, delay: Duration) {
        session.notes.set(Slow);
        let (parked, resume_at) = (Rc::clone(self), Instant::now() + delay);
        self.slow_clients_resume_at.set(Some(resume_at));
        self.tasks.spawn(async move {
            tokio::time::sleep_until(resume_at).await;
            parked.resume_in_flight();
        });
    }

    /// Parks a slow client while those are delayed, and returns whether it has.
    #[inline]
    pub(crate) fn park_if_slow(self: &Rc<Self>, session: &Rc<Session>) -> bool {
        let is_delayed = session.notes.has::<Slow>()
            && self.slow_clients_resume_at.get().is_some_and(|at| Instant::now() < at);
        if is_delayed {
            self.park(session, ConnectionState::Waiting(&SLOW_CLIENT_DELAY));
        }
        is_delayed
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
        quoris_env::spawn_local(async move {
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
            None => self.unpark_all(&self.paused),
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
        if session.state().waits_indefinitely()
            && let Some(queue) = self.queue_of(session)
        {
            queue.borrow_mut().retain(|it| !std::ptr::eq(&raw const **it, session));
        }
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

/// Runs one round after another, each for all connections that are in `wait` by then.
async fn run_rounds(parked: Rc<ParkedClients>, wait: &'static Wait, round: &'static Round) {
    while let Some(sessions) = parked.begin_round(wait) {
        let has_succeeded = (round.run)(&*parked.shard, parked.cluster.peers.timing()).await;
        for session in sessions.iter().filter(|session| session.state().wait() == Some(wait)) {
            if has_succeeded {
                (round.on_success)(&session.notes);
                session.unpark();
            } else {
                parked.park(session, ConnectionState::Waiting(round.fallback));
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
