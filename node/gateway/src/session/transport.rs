//! The socket of a connection, its unsent output, and the waker of its task.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};

use quoris_resp::{Protocol, Writer};

use crate::socket::Socket;

/// Sent bytes may stay at the front of the output buffer up to this size before it is compacted.
const SENT_PREFIX_BYTES_MAX: usize = 64 * 1024;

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
    bytes: Vec<u8>,
    /// Number of leading bytes already written to the socket.
    sent: usize,
}

/// Sends a client's output and closes its connection.
pub struct Transport {
    socket: RefCell<Box<dyn Socket>>,
    output: RefCell<Output>,
    close_state: Cell<CloseState>,
    /// The socket did not accept all output; the connection task sends the rest.
    write_blocked: Cell<bool>,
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
        output.bytes.len() - output.sent
    }

    /// Returns the capacity of the output buffer. Idle sessions usually have none.
    pub fn output_capacity(&self) -> usize {
        self.output.borrow().bytes.capacity()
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
    pub(crate) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        total_bytes_out: &Cell<u64>,
    ) -> Poll<std::io::Result<Vec<u8>>> {
        let output = &mut *self.output.borrow_mut();
        let mut socket = self.socket.borrow_mut();
        loop {
            let rest = &output.bytes[output.sent..];
            let socket = std::pin::Pin::new(&mut **socket);
            if rest.is_empty() {
                // A TLS stream may still hold buffered data.
                if socket.poll_flush(cx)?.is_pending() {
                    self.write_blocked.set(true);
                    return Poll::Pending;
                }
                break;
            }
            match socket.poll_write(cx, rest) {
                Poll::Ready(Ok(0)) => {
                    return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into()));
                }
                Poll::Ready(Ok(count)) => output.sent += count,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    self.write_blocked.set(true);
                    // Compact the buffer, or it would grow forever for a client that never fully
                    // catches up.
                    if output.sent > SENT_PREFIX_BYTES_MAX && output.sent > output.bytes.len() / 2 {
                        output.bytes.drain(..output.sent);
                        self.bytes_out.set(self.bytes_out.get() + output.sent as u64);
                        total_bytes_out.set(total_bytes_out.get() + output.sent as u64);
                        output.sent = 0;
                    }
                    return Poll::Pending;
                }
            }
        }
        self.write_blocked.set(false);
        self.bytes_out.set(self.bytes_out.get() + output.sent as u64);
        total_bytes_out.set(total_bytes_out.get() + output.sent as u64);
        output.sent = 0;
        output.bytes.clear();
        Poll::Ready(Ok(std::mem::take(&mut output.bytes)))
    }

    /// Shuts down the socket without waiting for it. With TLS, this sends the `close_notify` alert.
    pub(crate) fn shutdown(&self) {
        let mut socket = self.socket.borrow_mut();
        let mut cx = Context::from_waker(Waker::noop());
        let _ = std::pin::Pin::new(&mut **socket).poll_shutdown(&mut cx);
    }

    /// Calls [`Transport::poll_send`] from another task, with the connection task's waker.
    pub(crate) fn send(&self, total_bytes_out: &Cell<u64>) -> Poll<std::io::Result<Vec<u8>>> {
        let waker = self.waker.borrow();
        let waker = waker.as_ref().unwrap_or(Waker::noop());
        self.poll_send(&mut Context::from_waker(waker), total_bytes_out)
    }

    pub(crate) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        std::pin::Pin::new(&mut **self.socket.borrow_mut()).poll_read(cx, buffer)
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
