//! Per-client state: identity, connection settings, and input and output buffers.
//!
//! A session holds only state; the task that reads its socket is in [`crate::connection`]. Any
//! holder of an `Rc<Session>` may append replies, kill the connection or unpark it.
//!
//! A session is *parked* while it may not run further commands (see [`ConnectionState`]). The flusher is
//! the task that sends the output of all sessions once per event loop iteration.

mod replica_link;
mod subscriptions;
mod tracking;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures::future::LocalBoxFuture;
use quoris_engine::{CommandError, Result};
use quoris_resp::{Protocol, RequestParser, Span, Writer};
use quoris_shard_api::Transaction;
use quoris_types::LogIndex;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use self::replica_link::{ReplicaLink, ReplicaState};
pub(crate) use self::subscriptions::Confirmation;
pub use self::subscriptions::{Kind, Subscriptions};
pub use self::tracking::{ClientTracking, Mode, Options};
use crate::socket::Socket;
use crate::trace::TraceParent;
use crate::unauthenticated::UnauthenticatedGuard;
use crate::users::{DEFAULT_USER, User};

/// Size of the read buffer that all connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Sent bytes may stay at the front of the output buffer up to this size before it is compacted.
const SENT_PREFIX_BYTES_MAX: usize = 64 * 1024;

/// Whether a connection may run further commands, or else what it is parked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConnectionState {
    #[default]
    Ready,
    /// Its writes are in a batch (a log entry) that is waiting to be committed and applied.
    Batch,
    /// Like `Batch`, and its last command in that batch may block.
    FirstAttempt,
    /// A `ReadIndex` round is confirming that this node is still the leader.
    Lease,
    /// Its read must see an expiry that the leader has yet to commit.
    Expiry,
    /// The shard has no known leader.
    Leader,
    /// `CLIENT PAUSE`.
    Paused,
    /// A batch in flight may modify a key that it watches.
    InFlight,
    /// Another client's script is running.
    Script,
    /// Its read could observe the uncommitted writes of a batch with scripts.
    Speculation,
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
    /// Whether `CLIENT LIST` and `INFO` report the client as blocked.
    pub fn counts_as_blocked(self) -> bool {
        matches!(self, Self::AsyncCommand { .. } | Self::Blocked { .. } | Self::Paused)
    }
}

/// Which commands a client may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Unauthenticated,
    /// The user's ACL rules are checked for each command.
    Restricted,
    /// The user may run every command, so ACL checks are skipped.
    Unrestricted,
}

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

/// Which replies a client wants (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Suppresses the replies to the current command and the next one.
    SkipNext,
    /// Suppresses the reply to the current command.
    Skip,
}

/// Input that has been received but not executed.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// Bytes from the beginning of the first command that has not run.
    pub(crate) bytes: Vec<u8>,
    /// Parser state for that command.
    pub(crate) parser: RequestParser,
    /// The arguments found so far.
    pub(crate) spans: Vec<Span>,
}

/// Replies that have not been sent completely.
#[derive(Debug, Default)]
struct Output {
    bytes: Vec<u8>,
    /// Number of leading bytes already written to the socket.
    sent: usize,
}

