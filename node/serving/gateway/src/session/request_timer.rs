//! Measures latency as a client sees it, without the time on the network.
//!
//! A *request* is what a client sends at once: a command or a pipeline. It begins with the event loop
//! iteration that reads it, and ends when its last reply has been passed to the socket. A request that
//! blocks is not measured, because its client has asked to wait.

use std::cell::Cell;

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct RequestTimer {
    started_at: Cell<Option<Instant>>,
    /// The latest read has filled its buffer, so the request probably continues.
    expects_input: Cell<bool>,
}

impl RequestTimer {
    /// Has no effect during a request.
    #[inline]
    pub(crate) fn start(&self, arrived_at: Instant) {
        self.started_at.update(|started_at| started_at.or(Some(arrived_at)));
    }

    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.started_at.get().is_some()
    }

    #[inline]
    pub(crate) fn set_expects_input(&self, expects_input: bool) {
        self.expects_input.set(expects_input);
    }

    /// Called when all input has been answered. Returns the start of the request if that has ended.
    #[inline]
    pub(crate) fn finish(&self) -> Option<Instant> {
        if self.expects_input.get() { None } else { self.started_at.take() }
    }

    #[inline]
    pub(crate) fn cancel(&self) {
        self.started_at.set(None);
    }
}
