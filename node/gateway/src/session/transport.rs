//! The socket of a connection, its unsent output, and the waker of its task.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use quoris_resp::{Protocol, Writer};

use crate::socket::Socket;

/// Sent bytes may stay at the front of the output buffer up to this size before it is compacted.
const SENT_PREFIX_BYTES_MAX: usize = 64 * 1024;

/// A smaller output buffer is not sealed.
const SEALED_BYTES_MIN: usize = 64 * 1024;

/// Whether and when a connection closes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CloseState {
    #[default]
    Open,
    /// Closes after its pending output is sent.
    AfterReply,
    /// Closes immediately.
    Now,
}

/// Replies that have not been sent completely.
#[derive(Debug, Default)]
struct Output {
    /// The buffer to which replies are appended.
    bytes: Vec<u8>,
    /// The buffers that precede it; see [`Transport::seal_output`].
    sealed: VecDeque<Box<[u8]>>,
    sealed_bytes: usize,
    /// Number of leading bytes of the first buffer already written to the socket.
    sent: usize,
}

impl Output {
    /// Writes all buffers, and adds the number of accepted bytes to `written`.
    #[inline]
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut dyn Socket,
        written: &mut u64,
    ) -> Poll<io::Result<()>> {
        loop {
            let first = self.sealed.front().map_or(&self.bytes[..], |buffer| buffer);
            while self.sent < first.len() {
                let count = ready!(Pin::new(&mut *socket).poll_write(cx, &first[self.sent..]))?;
                if count == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.sent += count;
                *written += count as u64;
            }
            let Some(buffer) = self.sealed.pop_front() else {
                // A TLS stream may still hold buffered data.
                return Pin::new(socket).poll_flush(cx);
            };
            self.sealed_bytes -= buffer.len();
            self.sent = 0;
        }
    }

    /// Removes sent bytes, or the buffer would grow forever for a client that never fully catches
    /// up.
    fn compact(&mut self) {
        if self.sealed.is_empty() && self.sent > SENT_PREFIX_BYTES_MAX.max(self.bytes.len() / 2) {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }
}

/// Sends a client's output and closes its connection.
pub struct Transport {
    socket: RefCell<Box<dyn Socket>>,
    output: RefCell<Output>,
    close_state: Cell<CloseState>,
    /// The socket did not accept all output; the connection task sends the rest.
    write_blocked: Cell<bool>,
    /// A write has failed, so all further output is discarded.
    has_write_failed: Cell<bool>,
    /// The flusher must not send the output yet.
    is_output_held: Cell<bool>,
    /// The connection task is waiting for [`Transport::wake_if_stalled`].
    stalled: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    bytes_out: Cell<u64>,
}

impl Transport {
    pub(super) fn new(socket: Box<dyn Socket>) -> Self {
        Transport {
            socket: RefCell::new(socket),
            output: RefCell::default(),
            close_state: Cell::default(),
            write_blocked: Cell::new(false),
            has_write_failed: Cell::new(false),
            is_output_held: Cell::new(false),
            stalled: Cell::new(false),
            waker: RefCell::default(),
            bytes_out: Cell::new(0),
        }
    }

    /// The number of bytes sent.
    pub(crate) fn bytes_out(&self) -> u64 {
        self.bytes_out.get()
    }

    /// Closes the connection and discards unsent output.
    pub fn kill(&self) {
        self.close_state.set(CloseState::Now);
        self.wake();
    }

    /// Discards all present and future output, as after a write error.
    pub(super) fn abandon_output(&self) {
        self.has_write_failed.set(true);
        self.write_blocked.set(false);
        self.discard_output();
        self.wake();
    }

    /// Closes the connection once its pending output is sent.
    pub fn close_after_reply(&self) {
        if self.close_state.get() == CloseState::Open {
            self.close_state.set(CloseState::AfterReply);
        }
    }

    pub fn close_state(&self) -> CloseState {
        self.close_state.get()
    }

    /// Returns the number of output bytes not yet written to the socket.
    pub fn output_bytes(&self) -> usize {
        let output = self.output.borrow();
        output.sealed_bytes + output.bytes.len() - output.sent
    }

    /// Starts a new output buffer behind the unsent output. A pipeline pauses according to the size
    /// of that buffer, so this lets it continue for one more step.
    pub fn seal_output(&self) {
        let output = &mut *self.output.borrow_mut();
        if output.bytes.len() >= SEALED_BYTES_MIN {
            output.sealed_bytes += output.bytes.len();
            output.sealed.push_back(std::mem::take(&mut output.bytes).into());
        }
    }

