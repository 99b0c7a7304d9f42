//! Per-client state: identity, connection settings, and input and output buffers.
//!
//! A session holds only state; the task that reads its socket is in [`crate::connection`]. Any
//! holder of an `Rc<Session>` may append replies, kill the connection or unpark it.
//!
//! A session is *parked* while it may not run further commands (see [`ConnectionState`]). The flusher is
//! the task that sends the output of all sessions once per event loop iteration.

mod auth;
mod options;
mod proxy;
mod read_ahead;
mod replica_link;
mod subscriptions;
mod tracking;
mod transport;
pub(crate) mod unauthenticated;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures::future::LocalBoxFuture;
use quoris_engine::{CommandError, Result};
use quoris_forwarding::gateway::{Client, Status};
use quoris_resp::{RequestParser, Span, Writer};
use quoris_shard_api::Transaction;
use quoris_topology::ShardId;
use quoris_types::{LogIndex, RaftId, size_class};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

pub use self::auth::Auth;
pub use self::options::{ClientLabels, ClientOptions, DASHBOARD_CLIENT_NAME, ReplyMode};
pub use self::proxy::Proxy;
use self::read_ahead::ReadAhead;
pub use self::replica_link::{ReplicaLink, ReplicaState};
pub(crate) use self::subscriptions::{Confirmation, retained_name_bytes};
pub use self::subscriptions::{Kind, Subscriptions};
pub use self::tracking::{ClientTracking, Mode, Options};
pub(crate) use self::transport::HoldReason;
pub use self::transport::{CloseState, Transport};
use crate::net::socket::Socket;
use crate::routing::Addressing;

/// Size of the read buffer that all connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;

/// Whether a connection may run further commands, or else what it is parked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConnectionState {
    #[default]
    Ready,
    /// Its writes are in a batch (a log entry) that is waiting to be committed and applied, or its
    /// commands have been forwarded to the leader.
    Batch,
    /// Like `Batch`, and its last commands in that batch may block.
    FirstAttempt,
    /// A `ReadIndex` round is confirming that this node is still the leader.
    Lease,
    /// Its read must see an expiry that the leader has yet to commit.
    Expiry,
    /// The shard has no known leader.
    Leader,
    /// This node has yet to apply the client's last write, or to confirm that its users are current.
    /// Unlike `Leader`, this is routine in a healthy cluster, so it cancels no later blocking pop.
    CatchUp,
    /// Its commands wait for a stream to the leader, or until it has read its output. Those of a
    /// proxy wait for the backlog of its stream.
    Forwarding,
    /// Other nodes have yet to deliver the messages that it has published.
    Delivery,
    /// `CLIENT PAUSE`.
    Paused,
    /// A batch in flight may modify a key that it watches.
    InFlight,
    /// A transaction across shards has locked one of its keys.
    Locked,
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
    /// Whether the command that parked the connection has not run, and is dispatched again.
    pub(crate) fn retries_command(self) -> bool {
        use ConnectionState::{
            CatchUp, Delivery, Expiry, InFlight, Leader, Lease, Locked, Paused, Script, Speculation,
        };
        matches!(
            self,
            Lease
                | Expiry
                | Leader
                | CatchUp
                | Paused
                | InFlight
                | Locked
                | Script
                | Speculation
                | Delivery
        )
    }

    /// Whether `CLIENT LIST` and `INFO` report the client as blocked.
    pub fn counts_as_blocked(self) -> bool {
        matches!(
            self,
            Self::AsyncCommand { completes_after_eof: false } | Self::Blocked { .. } | Self::Paused
        )
    }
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

/// The properties of a connection that are fixed when it is accepted.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// The socket's file descriptor, or -1 if it has none.
    pub descriptor: i32,
    /// The connection uses TLS.
    pub is_encrypted: bool,
    /// The client has connected to `sentinel-replica-port`.
    pub reports_replica: bool,
    /// The node to which the client has connected, if that has passed the connection to this one.
    pub accepted_by: Option<quoris_topology::NodeId>,
}