/// The state of one client connection.
pub struct Session {
    /// The client ID, which is never reused.
    pub id: u64,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// When it connected, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// The socket's file descriptor, or -1 if it has none.
    pub descriptor: Cell<i32>,
    /// The connection uses TLS.
    pub is_encrypted: Cell<bool>,
    /// The selected database.
    pub db: Cell<u16>,
    pub protocol: Cell<Protocol>,
    /// `CLIENT SETNAME`; empty for none.
    pub name: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub library_name: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO LIB-VER`.
    pub library_version: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO TRACEPARENT`.
    pub(crate) trace_parent: Cell<Option<TraceParent>>,
    access: Cell<Access>,
    /// Present until the client authenticates for the first time.
    pub auth_guard: RefCell<Option<UnauthenticatedGuard>>,
    /// An ACL change has revoked its access. The connection closes after the current command's
    /// reply.
    pub(crate) access_revoked: Cell<bool>,
    /// `None` until the connection has been set up.
    user: RefCell<Option<Rc<User>>>,
    /// `READONLY`.
    pub readonly: Cell<bool>,
    /// `ASKING`, which applies to the next command.
    pub asking: Cell<bool>,
    /// The connection may access the slots that a disaster recovery is restoring.
    pub restores_slots: Cell<bool>,
    /// `CLIENT NO-EVICT`.
    pub no_evict: Cell<bool>,
    /// `CLIENT NO-TOUCH`.
    pub no_touch: Cell<bool>,
    /// `CLIENT REPLY`.
    pub reply_mode: Cell<ReplyMode>,
    /// Time of the last input, in milliseconds since the Unix epoch.
    pub last_active_ms: Cell<u64>,
    /// The registry index of the last command.
    pub last_command: Cell<Option<u16>>,
    /// Commands run.
    pub command_count: Cell<u64>,
    /// Bytes received.
    pub bytes_in: Cell<u64>,
    /// Size of the input being executed, whether it is in this session's buffer or the shared one.
    pub(crate) running_bytes: Cell<usize>,
    /// Bytes sent.
    pub bytes_out: Cell<u64>,
    /// The log index of its last write.
    pub last_write_index: Cell<Option<LogIndex>>,
    pub(crate) state: Cell<ConnectionState>,
    /// The command that has not replied yet; see [`ConnectionState::AsyncCommand`].
    pub(crate) async_command: RefCell<Option<LocalBoxFuture<'static, Result>>>,
    /// Interrupts `WAIT` or `WAITAOF`, optionally with an error.
    pub unblock: Cell<Option<oneshot::Sender<Option<CommandError>>>>,
    pub(crate) subscriptions: RefCell<Option<Box<Subscriptions>>>,
    /// It has at least one subscription.
    pub is_subscriber: Cell<bool>,
    /// `CLIENT TRACKING` options.
    pub tracking: RefCell<Option<Box<ClientTracking>>>,
    /// The keys that it reads are recorded in the tracking table.
    pub(crate) tracks_reads: Cell<bool>,
    /// The commands queued since `MULTI`.
    pub transaction: RefCell<Option<Box<Transaction>>>,
    /// The backup or restore transfer in progress. Only the commands for those know its type.
    pub backup_transfer: RefCell<Option<Box<dyn Any>>>,
    /// Replication state if the client is a Redis replica.
    pub replica_link: RefCell<Option<Box<ReplicaLink>>>,
    /// One of its commands is running inside `EXEC`, where blocking is not allowed.
    pub in_exec: Cell<bool>,
    /// When its next command started waiting for a leader.
    pub(crate) leaderless_since: Cell<Option<Instant>>,
    /// Whether the client closed its side of the connection while a command was waiting.
    pub(crate) has_input_ended: Cell<bool>,
    /// A `ReadIndex` round confirmed leadership after this input arrived, so its reads are
    /// linearizable without a lease.
    pub(crate) read_index_confirmed: Cell<bool>,
    /// An entry that advances the shard's replicated clock was committed for this connection, so
    /// its next reads need no [`ConnectionState::Expiry`].
    pub(crate) time_committed: Cell<bool>,
    pub(crate) input: RefCell<Input>,
    /// The input buffer may contain complete commands.
    pub(crate) has_pending_commands: Cell<bool>,
    /// Since when its output has exceeded the soft `client-output-buffer-limit`.
    pub(crate) soft_limit_since: Cell<Option<Instant>>,
    /// Its memory usage in bytes at the last update.
    pub(crate) memory_bytes: Cell<usize>,
    /// Equal to `memory_bytes` if `CLIENT NO-EVICT` was on at that update, otherwise 0.
    pub(crate) no_evict_bytes: Cell<usize>,
    output: RefCell<Output>,
    close_state: Cell<CloseState>,
    /// It is in the flusher's list.
    pub(crate) dirty: Cell<bool>,
    /// The socket did not accept all output; the connection task sends the rest.
    write_blocked: Cell<bool>,
    /// The connection task is waiting for [`Session::wake_if_stalled`].
    stalled: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    socket: RefCell<Box<dyn Socket>>,
}

