//! The connection task: reads the socket, passes input to the dispatcher, and sends any output that
//! the flusher could not.
//!
//! The flusher is the task that sends the output of all connections once per event loop iteration.
//! A session is *dirty* while it has output queued for the flusher, and *parked* while it may not
//! run commands, for example until its writes are committed.
//!
//! For speed it makes one `recv` and one `send` per readiness event, uses a read buffer shared by
//! all connections, and reads nothing while output is pending. A connection owns an input buffer
//! only while a command is incomplete or waiting.

mod accept;
mod listeners;
mod unix_socket;

use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use quoris_shard_api::UnblockReason;
use tokio::io::ReadBuf;
use tokio::time::Instant;

pub use self::listeners::{ListenError, Listener, Listeners};
pub use self::unix_socket::UnixSocket;
use crate::dispatch::{Progress, process_input};
use crate::gateway::Gateway;
use crate::session::{CloseState, ConnectionState, READ_BUFFER_BYTES, Session, Status};
use crate::{sentinel, standalone};

/// Limit on input buffered while a command waits to run or runs asynchronously.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// Limit on buffered input while a command waits for pending batches to commit.
const THROTTLED_BYTES: usize = 4 << 10;

/// Serves a connection until it ends.
pub(crate) async fn serve(gateway: Rc<Gateway>, session: Rc<Session>) {
    // The node must exist for as long as a client can send commands.
    let _node_commands = gateway.node_commands.upgrade();
    let connection = Connection { gateway: &gateway, session: &session };
    let task = poll_fn(|cx| {
        let poll = connection.poll(cx);
        gateway.clients.update_client_memory(&session);
        poll
    });
    let result = task.await;
    if let Err(error) = result {
        tracing::debug!(client = session.id, %error, "closing the connection after an I/O error");
    }
    session.transport.kill();
    if session.endpoint.is_encrypted {
        session.transport.shutdown();
    }
    gateway.release_session(&session);
}

struct Connection<'a> {
    gateway: &'a Rc<Gateway>,
    session: &'a Rc<Session>,
}

/// The result of one socket read.
enum Received {
    /// The peer closed the connection.
    Eof,
    Bytes(usize),
}