impl Endpoint {
    pub(crate) fn without_socket(peer: SocketAddr, local: SocketAddr) -> Self {
        Endpoint {
            peer,
            local,
            descriptor: -1,
            is_encrypted: false,
            reports_replica: false,
            accepted_by: None,
        }
    }
}

/// How a client reaches this node.
pub enum Origin {
    /// Through `port` or `tls-port`. It is redirected if another node serves its command.
    Cluster,
    /// Through the standalone port. Its commands are forwarded to the leader.
    Standalone(Box<RefCell<Client>>),
    /// Through the standalone port of some node, which forwards its commands to this one.
    Proxy(Box<Proxy>),
    /// Through the Sentinel port, which has its own commands and channels.
    Sentinel(Box<RefCell<SentinelSubscriptions>>),
    /// Through another node, which runs one command on all nodes. The session is not listed.
    Peer,
}

/// The channels and patterns of a client of the Sentinel port.
pub type SentinelSubscriptions = BTreeSet<(Kind, Vec<u8>)>;

/// A client's recent activity, for `CLIENT LIST` and the idle timeout.
#[derive(Debug, Default)]
pub struct Activity {
    /// When it connected, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Time of the last input, in milliseconds since the Unix epoch.
    pub last_active_ms: Cell<u64>,
    /// The registry index of the last command.
    pub(crate) last_command: Cell<Option<u16>>,
    pub(crate) command_count: Cell<u64>,
    /// How many of those commands were status polls under the dashboard's name.
    pub(crate) poll_count: Cell<u64>,
    /// Bytes received.
    pub(crate) bytes_in: Cell<u64>,
    /// Size of the input being executed, whether it is in this session's buffer or the shared one.
    pub(crate) running_bytes: Cell<usize>,
}

/// The [IDs](quoris_topology::IndexRecord::id) of search indexes.
pub(crate) type IndexIds = Box<[u64]>;

/// The waits that a client's next commands have already completed.
#[derive(Default)]
pub(crate) struct Waits {
    /// When its next command started waiting for a leader.
    pub(crate) leaderless_since: Cell<Option<Instant>>,
    /// Its next command is a `SCRIPT FLUSH` that has been sent to all gateways, and whether they have
    /// answered.
    pub(crate) gateways_flushed: Cell<Option<bool>>,
    /// Its next command flushes, and whether the read of the search indexes for it has succeeded.
    pub(crate) has_current_indexes: Cell<Option<bool>>,
    /// The indexes that its only request in flight drops, if its flush is executed.
    pub(crate) indexes_to_drop: Cell<Option<IndexIds>>,
    /// Its next command has passed a memory admission check only because its wait timed out.
    pub(crate) is_admission_overdue: Cell<bool>,
    /// When its next command, a read whose reply did not fit into memory, runs again.
    pub(crate) read_retry_at: Cell<Option<Instant>>,
    /// Its previous commands were [slow](quoris_bus::Timing::slow_client_delay).
    pub(crate) is_slow: Cell<bool>,
    /// A `ReadIndex` round confirmed leadership after this input arrived, so its reads are
    /// linearizable without a lease.
    pub(crate) read_index_confirmed: Cell<bool>,
    /// An entry that advances the shard's replicated clock was committed for this connection, so
    /// its next reads need no [`ConnectionState::Expiry`].
    pub(crate) time_committed: Cell<bool>,
    /// Its next command is a script that has met a pending expiry after it had yielded.
    pub(crate) has_met_expiry: Cell<bool>,
    /// Its forwarded commands or its read-only script took longer than the node timeout, and its
    /// connection has yet to check whether the client has closed in the meantime.
    pub(crate) has_slow_response: Cell<bool>,
    /// The number of its blocking pops that have joined a batch since one was withdrawn.
    pub(crate) pop_streak: Cell<u16>,
    /// The size and the node of the longest queue to which its latest input has published.
    pub(crate) longest_relay_queue: Cell<Option<(usize, RaftId)>>,
}