impl Session {
    pub(crate) fn new(
        id: u64,
        socket: Box<dyn Socket>,
        peer: SocketAddr,
        local: SocketAddr,
        now_ms: u64,
    ) -> Self {
        Session {
            id,
            peer,
            local,
            created_at_ms: now_ms,
            descriptor: Cell::new(-1),
            is_encrypted: Cell::new(false),
            db: Cell::new(0),
            protocol: Cell::default(),
            name: RefCell::default(),
            library_name: RefCell::default(),
            library_version: RefCell::default(),
            trace_parent: Cell::new(None),
            access: Cell::new(Access::Unauthenticated),
            auth_guard: RefCell::default(),
            access_revoked: Cell::new(false),
            user: RefCell::default(),
            readonly: Cell::new(false),
            asking: Cell::new(false),
            restores_slots: Cell::new(false),
            no_evict: Cell::new(false),
            no_touch: Cell::new(false),
            reply_mode: Cell::default(),
            last_active_ms: Cell::new(now_ms),
            last_command: Cell::new(None),
            command_count: Cell::new(0),
            bytes_in: Cell::new(0),
            running_bytes: Cell::new(0),
            bytes_out: Cell::new(0),
            last_write_index: Cell::new(None),
            state: Cell::default(),
            async_command: RefCell::default(),
            unblock: Cell::default(),
            subscriptions: RefCell::default(),
            is_subscriber: Cell::new(false),
            tracking: RefCell::default(),
            tracks_reads: Cell::new(false),
            transaction: RefCell::default(),
            backup_transfer: RefCell::default(),
            replica_link: RefCell::default(),
            in_exec: Cell::new(false),
            leaderless_since: Cell::new(None),
            has_input_ended: Cell::new(false),
            read_index_confirmed: Cell::new(false),
            time_committed: Cell::new(false),
            input: RefCell::default(),
            has_pending_commands: Cell::new(false),
            soft_limit_since: Cell::new(None),
            memory_bytes: Cell::new(0),
            no_evict_bytes: Cell::new(0),
            output: RefCell::default(),
            close_state: Cell::default(),
            dirty: Cell::new(false),
            write_blocked: Cell::new(false),
            stalled: Cell::new(false),
            waker: RefCell::default(),
            socket: RefCell::new(socket),
        }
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

    pub fn state(&self) -> ConnectionState {
        self.state.get()
    }

    #[inline]
    pub fn is_in_multi(&self) -> bool {
        self.transaction.borrow().is_some()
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

    /// Returns the memory used by the session, its buffers and its queued transaction.
    pub(crate) fn memory_usage(&self) -> usize {
        let queued = self.transaction.borrow().as_ref().map_or(0, |queued| queued.bytes());
        let names = [&self.name, &self.library_name, &self.library_version];
        let names: usize = names.iter().map(|name| name.borrow().capacity()).sum();
        let blocked = match self.state() {
            ConnectionState::Blocked { memory_bytes } => memory_bytes as usize,
            _ => 0,
        };
        let stream = self.replica_link.borrow().as_ref().map_or(0, |link| link.buffer_capacity());
        let buffers = self.input_capacity() + self.output_capacity() + stream;
        size_of::<Self>() + buffers + queued + names + blocked
    }

    /// Frees the buffered input of a killed connection.
    pub(crate) fn discard_input(&self) {
        if let Ok(mut input) = self.input.try_borrow_mut() {
            input.bytes = Vec::new();
        }
    }

    /// Bytes allocated for the input buffer.
    pub(crate) fn input_capacity(&self) -> usize {
        self.input.try_borrow().map_or(0, |input| input.bytes.capacity())
    }

    /// Returns the number of bytes received but not executed.
    pub fn input_bytes(&self) -> usize {
        // The buffer is borrowed while its commands run.
        self.input.try_borrow().map_or(0, |input| input.bytes.len())
    }

    /// Lets the connection run commands again.
    pub(crate) fn unpark(&self) {
        self.state.set(ConnectionState::Ready);
        self.wake_if_stalled();
    }

    /// Wakes the task if it waits for something other than its socket.
    pub(crate) fn wake_if_stalled(&self) {
        if self.stalled.replace(false) {
            self.wake();
        }
    }

    /// Marks the task as waiting for [`Session::wake_if_stalled`].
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

    /// Takes the output buffer for appending. Return it with [`Session::put_output`].
    #[inline]
    pub(crate) fn take_output(&self) -> Vec<u8> {
        std::mem::take(&mut self.output.borrow_mut().bytes)
    }

    /// Frees the output of a connection that is being closed, without waiting for its task.
    pub(crate) fn discard_output(&self) {
        if let Ok(mut output) = self.output.try_borrow_mut() {
            *output = Output::default();
        }
        if let Ok(Some(link)) = self.replica_link.try_borrow_mut().as_deref_mut() {
            link.discard_buffer();
        }
    }

    /// Restores the output buffer. Output appended in the meantime is placed after `bytes`.
    #[inline]
    pub(crate) fn put_output(&self, bytes: Vec<u8>) {
        let output = &mut self.output.borrow_mut().bytes;
        let appended = std::mem::replace(output, bytes);
        if !appended.is_empty() {
            Writer::new(output, self.protocol.get()).raw(&appended);
        }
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

    /// Sends the TLS `close_notify` alert. Does nothing on a plain connection.
    pub(crate) fn send_close_notify(&self) {
        if self.is_encrypted.get() {
            let mut socket = self.socket.borrow_mut();
            let mut cx = Context::from_waker(Waker::noop());
            // Best effort: do not wait for the socket.
            let _ = std::pin::Pin::new(&mut **socket).poll_shutdown(&mut cx);
        }
    }

    /// Calls [`Session::poll_send`] from another task, with the connection task's waker.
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

    /// Appends a reply or a push message. The caller marks the session as dirty.
    pub(crate) fn append(&self, write: impl FnOnce(&mut Writer<'_>)) {
        let mut output = self.output.borrow_mut();
        write(&mut Writer::new(&mut output.bytes, self.protocol.get()));
    }

    /// Resets per-transaction state after the last command of `EXEC`.
    pub(crate) fn leave_exec(&self) {
        self.in_exec.set(false);
        if let Some(tracking) = &mut *self.tracking.borrow_mut() {
            tracking.has_caching_override = false;
        }
    }

    /// Appends encoded bytes if the session already has an output buffer. Returns `false`
    /// otherwise.
    pub(crate) fn try_append_raw(&self, bytes: &[u8]) -> bool {
        let output = &mut self.output.borrow_mut().bytes;
        let has_buffer = output.capacity() > 0;
        if has_buffer {
            Writer::new(output, self.protocol.get()).raw(bytes);
        }
        has_buffer
    }

    /// Sets the client's user. The client is authenticated if `is_authenticated` is set or the user
    /// needs no password.
    pub fn set_user(&self, user: Rc<User>, is_authenticated: bool) {
        self.access.set(if !is_authenticated && !user.is_passwordless() {
            Access::Unauthenticated
        } else if user.is_unlimited() {
            Access::Unrestricted
        } else {
            Access::Restricted
        });
        *self.user.borrow_mut() = Some(user);
        if self.is_authenticated() {
            self.auth_guard.take();
        }
    }

    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.access.get() != Access::Unauthenticated
    }

    /// Whether it has authenticated as a user without restrictions.
    #[inline]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.access.get() == Access::Unrestricted
    }

    /// Rejects all further commands that require authentication.
    pub(crate) fn deauthenticate(&self) {
        self.access.set(Access::Unauthenticated);
    }

    pub(crate) fn user(&self) -> Option<Rc<User>> {
        self.user.borrow().clone()
    }

    pub fn user_name(&self) -> Vec<u8> {
        self.user.borrow().as_ref().map_or_else(|| DEFAULT_USER.to_vec(), |user| user.name.clone())
    }

    /// Resets the connection settings for `RESET`. The caller resets the user.
    pub fn reset(&self) {
        self.db.set(0);
        self.protocol.set(Protocol::Resp2);
        self.name.borrow_mut().clear();
        for flag in
            [&self.readonly, &self.asking, &self.restores_slots, &self.no_evict, &self.no_touch]
        {
            flag.set(false);
        }
        self.reply_mode.set(ReplyMode::On);
    }
}

/// Applies `CLIENT REPLY`: discards the reply that starts at `reply_start` if the client suppressed
/// it.
#[inline]
pub(crate) fn apply_reply_mode(session: &Session, output: &mut Vec<u8>, reply_start: usize) {
    match session.reply_mode.get() {
        ReplyMode::On => {}
        ReplyMode::Off => output.truncate(reply_start),
        ReplyMode::Skip => {
            output.truncate(reply_start);
            session.reply_mode.set(ReplyMode::On);
        }
        ReplyMode::SkipNext => session.reply_mode.set(ReplyMode::Skip),
    }
}
