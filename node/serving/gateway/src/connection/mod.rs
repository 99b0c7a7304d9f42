//! The connection task: reads the socket, passes input to the dispatcher, and sends any output that
//! the flusher could not.
//!
//! The flusher is the task that sends the output of all connections once per event loop iteration.
//! A session is *dirty* while it has output queued for the flusher, and *parked* while it may not
//! run commands, for example until its writes are committed.
//!
//! For speed it makes one `recv` and one `send` per readiness event, and uses a read buffer shared by
//! all connections. A connection owns an input buffer only while a command is incomplete or waiting.
//!
//! The two directions of a connection are independent, as in Redis:
//!
//! - **Unread replies.** Many clients write a whole pipeline before they read, and some never read.
//!   Their commands keep running while memory is plentiful. After that they pause, and the input is
//!   buffered up to the query buffer limit, beyond which the client is disconnected.
//! - **End of input.** All commands that were received run, even if their replies cannot be sent.
//!   The connection closes after the last one, or at the first one that blocks or that
//!   `CLIENT PAUSE` suspends. Unlike in Redis, it also closes at a blocking pop after a wait during
//!   which the client may have left.

mod accept;
mod lifecycle;
mod listeners;
mod release;
mod sentinel;
mod spread;
mod unix_socket;

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quoris_forwarding::gateway::Status;
use quoris_shard_api::UnblockReason;
use tokio::io::ReadBuf;
use tokio::time::{Instant, Sleep, sleep};

pub use self::listeners::{ListenError, Listener, Listeners};
pub use self::unix_socket::UnixSocket;
use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::clients::parking::Pause;
use crate::dispatch::{Progress, process_input};
use crate::forwarding;
use crate::gateway::Gateway;
use crate::session::{CloseState, ConnectionState, READ_BUFFER_BYTES, Retention, Session};

/// Limit on input buffered while a command waits to run or runs asynchronously.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// Limit on buffered input while forwarded commands wait for a leader.
const HELD_READ_AHEAD_BYTES: usize = 4 << 10;
/// Forwarded input of this size may be the beginning of a long pipeline.
const LONG_INPUT_BYTES: usize = 4 << 10;
/// A pipeline pauses at this many bytes of unread replies, unless its client has sent even more.
const UNREAD_BYTES_MAX: u64 = 64 << 20;
/// A client that accepts no output for this long may be blocked in a write of its own. Until then a
/// paused pipeline is left to TCP flow control, which costs no memory.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// How often a large request that waits for memory is checked again.
const INPUT_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How often a paused publisher is checked again.
const CONGESTION_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Serves a connection until it ends.
pub(crate) async fn serve(gateway: Rc<Gateway>, session: Rc<Session>) {
    // The node must exist for as long as a client can send commands.
    let _node_commands = gateway.node_commands.upgrade();
    let mut connection = Connection {
        gateway: &gateway,
        session: &session,
        write_stall: None,
        input_delay: None,
        congestion: None,
    };
    let task = poll_fn(|cx| {
        let poll = connection.poll(cx);
        gateway.clients.update_client_memory(&session);
        poll
    });
    task.await;
    session.transport.kill();
    if session.endpoint.is_encrypted {
        session.transport.shutdown();
    }
    gateway.clients.on_connection_closed(&session);
    gateway.release_session(&session);
}

