//! Output buffers, and the list of sessions whose output is sent at the end of the event loop
//! iteration.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use quoris_resp::Writer;
use tokio::time::Instant;

use super::{Clients, LARGE_OUTPUT_BYTES};
use crate::session::{CloseState, Session};

/// Larger buffers are freed instead of pooled.
const POOLED_BUFFER_BYTES_MAX: usize = 64 * 1024;
const POOLED_BUFFERS_MAX: usize = 256;

/// The sessions with pending output, and the flusher task's waker.
#[derive(Default)]
pub(crate) struct Flusher {
    dirty_sessions: RefCell<Vec<Rc<Session>>>,
    /// An empty vector that is swapped with `dirty_sessions` during a flush, to reuse its
    /// allocation.
    spare: RefCell<Vec<Rc<Session>>>,
    is_woken: Cell<bool>,
    /// When the input that waits for the scheduled flush was first dispatched.
    iteration_started_at: Cell<Option<Instant>>,
    waker: RefCell<Option<Waker>>,
}

impl Flusher {
    /// Schedules the session's output to be sent. A proxy's own task does that.
    #[inline]
    pub(crate) fn mark_dirty(&self, session: &Rc<Session>) {
        if session.proxy().is_some() {
            session.transport.wake_if_stalled();
        } else if !session.transport.set_dirty(true) {
            self.dirty_sessions.borrow_mut().push(Rc::clone(session));
            self.wake();
        }
    }

    /// Registers the flusher task, and returns whether a flush has been scheduled since the last
    /// call.
    pub(crate) fn take_wakeup(&self, cx: &Context<'_>) -> bool {
        let mut waker = self.waker.borrow_mut();
        if waker.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        self.iteration_started_at.set(None);
        self.is_woken.replace(false)
    }

    /// Runs `dispatch` for input that was read at `now`, and passes it the start of this event loop
    /// iteration. The input has been waiting since then.
    #[inline]
    pub(crate) fn in_iteration<T>(&self, now: Instant, dispatch: impl FnOnce(Instant) -> T) -> T {
        let started_at = self.iteration_started_at.get().unwrap_or(now);
        let result = dispatch(started_at);
        self.iteration_started_at.set(self.is_woken.get().then_some(started_at));
        result
    }

    /// Whether no session has output scheduled.
    pub(crate) fn is_idle(&self) -> bool {
        self.dirty_sessions.borrow().is_empty()
    }

    /// Schedules a flush at the end of this event loop iteration.
    #[inline]
    pub(crate) fn wake(&self) {
        if !self.is_woken.replace(true)
            && let Some(waker) = &*self.waker.borrow()
        {
            waker.wake_by_ref();
        }
    }
}

impl Clients {
    /// Sends the reply to the command that the client waits for, unless `CLIENT REPLY` suppresses
    /// it. Must be called once per command.
    pub fn reply(&self, session: &Rc<Session>, write: impl FnOnce(&mut Writer<'_>)) {
        self.push(session, |reply| {
            let start = reply.mark();
            write(reply);
            if !session.options.end_command() {
                reply.rewind(start);
            }
        });
    }

    /// Sends output to which `CLIENT REPLY` does not apply, such as a push message. Closes the client
    /// instead if its strings do not fit into memory.
    pub fn push(&self, session: &Rc<Session>, write: impl FnOnce(&mut Writer<'_>)) {
        if !session.append(self.output_bytes_max(), write) {
            self.evict_for_oversized_reply(session, session.transport.output_bytes());
        }
        self.count_output(session, session.transport.output_capacity());
        self.flusher.mark_dirty(session);
    }

    /// Like [`Clients::push`], for the parts of output that is encoded already.
    pub fn push_encoded(&self, session: &Rc<Session>, parts: &[&[u8]]) {
        let bytes = parts.iter().map(|part| part.len()).sum();
        if session.transport.reserve_output(|buffer| self.try_reserve(buffer, bytes)) {
            self.push(session, |output| parts.iter().for_each(|part| output.raw(part)));
        } else {
            self.evict_for_oversized_reply(session, bytes);
        }
    }

    /// Takes an empty buffer from the pool, or returns a new one.
    #[inline]
    pub(crate) fn take_buffer(&self) -> Vec<u8> {
        self.buffer_pool.borrow_mut().pop().unwrap_or_default()
    }

    /// Returns a buffer to the pool, unless it is too large or the pool is full.
    #[inline]
    pub(crate) fn recycle_buffer(&self, mut buffer: Vec<u8>) {
        if buffer.capacity() == 0 || buffer.capacity() > POOLED_BUFFER_BYTES_MAX {
            return;
        }
        let mut buffers = self.buffer_pool.borrow_mut();
        if buffers.len() < POOLED_BUFFERS_MAX {
            buffer.clear();
            buffers.push(buffer);
        }
    }

    /// Takes the session's output buffer for appending. Return it with [`Clients::restore_output`].
    #[inline]
    pub(crate) fn take_output(&self, session: &Session) -> Vec<u8> {
        let output = session.transport.take_output();
        if output.capacity() == 0 { self.take_buffer() } else { output }
    }

    /// Returns an output buffer to its session, or to the pool if it is empty.
    #[inline]
    pub(crate) fn restore_output(&self, session: &Session, output: Vec<u8>) {
        if output.is_empty() {
            self.recycle_buffer(output);
        } else {
            session.put_output(output);
        }
    }

    /// Schedules a flush at the end of this event loop iteration.
    pub fn schedule_flush(&self) {
        self.flusher.wake();
    }

    /// Sends the output of all dirty sessions. Connection tasks send whatever their sockets do not
    /// accept now.
    pub(crate) fn send_output(&self) {
        let flusher = &self.flusher;
        let mut dirty = flusher.dirty_sessions.replace(flusher.spare.take());
        for session in dirty.drain(..) {
            session.transport.set_dirty(false);
            if session.transport.close_state() == CloseState::Now {
                continue;
            }
            if session.transport.is_write_blocked() || session.transport.is_output_held() {
                if !session.transport.is_write_blocked() {
                    session.transport.send_released(&self.stats.bytes_out);
                }
                // Pub/sub messages keep accumulating even if the client does not read.
                self.on_output_unsent(&session);
                self.on_output_flushed(&session);
                continue;
            }
            self.stats.socket_writes.set(self.stats.socket_writes.get() + 1);
            match session.transport.send(&self.stats.bytes_out) {
                Poll::Ready(buffer) => {
                    if buffer.capacity() > LARGE_OUTPUT_BYTES {
                        self.update_client_memory(&session);
                    }
                    self.recycle_buffer(buffer);
                    session.transport.wake_if_stalled();
                    if session.transport.close_state() == CloseState::AfterReply {
                        session.transport.kill();
                    }
                }
                Poll::Pending => self.on_output_unsent(&session),
            }
            self.on_output_flushed(&session);
        }
        *flusher.spare.borrow_mut() = dirty;
    }

    fn on_output_unsent(&self, session: &Session) {
        self.enforce_output_limit(session, session.transport.output_bytes());
        self.update_client_memory(session);
        // The client may not read until the node has accepted the rest of its pipeline.
        session.transport.wake_if_stalled();
    }
}
