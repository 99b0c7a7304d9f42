//! Whether a connection may run commands, and what it keeps while it may not.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quoris_engine::Result;
use tokio::time::Instant;

use super::{Keeps, Retention, Session, Wait, Wakeup};

/// Whether a connection may run further commands, or else what it is parked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ConnectionState {
    #[default]
    Ready,
    /// Its writes are in a batch (a log entry) that is waiting to be committed and applied, or its
    /// commands have been forwarded to the leader.
    Batch,
    /// Like `Batch`, and its last commands in that batch may block.
    FirstAttempt,
    /// Its commands wait for a stream to the leader, or until it has read its output. Those of a
    /// proxy wait for the backlog of its stream.
    Forwarding,
    /// Its next command has not run, and is dispatched again after the wait.
    Waiting(&'static Wait),
    /// An asynchronous command has not replied yet.
    AsyncCommand {
        /// It completes after the client has closed its side, as a command does that Redis runs
        /// synchronously.
        completes_after_eof: bool,
    },
    /// It is blocked on a key.
    Blocked {
        /// The memory that the shard holds for it.
        memory_bytes: u32,
    },
}

impl ConnectionState {
    #[inline]
    pub(crate) fn wait(self) -> Option<&'static Wait> {
        match self {
            Self::Waiting(wait) => Some(wait),
            _ => None,
        }
    }

    /// Whether its next command waits for the end of a pause.
    pub fn is_paused(self) -> bool {
        matches!(self, Self::Waiting(Wait { wakeup: Wakeup::Unpause, .. }))
    }

    /// Whether its next command waits for a pause or a script, for which there is no time limit.
    pub(crate) fn waits_indefinitely(self) -> bool {
        matches!(self, Self::Waiting(Wait { wakeup: Wakeup::Unpause | Wakeup::ScriptEnd, .. }))
    }

    /// Whether `CLIENT LIST` and `INFO` report the client as blocked.
    pub fn counts_as_blocked(self) -> bool {
        self.is_paused() || self.is_blocked_by_command()
    }

    /// Whether it waits in a command such as `BLPOP` or `WAIT`.
    #[inline]
    fn is_blocked_by_command(self) -> bool {
        matches!(self, Self::AsyncCommand { completes_after_eof: false } | Self::Blocked { .. })
    }
}

#[derive(Default)]
pub(super) struct Parking {
    state: Cell<ConnectionState>,
    /// When the next command began to wait for something that can time out.
    waiting_since: Cell<Option<Instant>>,
    /// Since when every dispatch has ended in [`ConnectionState::Waiting`].
    parked_at: Cell<Option<Instant>>,
    /// The command that has not replied yet; see [`ConnectionState::AsyncCommand`].
    async_command: RefCell<Option<LocalBoxFuture<'static, Result>>>,
}

impl Session {
    #[inline]
    pub fn state(&self) -> ConnectionState {
        self.parking.state.get()
    }

    /// Does not wake the connection's task. A wait with a shared [`Wakeup`] must be entered through
    /// [`ParkedClients`](crate::ParkedClients).
    #[inline]
    pub(crate) fn set_state(&self, state: ConnectionState) {
        self.parking.state.set(state);
        if state.is_blocked_by_command() {
            self.request_timer.cancel();
        }
    }

    /// Lets the connection run commands again.
    pub(crate) fn unpark(&self) {
        self.set_state(ConnectionState::Ready);
        self.transport.wake_if_stalled();
    }

    /// Unparks the connection if it is in `wait`, and returns whether it was.
    pub(crate) fn resume(&self, wait: &'static Wait) -> bool {
        let is_waiting = self.state() == ConnectionState::Waiting(wait);
        if is_waiting {
            self.unpark();
        }
        is_waiting
    }

    pub(crate) fn waiting_since(&self) -> Option<Instant> {
        self.parking.waiting_since.get()
    }

    /// Starts the timer of the next command unless it is running, and returns its start.
    pub(crate) fn start_wait_timer(&self, now: Instant) -> Instant {
        let since = self.waiting_since().unwrap_or(now);
        self.parking.waiting_since.set(Some(since));
        since
    }

    #[inline]
    pub(crate) fn reset_wait_timer(&self) {
        self.parking.waiting_since.set(None);
    }

    /// Ends the dispatch that began at `now`, after which the connection enters `next`. Returns the
    /// length of the wait that has ended with it, if any.
    #[inline]
    pub(crate) fn end_attempt(&self, next: ConnectionState, now: Instant) -> Option<Duration> {
        let keeps = next.wait().map_or(Keeps::Nothing, |wait| wait.keeps);
        if keeps != Keeps::Attempt {
            self.notes.expire(Retention::Attempt);
        }
        if keeps == Keeps::Nothing {
            self.reset_wait_timer();
        }
        if next.wait().is_some() {
            self.parking.parked_at.update(|parked_at| parked_at.or(Some(now)));
            return None;
        }
        self.parking.parked_at.take().map(|parked_at| now.saturating_duration_since(parked_at))
    }

    /// Stores the rest of a command. The caller parks the connection for it.
    pub(crate) fn set_async_command(&self, future: LocalBoxFuture<'static, Result>) {
        self.parking.async_command.replace(Some(future));
    }

    pub(crate) fn take_async_command(&self) -> Option<LocalBoxFuture<'static, Result>> {
        self.parking.async_command.take()
    }

    #[inline]
    pub(crate) fn has_async_command(&self) -> bool {
        self.parking.async_command.borrow().is_some()
    }

    /// Ready if there was an asynchronous command, and that has now completed. The connection may
    /// then run commands again.
    #[inline]
    pub(crate) fn poll_async_command(&self, cx: &mut Context<'_>) -> Poll<Result> {
        let mut command = self.parking.async_command.borrow_mut();
        let Some(future) = command.as_mut() else { return Poll::Pending };
        let result = ready!(future.as_mut().poll(cx));
        *command = None;
        self.set_state(ConnectionState::Ready);
        Poll::Ready(result)
    }
}