    /// Returns the size of the buffer to which replies are appended.
    pub(crate) fn unsealed_bytes(&self) -> usize {
        self.output.borrow().bytes.len()
    }

    /// Returns the capacity of the output buffers. Idle sessions usually have none.
    pub fn output_capacity(&self) -> usize {
        let output = self.output.borrow();
        output.sealed_bytes + output.bytes.capacity()
    }

    /// Wakes the task if it waits for something other than its socket.
    pub(crate) fn wake_if_stalled(&self) {
        if self.stalled.replace(false) {
            self.wake();
        }
    }

    /// Marks the task as waiting for [`Transport::wake_if_stalled`].
    pub(crate) fn mark_stalled(&self) {
        self.stalled.set(true);
    }

    pub(crate) fn register_waker(&self, cx: &Context<'_>) {
        let mut waker = self.waker.borrow_mut();
        if waker.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Takes the output buffer for appending. Return it with [`Session::put_output`](super::Session::put_output).
    #[inline]
    pub(crate) fn take_output(&self) -> Vec<u8> {
        std::mem::take(&mut self.output.borrow_mut().bytes)
    }

    /// Sets whether the output is kept back. The caller schedules a flush after releasing it.
    pub fn hold_output(&self, is_held: bool) {
        self.is_output_held.set(is_held);
    }

    pub(crate) fn is_output_held(&self) -> bool {
        self.is_output_held.get()
    }

    /// Whether the socket's send buffer was full at the last write.
    pub fn is_write_blocked(&self) -> bool {
        self.write_blocked.get()
    }

    /// Writes as much output as the socket accepts. Once all of it is sent, returns the emptied
    /// buffer for reuse. `total_bytes_out` counts the bytes sent by all sessions.
    ///
    /// A write error discards the output but leaves the connection open, because commands that the
    /// client sent before it closed its socket may still have to run.
    pub(crate) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        total_bytes_out: &Cell<u64>,
    ) -> Poll<Vec<u8>> {
        let output = &mut *self.output.borrow_mut();
        if !self.has_write_failed.get() {
            let mut written = 0;
            let poll = output.poll_write(cx, &mut **self.socket.borrow_mut(), &mut written);
            self.bytes_out.update(|bytes| bytes + written);
            total_bytes_out.update(|bytes| bytes + written);
            self.write_blocked.set(poll.is_pending());
            match poll {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    tracing::debug!(%error, "failed to write to a client");
                    self.has_write_failed.set(true);
                    *output = Output::default();
                    self.wake();
                }
                Poll::Pending => {
                    output.compact();
                    return Poll::Pending;
                }
            }
        }
        output.sent = 0;
        output.bytes.clear();
        Poll::Ready(std::mem::take(&mut output.bytes))
    }

    /// Shuts down the socket without waiting for it. With TLS, this sends the `close_notify` alert.
    pub(crate) fn shutdown(&self) {
        let mut socket = self.socket.borrow_mut();
        let mut cx = Context::from_waker(Waker::noop());
        let _ = Pin::new(&mut **socket).poll_shutdown(&mut cx);
    }

    /// Calls [`Transport::poll_send`] from another task, with the connection task's waker.
    pub(crate) fn send(&self, total_bytes_out: &Cell<u64>) -> Poll<Vec<u8>> {
        let waker = self.waker.borrow();
        let waker = waker.as_ref().unwrap_or(Waker::noop());
        self.poll_send(&mut Context::from_waker(waker), total_bytes_out)
    }

    pub(crate) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.socket.borrow_mut()).poll_read(cx, buffer)
    }

    #[inline]
    pub(super) fn put_output(&self, bytes: Vec<u8>, protocol: Protocol) {
        let output = &mut self.output.borrow_mut().bytes;
        let appended = std::mem::replace(output, bytes);
        if !appended.is_empty() {
            Writer::new(output, protocol).raw(&appended);
        }
    }

    pub(super) fn append(&self, protocol: Protocol, write: impl FnOnce(&mut Writer<'_>)) {
        write(&mut Writer::new(&mut self.output.borrow_mut().bytes, protocol));
    }

    pub(super) fn discard_output(&self) {
        if let Ok(mut output) = self.output.try_borrow_mut() {
            *output = Output::default();
        }
    }
}