impl Connection<'_> {
    /// Loops over: finish a blocked write, handle closing, wait while parked or dirty, run buffered
    /// commands, and read more input.
    fn poll(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = self.session;
        session.transport.register_waker(cx);
        loop {
            if session.transport.close_state() == CloseState::Now {
                return Poll::Ready(Ok(()));
            }
            if session.transport.is_write_blocked() {
                let buffer =
                    ready!(session.transport.poll_send(cx, &self.gateway.stats.bytes_out))?;
                self.gateway.clients.recycle_buffer(buffer);
                session.accounting.soft_limit_since.set(None);
            }
            if session.transport.close_state() == CloseState::AfterReply {
                if session.transport.output_bytes() == 0 {
                    return Poll::Ready(Ok(()));
                }
                session.transport.mark_stalled();
                return Poll::Pending;
            }
            match session.state() {
                ConnectionState::Ready => {}
                ConnectionState::AsyncCommand { completes_after_eof } => {
                    ready!(self.poll_async_command(cx, completes_after_eof))?;
                    continue;
                }
                ConnectionState::Blocked { .. } => {
                    // The wait has no time limit, so a disconnect must be seen behind any backlog.
                    let input_bytes_max = self.gateway.clients.query_bytes_max();
                    if self.poll_eof(cx, input_bytes_max)?.is_pending() {
                        if session.input_bytes() <= input_bytes_max {
                            return Poll::Pending;
                        }
                        self.gateway.clients.close_on_query_buffer_limit(session);
                        return Poll::Ready(Ok(()));
                    }
                    self.gateway.unblock(session, UnblockReason::Disconnected);
                    if matches!(session.state(), ConnectionState::Blocked { .. }) {
                        // The command is in a batch, and may still get a reply.
                        return Poll::Pending;
                    }
                    continue;
                }
                ConnectionState::FirstAttempt => {
                    // If the attempt finds nothing, the next entry could serve the client before
                    // this task runs again.
                    ready!(self.poll_eof(cx, READ_AHEAD_BYTES))?;
                    self.gateway.unblock(session, UnblockReason::Disconnected);
                    return Poll::Pending;
                }
                ConnectionState::Forwarding => {
                    ready!(self.poll_forwarding(cx))?;
                    continue;
                }
                reason @ (ConnectionState::Leader
                | ConnectionState::Paused
                | ConnectionState::Script
                | ConnectionState::InFlight) => {
                    // A write backlog must keep throttling the clients that caused it.
                    let is_throttled = reason == ConnectionState::InFlight;
                    let bytes_max = if is_throttled { THROTTLED_BYTES } else { READ_AHEAD_BYTES };
                    ready!(self.poll_eof(cx, bytes_max))?;
                    session.has_input_ended.set(true);
                    return Poll::Pending;
                }
                _ => {
                    session.transport.mark_stalled();
                    return Poll::Pending;
                }
            }
            if session.dirty.get() {
                session.transport.mark_stalled();
                return Poll::Pending;
            }
            if session.has_pending_commands.get() {
                self.run_input();
                if session.state() == ConnectionState::Ready && !session.dirty.get() {
                    continue;
                }
                session.transport.mark_stalled();
                if !self.is_reading_while_parked() {
                    return Poll::Pending;
                }
                continue;
            }
            let filled_buffer = ready!(self.poll_receive(cx))?;
            if session.transport.close_state() != CloseState::Open || self.is_reading_while_parked()
            {
                continue;
            }
            let is_waiting = session.state() != ConnectionState::Ready || session.dirty.get();
            if filled_buffer || session.has_pending_commands.get() {
                if is_waiting {
                    session.transport.mark_stalled();
                } else {
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
            if is_waiting {
                return self.poll_while_waiting(cx);
            }
        }
    }

    /// Dispatches `input`, and forwards the commands of a standalone client.
    #[inline]
    fn dispatch(&self, input: &[u8], now: Instant) -> Progress {
        if self.session.is_sentinel() {
            return sentinel::process_input(self.gateway, self.session, input);
        }
        let progress = process_input(self.gateway, self.session, input, now);
        if self.session.standalone().is_some_and(|client| !client.borrow().units.is_empty()) {
            standalone::start(self.gateway, self.session, now);
        }
        progress
    }

    /// Waits while a standalone client's commands cannot be sent. Drops them if it disconnects
    /// while there is no leader.
    fn poll_forwarding(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = self.session;
        if session.standalone().is_none_or(|client| client.borrow().status != Status::Throttled) {
            ready!(self.poll_eof(cx, THROTTLED_BYTES))?;
            session.transport.kill();
        } else if session.dirty.get() {
            session.transport.mark_stalled();
            return Poll::Pending;
        } else {
            standalone::advance(self.gateway, session);
        }
        Poll::Ready(Ok(()))
    }

    /// Whether the session is parked for a time that depends on other nodes or clients, during which
    /// a disconnect must be detected.
    #[inline]
    fn is_reading_while_parked(&self) -> bool {
        !matches!(
            self.session.state(),
            ConnectionState::Ready
                | ConnectionState::Batch
                | ConnectionState::Lease
                | ConnectionState::Expiry
                | ConnectionState::Speculation
        )
    }

    /// Reads once and executes the input. Returns `true` if the read filled the buffer, so more may
    /// be available.
    fn poll_receive(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.session.input_bytes() > 0 {
            return self.poll_receive_more(cx);
        }
        let mut shared_buffer = self.gateway.read_buffer.borrow_mut();
        let mut buffer = ReadBuf::new(&mut shared_buffer);
        ready!(self.session.transport.poll_read(cx, &mut buffer))?;
        let received = buffer.filled();
        if received.is_empty() {
            self.session.transport.kill();
            return Poll::Ready(Ok(false));
        }
        let now = self.record_input(received.len());
        let progress = self.dispatch(received, now);
        let rest = &received[progress.consumed..];
        if !rest.is_empty() {
            let mut input = self.gateway.clients.take_buffer();
            input.extend_from_slice(rest);
            self.session.input.borrow_mut().bytes = input;
            self.session.has_pending_commands.set(!progress.needs_input);
        }
        Poll::Ready(Ok(received.len() == READ_BUFFER_BYTES))
    }

    /// Like `poll_receive`, when the session already holds part of a command.
    fn poll_receive_more(&self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let received = ready!(self.poll_append(cx))?;
        let Received::Bytes(count) = received else {
            self.session.transport.kill();
            return Poll::Ready(Ok(false));
        };
        self.record_input(count);
        self.gateway.service.note_allocation(count);
        let limit = self.gateway.clients.query_bytes_max();
        if self.session.input_bytes() > limit {
            self.gateway.clients.close_on_query_buffer_limit(self.session);
            return Poll::Ready(Ok(false));
        }
        self.run_input();
        Poll::Ready(Ok(count >= READ_BUFFER_BYTES))
    }

    /// Executes the commands in the session's own input buffer.
    fn run_input(&self) {
        let session = self.session;
        session.has_pending_commands.set(false);
        let mut bytes = std::mem::take(&mut session.input.borrow_mut().bytes);
        let progress = self.dispatch(&bytes, Instant::now());
        if progress.consumed == bytes.len() {
            self.gateway.clients.recycle_buffer(bytes);
            return;
        }
        bytes.drain(..progress.consumed);
        session.input.borrow_mut().bytes = bytes;
        session.has_pending_commands.set(!progress.needs_input);
    }

    /// Registers for read readiness while output or a batch is pending. Input that is already
    /// available is buffered for later.
    fn poll_while_waiting(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A client that half-closed its socket still gets its replies. The EOF is seen again after
        // they are sent.
        if let Received::Bytes(count) = ready!(self.poll_append(cx))? {
            self.record_input(count);
            self.session.has_pending_commands.set(true);
        }
        self.session.transport.mark_stalled();
        Poll::Pending
    }

    /// Appends what has arrived to the connection's own buffer.
    fn poll_append(&self, cx: &mut Context<'_>) -> Poll<io::Result<Received>> {
        let mut shared_buffer = self.gateway.read_buffer.borrow_mut();
        let mut buffer = ReadBuf::new(&mut shared_buffer);
        ready!(self.session.transport.poll_read(cx, &mut buffer))?;
        let received = buffer.filled();
        if received.is_empty() {
            return Poll::Ready(Ok(Received::Eof));
        }
        self.session.input.borrow_mut().bytes.extend_from_slice(received);
        Poll::Ready(Ok(Received::Bytes(received.len())))
    }

    /// Polls the asynchronous command, and detects a disconnect in the meantime.
    fn poll_async_command(
        &self,
        cx: &mut Context<'_>,
        completes_after_eof: bool,
    ) -> Poll<io::Result<()>> {
        let session = self.session;
        let mut async_command = session.async_command.borrow_mut();
        let future = async_command
            .as_mut()
            .expect("a connection parked for an asynchronous command has its future");
        if let Poll::Ready(result) = future.as_mut().poll(cx) {
            *async_command = None;
            drop(async_command);
            session.state.set(ConnectionState::Ready);
            session.has_pending_commands.set(session.input_bytes() > 0);
            if let Err(error) = result {
                self.gateway.stats.count_error(&error);
                self.gateway.clients.reply(session, |reply| reply.error(error.as_str()));
            }
            if session.auth.is_revoked.get() {
                session.transport.close_after_reply();
            }
            return Poll::Ready(Ok(()));
        }
        while session.input_bytes() < READ_AHEAD_BYTES {
            let Received::Bytes(count) = ready!(self.poll_append(cx))? else {
                if completes_after_eof && session.replica_link.borrow().is_none() {
                    session.has_input_ended.set(true);
                    return Poll::Pending;
                }
                session.transport.kill();
                return Poll::Ready(Ok(()));
            };
            self.record_input(count);
        }
        Poll::Pending
    }

    /// Buffers the input of a parked session until it exceeds `bytes_max`. Ready once the client has
    /// closed its side.
    fn poll_eof(&self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<io::Result<()>> {
        let session = self.session;
        session.transport.mark_stalled();
        while session.input_bytes() <= bytes_max {
            let Received::Bytes(count) = ready!(self.poll_append(cx))? else {
                return Poll::Ready(Ok(()));
            };
            self.record_input(count);
            self.gateway.service.note_allocation(count);
        }
        Poll::Pending
    }

    /// Accounts for received bytes and returns the time just after their arrival.
    fn record_input(&self, bytes: usize) -> Instant {
        let (session, stats) = (self.session, &self.gateway.stats);
        session.activity.bytes_in.set(session.activity.bytes_in.get() + bytes as u64);
        stats.bytes_in.set(stats.bytes_in.get() + bytes as u64);
        stats.socket_reads.set(stats.socket_reads.get() + 1);
        // Leadership was confirmed only for the input that had arrived before.
        session.waits.read_index_confirmed.set(false);
        let now = Instant::now();
        session.activity.last_active_ms.set(self.gateway.service.unix_ms(now));
        now
    }
}