/// A client's share of the totals and limits that [`Clients`](crate::Clients) maintains.
#[derive(Debug, Default)]
pub(crate) struct Accounting {
    /// Its memory usage in bytes at the last update.
    pub(crate) memory_bytes: Cell<usize>,
    /// Equal to `memory_bytes` if `CLIENT NO-EVICT` was on at that update, otherwise 0.
    pub(crate) no_evict_bytes: Cell<usize>,
    /// The memory of the keys that it watches on this node.
    pub(crate) watch_bytes: Cell<usize>,
    /// One permit per byte of the reply to its split command.
    pub(crate) reply_reservation: RefCell<Option<OwnedSemaphorePermit>>,
    /// Since when its output has exceeded the soft `client-output-buffer-limit`.
    pub(crate) soft_limit_since: Cell<Option<Instant>>,
}

/// The state of one client connection.
pub struct Session {
    /// The client ID, which is never reused.
    pub id: u64,
    pub endpoint: Endpoint,
    pub origin: Origin,
    pub transport: Transport,
    pub auth: Auth,
    pub options: ClientOptions,
    pub labels: ClientLabels,
    pub activity: Activity,
    pub(crate) waits: Waits,
    pub(crate) accounting: Accounting,
    /// The log index of its last write.
    pub last_write_index: Cell<Option<LogIndex>>,
    /// The pipeline that it is forwarding contains `SCRIPT FLUSH`.
    pub(crate) has_script_flush: Cell<bool>,
    /// The shards to which it has written through the standalone port.
    written_shards: RefCell<Vec<ShardId>>,
    pub(crate) state: Cell<ConnectionState>,
    /// The command that has not replied yet; see [`ConnectionState::AsyncCommand`].
    pub(crate) async_command: RefCell<Option<LocalBoxFuture<'static, Result>>>,
    /// Interrupts `WAIT` or `WAITAOF`, optionally with an error.
    pub unblock: Cell<Option<oneshot::Sender<Option<CommandError>>>>,
    /// `None` unless it has at least one subscription.
    pub(crate) subscriptions: RefCell<Option<Box<Subscriptions>>>,
    /// `CLIENT TRACKING` options.
    pub tracking: RefCell<Option<Box<ClientTracking>>>,
    /// The keys that it reads are recorded in the tracking table.
    pub(crate) tracks_reads: Cell<bool>,
    /// The commands queued since `MULTI`.
    pub transaction: RefCell<Option<Box<Transaction>>>,
    /// One of its commands is running inside `EXEC`, where blocking is not allowed.
    pub in_exec: Cell<bool>,
    /// The backup or restore transfer in progress. Only the commands for those know its type.
    pub backup_transfer: RefCell<Option<Box<dyn Any>>>,
    /// Replication state if the client is a Redis replica.
    pub replica_link: RefCell<Option<Box<ReplicaLink>>>,
    pub(crate) input: RefCell<Input>,
    /// The input buffer may contain complete commands.
    pub(crate) has_pending_commands: Cell<bool>,
    /// The input that follows `input`.
    pub(crate) read_ahead: ReadAhead,
    /// Its commands have waited for a leader, a pause, a script or a slow response after the end of
    /// its input. The client may be long gone, so its pipeline ends at the next blocking pop.
    pub(crate) may_have_left: Cell<bool>,
    /// It is in the flusher's list.
    pub(crate) dirty: Cell<bool>,
}