struct Connection<'a> {
    gateway: &'a Rc<Gateway>,
    session: &'a Rc<Session>,
    /// Runs while the pipeline is paused for unread replies, and restarts when some are sent.
    write_stall: Option<Pin<Box<Sleep>>>,
    /// Runs while a large request waits for memory.
    input_delay: Option<Pin<Box<Sleep>>>,
    /// Since when a publisher has been paused, and the time until the next check.
    congestion: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl Connection<'_> {
    /// Loops over: continue a blocked write, handle closing, wait while parked or dirty, run buffered
    /// commands, and read more input. Ready when the connection must close.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let session = self.session;
        session.transport.register_waker(cx);
        loop {
            if session.transport.close_state() == CloseState::Now {
                return Poll::Ready(());
            }
            if session.transport.is_write_blocked() {
                self.continue_write(cx);
            }
            if session.transport.close_state() == CloseState::AfterReply {
                return self.poll_last_reply(cx);
            }
            if session.state() != ConnectionState::Ready {
                ready!(self.poll_parked(cx));
                continue;
            }
            if session.pipeline.needs_eof_check() {
                session.pipeline.end_eof_check(self.poll_eof(cx, READ_AHEAD_BYTES).is_ready());
                continue;
            }
            if session.transport.is_dirty() {
                session.transport.mark_stalled();
                return Poll::Pending;
            }
            if session.transport.is_write_blocked() {
                ready!(self.poll_output_room(cx));
            }
            if session.transport.is_output_held() || session.pipeline.slowest_receiver().is_some() {
                ready!(self.poll_pubsub_room(cx));
            }
            if session.input.has_commands() {
                self.run_input();
                if session.state() == ConnectionState::Ready && !session.transport.is_dirty() {
                    continue;
                }
                session.transport.mark_stalled();
                if !self.is_reading_while_parked() {
                    return Poll::Pending;
                }
                continue;
            }
            let has_more = ready!(self.poll_receive(cx));
            session.request_timer.set_expects_input(has_more);
            if session.transport.close_state() != CloseState::Open || self.is_reading_while_parked()
            {
                continue;
            }
            let is_waiting =
                session.state() != ConnectionState::Ready || session.transport.is_dirty();
            if has_more || session.input.has_commands() {
                if is_waiting {
                    session.transport.mark_stalled();
                } else {
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
            if is_waiting {
                // This registers for read readiness, so that the flusher need not wake the task.
                ready!(self.poll_read_ahead(cx));
                session.transport.mark_stalled();
                return Poll::Pending;
            }
        }
    }

    /// Dispatches `input` as part of a timed request.
    #[inline]
    fn dispatch(&self, input: &[u8], now: Instant) -> Progress {
        let timer = &self.session.request_timer;
        let progress = self.gateway.clients.flusher.in_iteration(now, |arrived_at| {
            timer.start(arrived_at);
            self.run_or_forward(input, now)
        });
        if progress.consumed == 0 && progress.needs_input {
            timer.cancel();
        }
        progress
    }

    #[inline]
    fn run_or_forward(&self, input: &[u8], now: Instant) -> Progress {
        if self.session.is_sentinel() {
            return sentinel::process_input(self.gateway, self.session, input);
        }
        self.session.pipeline.clear_receivers();
        let progress = process_input(self.gateway, self.session, input, now);
        if let Some(client) = self.session.standalone()
            && client.borrow_mut().start(&self.gateway.forwarder.borrow(), now)
        {
            return self.forward(input, progress);
        }
        progress
    }

    /// Forwards the commands that the dispatch of `input` has collected.
    #[inline(never)]
    fn forward(&self, input: &[u8], progress: Progress) -> Progress {
        let session = self.session;
        forwarding::advance(self.gateway, session);
        if input.len() > LONG_INPUT_BYTES && self.awaits_distant_leader() {
            // The task then collects the input for the next request.
            session.transport.wake();
        }
        if session.input.len() == 0 {
            return progress;
        }
        // A pop has failed at once, and those behind it have returned.
        session.input.append(&input[progress.consumed..]);
        Progress { consumed: input.len(), needs_input: false }
    }

    /// Sends output that the socket did not accept earlier.
    #[cold]
    fn continue_write(&mut self, cx: &mut Context<'_>) {
        let (session, transport) = (self.session, &self.session.transport);
        let unsent_bytes = transport.output_bytes();
        if transport.is_output_held() {
            transport.send_released(&self.gateway.stats.bytes_out);
        } else if let Poll::Ready(buffer) = transport.poll_send(cx, &self.gateway.stats.bytes_out) {
            self.gateway.clients.recycle_buffer(buffer);
            session.accounting.reset_soft_limit();
        }
        if transport.output_bytes() < unsent_bytes {
            self.write_stall = None;
            // A Redis replica must prove that it is alive by sending acknowledgments.
            if !self.is_replica() {
                self.record_activity();
            }
        }
    }

    /// Ready if more commands may run although the socket accepts no output.
    #[cold]
    fn poll_output_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let session = self.session;
        if session.is_sentinel() || !session.auth.is_authenticated() {
            // Anyone can open such a connection, so it gets no large buffers.
            return Poll::Pending;
        }
        let unread_bytes_max = UNREAD_BYTES_MAX.max(session.activity.bytes_in());
        if (session.transport.output_bytes() as u64) < unread_bytes_max
            && self.gateway.clients.has_spare_memory()
        {
            session.transport.seal_output();
            return Poll::Ready(());
        }
        let stall = self.write_stall.get_or_insert_with(|| Box::pin(sleep(WRITE_STALL_TIMEOUT)));
        ready!(stall.as_mut().poll(cx));
        ready!(self.poll_eof_or_disconnect(cx));
        Poll::Pending
    }

    /// Ready unless much of the client's output is held, or it publishes faster than another node
    /// receives.
    #[cold]
    fn poll_pubsub_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let transport = &self.session.transport;
        if transport.is_output_held()
            && transport.output_bytes().max(transport.unsealed_bytes()) > OUTPUT_PAUSE_BYTES
        {
            transport.mark_stalled();
            return Poll::Pending;
        }
        while let Some(node) = self.session.pipeline.slowest_receiver()
            && let waited = self.congestion.as_ref().map(|(since, _)| since.elapsed())
            && self.gateway.pubsub.is_congested(node, waited.unwrap_or_default())
        {
            let start = || (Instant::now(), Box::pin(sleep(CONGESTION_POLL_INTERVAL)));
            let (_, delay) = self.congestion.get_or_insert_with(start);
            ready!(delay.as_mut().poll(cx));
            delay.set(sleep(CONGESTION_POLL_INTERVAL));
        }
        self.congestion = None;
        Poll::Ready(())
    }

    /// Ready once a closing connection has sent its output. Discards input in the meantime, because
    /// the client may not read before it has written everything.
    #[cold]
    fn poll_last_reply(&self, cx: &mut Context<'_>) -> Poll<()> {
        let transport = &self.session.transport;
        if transport.output_bytes() == 0 && !transport.is_write_blocked() {
            return Poll::Ready(());
        }
        transport.mark_stalled();
        self.session.discard_input();
        let mut buffer = self.gateway.read_buffer.borrow_mut();
        while ready!(self.poll_read(cx, &mut buffer)) > 0 {}
        Poll::Pending
    }

    /// Watches a parked session for the end of its input. Ready if its state may have changed.
    fn poll_parked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (gateway, session) = (self.gateway, self.session);
        let is_throttled =
            || session.standalone().is_some_and(|it| it.borrow().status() == Status::Throttled);
        session.transport.mark_stalled();
        match session.state() {
            ConnectionState::AsyncCommand { completes_after_eof } => {
                return self.poll_async_command(cx, completes_after_eof);
            }
            ConnectionState::Blocked { .. } => {
                // The wait has no time limit, so a disconnect must be seen behind any backlog.
                ready!(self.poll_eof_or_disconnect(cx));
                gateway.unblock(session, UnblockReason::Disconnected);
                // It stays blocked if its command is in a batch, and may still get a reply.
                if session.state() == ConnectionState::Ready {
                    return Poll::Ready(());
                }
            }
            ConnectionState::Batch if self.awaits_distant_leader() => self.collect_input(cx),
            ConnectionState::FirstAttempt => {
                // If the attempt finds nothing, the next entry could serve the client before this
                // task runs again.
                ready!(self.poll_eof(cx, READ_AHEAD_BYTES));
                gateway.unblock(session, UnblockReason::Disconnected);
            }
            ConnectionState::Forwarding if !is_throttled() => {
                ready!(self.poll_eof(cx, HELD_READ_AHEAD_BYTES));
                session.pipeline.on_eof_while_waiting();
                gateway.unblock(session, UnblockReason::Disconnected);
            }
            ConnectionState::Forwarding if !session.transport.is_dirty() => {
                if session.transport.is_write_blocked() {
                    ready!(self.poll_output_room(cx));
                }
                ready!(self.poll_pubsub_room(cx));
                forwarding::advance(gateway, session);
                return Poll::Ready(());
            }
            state if state.is_paused() && gateway.parked.current_pause() != Pause::Off => {
                // As in Redis, a client that `CLIENT PAUSE` suspends is treated as blocked.
                ready!(self.poll_eof_or_disconnect(cx));
                session.transport.close_after_reply();
                return Poll::Ready(());
            }
            ConnectionState::Waiting(wait) if wait.detects_eof => {
                ready!(self.poll_eof(cx, READ_AHEAD_BYTES));
                session.pipeline.on_eof_while_waiting();
            }
            _ => {}
        }
        Poll::Pending
    }

    fn awaits_distant_leader(&self) -> bool {
        let client = self.session.standalone();
        client.is_some_and(|it| it.borrow().awaits_distant_leader(&self.gateway.forwarder.borrow()))
    }

    /// Buffers the input for a long pipeline while the previous one is in flight. A client has one
    /// request per round trip, which would otherwise hold no more than one read.
    #[cold]
    fn collect_input(&self, cx: &mut Context<'_>) {
        let session = self.session;
        let Some(client) = session.standalone() else { return };
        let bytes_max = client.borrow_mut().lengthen_next_pipeline();
        while session.input.len() < bytes_max
            && self.gateway.clients.admits_long_pipeline()
            && (session.read_ahead.bytes() > 0 || self.poll_read_ahead(cx).is_ready())
            && let Some(chunk) = session.read_ahead.pop()
        {
            session.input.append(&chunk);
            self.begin_input();
            self.gateway.service.note_allocation(chunk.len());
        }
    }

    fn is_replica(&self) -> bool {
        self.session.replica_link.borrow().is_some()
    }

    /// Whether the session is parked for a time that depends on other nodes or clients, during which
    /// a disconnect must be detected.
    #[inline]
    fn is_reading_while_parked(&self) -> bool {
        match self.session.state() {
            ConnectionState::Ready | ConnectionState::Batch => false,
            ConnectionState::Waiting(wait) => wait.detects_eof,
            _ => true,
        }
    }

    /// Reads once and executes the input. Returns `true` if more may be available.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.session.input_bytes() > 0 {
            return self.poll_receive_more(cx);
        }
        let mut buffer = self.gateway.read_buffer.borrow_mut();
        let Poll::Ready(count) = self.poll_read(cx, &mut buffer) else {
            if !self.session.transport.is_output_held() {
                // A request without a reply has no end.
                self.session.request_timer.cancel();
            }
            return Poll::Pending;
        };
        if count == 0 {
            self.session.transport.close_after_reply();
            return Poll::Ready(false);
        }
        let (received, now) = (&buffer[..count], self.begin_input());
        let progress = self.dispatch(received, now);
        let rest = &received[progress.consumed..];
        if !rest.is_empty() {
            let mut input = self.gateway.clients.take_buffer();
            input.extend_from_slice(rest);
            self.session.input.keep(input, !progress.needs_input);
        }
        Poll::Ready(count == READ_BUFFER_BYTES)
    }

    /// Like `poll_receive`, when the session already holds input.
    fn poll_receive_more(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let session = self.session;
        while session.input_bytes() >= READ_BUFFER_BYTES
            && session.read_ahead.bytes() == 0
            && !self.gateway.clients.admits_input(session)
        {
            let delay =
                self.input_delay.get_or_insert_with(|| Box::pin(sleep(INPUT_RETRY_INTERVAL)));
            ready!(delay.as_mut().poll(cx));
            self.input_delay = None;
        }
        let append = |bytes: &[u8]| {
            session.input.append(bytes);
            bytes.len()
        };
        let count = if let Some(chunk) = session.read_ahead.pop() {
            append(&chunk)
        } else {
            let mut buffer = self.gateway.read_buffer.borrow_mut();
            let count = ready!(self.poll_read(cx, &mut buffer));
            append(&buffer[..count])
        };
        if count == 0 {
            session.transport.close_after_reply();
            return Poll::Ready(false);
        }
        self.begin_input();
        self.gateway.service.note_allocation(count);
        if session.input.len() > self.gateway.clients.query_bytes_max() {
            self.gateway.clients.close_on_query_buffer_limit(session);
            return Poll::Ready(false);
        }
        self.run_input();
        Poll::Ready(count == READ_BUFFER_BYTES || session.read_ahead.bytes() > 0)
    }

    /// Executes the commands in the session's own input buffer.
    fn run_input(&self) {
        let session = self.session;
        let mut bytes = session.input.take();
        let progress = self.dispatch(&bytes, Instant::now());
        if progress.consumed == bytes.len() {
            self.gateway.clients.recycle_buffer(bytes);
            return;
        }
        bytes.drain(..progress.consumed);
        session.input.keep(bytes, !progress.needs_input);
    }

    /// Reads from the socket. Returns 0 at the end of the input, which includes a read error.
    #[inline]
    fn poll_read(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<usize> {
        let (session, stats) = (self.session, &self.gateway.stats);
        let mut buffer = ReadBuf::new(buffer);
        if !session.read_ahead.has_ended()
            && let Err(error) = ready!(session.transport.poll_read(cx, &mut buffer))
        {
            log_read_error(session, &error);
        }
        let count = buffer.filled().len();
        if count == 0 {
            session.read_ahead.end();
        } else {
            session.activity.count_input(count);
            stats.bytes_in.add(count as u64);
            stats.socket_reads.update(|reads| reads + 1);
        }
        Poll::Ready(count)
    }

    /// Reads once and buffers the input for later.
    fn poll_read_ahead(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = self.gateway.read_buffer.borrow_mut();
        let count = ready!(self.poll_read(cx, &mut buffer));
        if count > 0 {
            self.session.read_ahead.push(&buffer[..count]);
            self.record_activity();
            self.gateway.clients.update_client_memory(self.session);
        }
        Poll::Ready(())
    }

    /// Polls the asynchronous command, and detects a disconnect in the meantime.
    fn poll_async_command(&self, cx: &mut Context<'_>, completes_after_eof: bool) -> Poll<()> {
        let session = self.session;
        if session.transport.is_write_blocked() && self.is_replica() {
            // A full resync appends a chunk of the snapshot each time that it is polled.
            return Poll::Pending;
        }
        assert!(session.has_async_command(), "a connection is parked without its command");
        if let Poll::Ready(result) = session.poll_async_command(cx) {
            session.input.set_has_commands(session.input_bytes() > 0);
            if let Err(error) = result {
                self.gateway.stats.count_error(&error);
                self.gateway.clients.reply(session, |reply| reply.error(error.as_str()));
            }
            if session.auth.is_revoked.get() {
                session.transport.close_after_reply();
            }
            return Poll::Ready(());
        }
        if completes_after_eof && !self.is_replica() {
            ready!(self.poll_eof(cx, READ_AHEAD_BYTES));
            return Poll::Pending;
        }
        ready!(self.poll_eof_or_disconnect(cx));
        session.transport.close_after_reply();
        Poll::Ready(())
    }

    /// Buffers input until it exceeds `bytes_max`. Ready once the client has closed its side.
    fn poll_eof(&self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<()> {
        let session = self.session;
        while !session.read_ahead.has_ended() {
            if session.input_bytes() > bytes_max
                || session.transport.close_state() == CloseState::Now
            {
                return Poll::Pending;
            }
            ready!(self.poll_read_ahead(cx));
        }
        Poll::Ready(())
    }

    /// Like `poll_eof`, but disconnects the client at the query buffer limit. Leaving its input
    /// unread could make it wait forever.
    fn poll_eof_or_disconnect(&self, cx: &mut Context<'_>) -> Poll<()> {
        let bytes_max = self.gateway.clients.query_bytes_max();
        let poll = self.poll_eof(cx, bytes_max);
        if poll.is_pending() && self.session.input_bytes() > bytes_max {
            self.gateway.clients.close_on_query_buffer_limit(self.session);
            self.session.discard_input();
        }
        poll
    }

    /// Prepares the dispatch of new input, and returns a time after its arrival.
    fn begin_input(&self) -> Instant {
        self.session.notes.expire(Retention::Input);
        self.record_activity()
    }

    /// Restarts the idle timeout, and returns the current time.
    fn record_activity(&self) -> Instant {
        let now = Instant::now();
        self.session.activity.touch(self.gateway.service.unix_ms(now));
        now
    }
}

#[cold]
fn log_read_error(session: &Session, error: &std::io::Error) {
    tracing::debug!(client = session.id, %error, "failed to read from a client");
}