impl Session {
    pub(crate) fn new(
        id: u64,
        socket: Box<dyn Socket>,
        endpoint: Endpoint,
        origin: Origin,
        now_ms: u64,
    ) -> Self {
        let last_active_ms = Cell::new(now_ms);
        Session {
            id,
            endpoint,
            origin,
            transport: Transport::new(socket),
            auth: Auth::default(),
            options: ClientOptions::default(),
            labels: ClientLabels::default(),
            activity: Activity { created_at_ms: now_ms, last_active_ms, ..Activity::default() },
            waits: Waits::default(),
            accounting: Accounting::default(),
            last_write_index: Cell::new(None),
            has_script_flush: Cell::new(false),
            written_shards: RefCell::default(),
            state: Cell::default(),
            async_command: RefCell::default(),
            unblock: Cell::default(),
            subscriptions: RefCell::default(),
            tracking: RefCell::default(),
            tracks_reads: Cell::new(false),
            transaction: RefCell::default(),
            in_exec: Cell::new(false),
            backup_transfer: RefCell::default(),
            replica_link: RefCell::default(),
            input: RefCell::default(),
            has_pending_commands: Cell::new(false),
            read_ahead: ReadAhead::default(),
            may_have_left: Cell::new(false),
            dirty: Cell::new(false),
        }
    }

    pub(crate) fn addressing(&self) -> Addressing {
        if self.is_standalone() {
            Addressing::Gateway
        } else if self.options.restores_slots.get() {
            Addressing::Recovery
        } else if self.options.knows_colocation.get() {
            Addressing::Colocation
        } else {
            Addressing::HashSlots
        }
    }

    /// Whether it uses the standalone port of this or another node.
    pub fn is_standalone(&self) -> bool {
        matches!(self.origin, Origin::Standalone(_) | Origin::Proxy(_))
    }

    /// Applies the idle timeout, unless the client is waiting for the server. Commands that are
    /// paused behind unread replies still run, because Redis would have run them on arrival.
    pub fn close_idle(&self) {
        let is_throttled = self.transport.is_write_blocked()
            && self.standalone().is_some_and(|it| it.borrow().status() == Status::Throttled);
        if self.state() == ConnectionState::Ready || is_throttled {
            self.read_ahead.end();
            self.transport.abandon_output();
        }
    }

    pub(crate) fn record_write(&self, shard: ShardId) {
        if !self.has_written_to(shard) {
            self.written_shards.borrow_mut().push(shard);
        }
    }

    pub fn has_written_to(&self, shard: ShardId) -> bool {
        self.written_shards.borrow().contains(&shard)
    }

    pub fn is_sentinel(&self) -> bool {
        matches!(self.origin, Origin::Sentinel(_))
    }

    #[inline]
    pub(crate) fn standalone(&self) -> Option<&RefCell<Client>> {
        match &self.origin {
            Origin::Standalone(state) => Some(state),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn proxy(&self) -> Option<&Proxy> {
        match &self.origin {
            Origin::Proxy(proxy) => Some(proxy),
            _ => None,
        }
    }

    /// Whether it has at least one subscription.
    #[inline]
    pub fn is_subscriber(&self) -> bool {
        // They are borrowed while their confirmations are written.
        self.subscriptions.try_borrow().map_or(true, |subscriptions| subscriptions.is_some())
    }

    pub fn state(&self) -> ConnectionState {
        self.state.get()
    }

    #[inline]
    pub fn is_in_multi(&self) -> bool {
        self.transaction.borrow().is_some()
    }

    /// Returns the memory used by the session, its buffers and its queued transaction.
    pub(crate) fn memory_usage(&self) -> usize {
        let queued = self.transaction.borrow().as_ref().map_or(0, |it| it.allocated_bytes());
        let blocked = match self.state() {
            ConnectionState::Blocked { memory_bytes } => memory_bytes as usize,
            _ => 0,
        };
        let stream = self.replica_link.borrow().as_ref().map_or(0, |link| link.buffer_capacity());
        let buffers = self.input_capacity() + self.transport.output_capacity() + stream;
        let standalone = self.standalone().and_then(|state| state.try_borrow().ok());
        let forwarded = standalone.map_or(0, |state| state.memory_usage())
            + self.proxy().map_or(0, |proxy| proxy.state.borrow().memory_usage());
        size_of::<Self>()
            + buffers
            + queued
            + self.labels.capacity()
            + blocked
            + forwarded
            + self.retained_bytes()
    }

    /// The memory of its subscriptions and watched keys.
    pub(crate) fn retained_bytes(&self) -> usize {
        let subscribed = self
            .subscriptions
            .try_borrow()
            .map_or(0, |it| it.as_ref().map_or(0, |it| it.memory_bytes()));
        subscribed + self.accounting.watch_bytes.get()
    }

    /// Frees the buffered input of a killed connection.
    pub(crate) fn discard_input(&self) {
        self.read_ahead.clear();
        if let Ok(mut input) = self.input.try_borrow_mut() {
            input.bytes = Vec::new();
        }
    }

    /// Puts complete `commands` before the input that has yet to run.
    pub(crate) fn prepend_input(&self, commands: Vec<u8>) {
        let mut input = self.input.borrow_mut();
        input.bytes.splice(..0, commands);
        input.parser = RequestParser::default();
        self.has_pending_commands.set(true);
    }

    /// Bytes allocated for buffered input.
    pub(crate) fn input_capacity(&self) -> usize {
        self.input.try_borrow().map_or(0, |input| size_class(input.bytes.capacity()))
            + self.read_ahead.allocated_bytes()
    }

    /// Returns the number of bytes received but not executed.
    pub fn input_bytes(&self) -> usize {
        // The buffer is borrowed while its commands run.
        self.input.try_borrow().map_or(0, |input| input.bytes.len()) + self.read_ahead.bytes()
    }

    /// Makes the encoded `request` of the asynchronous command the next one to be dispatched.
    pub(crate) fn requeue(&self, request: &[u8]) {
        match self.proxy() {
            Some(proxy) => proxy.state.borrow_mut().keep_commands(request.to_vec().into()),
            None => drop(self.input.borrow_mut().bytes.splice(..0, request.iter().copied())),
        }
    }

    /// Lets the connection run commands again.
    pub(crate) fn unpark(&self) {
        self.state.set(ConnectionState::Ready);
        self.transport.wake_if_stalled();
    }

    /// Frees the output of a connection that is being closed, without waiting for its task.
    pub(crate) fn discard_output(&self) {
        self.transport.discard_output();
        if let Ok(Some(link)) = self.replica_link.try_borrow_mut().as_deref_mut() {
            link.discard_buffer();
        }
    }

    /// Restores the buffer from [`Transport::take_output`]. Output appended in the meantime is
    /// placed after `bytes`.
    #[inline]
    pub(crate) fn put_output(&self, bytes: Vec<u8>) {
        self.transport.put_output(bytes, self.options.protocol.get());
    }

    /// Appends a reply or a push message. Returns false if the output would have exceeded `limit`
    /// bytes, and is incomplete. The caller marks the session as dirty.
    pub(crate) fn append(&self, limit: usize, write: impl FnOnce(&mut Writer<'_>)) -> bool {
        self.transport.append(self.options.protocol.get(), limit, write)
    }

    /// Appends encoded bytes if the session already has an output buffer. Returns `false`
    /// otherwise.
    pub(crate) fn try_append_raw(&self, bytes: &[u8]) -> bool {
        let has_buffer = self.transport.output_capacity() > 0;
        if has_buffer {
            self.append(usize::MAX, |writer| writer.raw(bytes));
        }
        has_buffer
    }

    /// Resets the connection settings for `RESET`. The caller resets the user.
    pub fn reset(&self) {
        self.options.reset();
        self.labels.name.borrow_mut().clear();
    }

    /// Resets per-transaction state after the last command of `EXEC`.
    pub(crate) fn leave_exec(&self) {
        self.in_exec.set(false);
        if let Some(tracking) = &mut *self.tracking.borrow_mut() {
            tracking.has_caching_override = false;
        }
    }
}

/// Applies `CLIENT REPLY`: discards the reply that starts at `reply_start` if the client suppressed
/// it.
#[inline]
pub(crate) fn apply_reply_mode(session: &Session, output: &mut Vec<u8>, reply_start: usize) {
    if !session.options.end_command() {
        output.truncate(reply_start);
    }
}
