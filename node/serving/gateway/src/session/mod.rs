//! Per-client state: identity, connection settings, and input and output buffers.
//!
//! A session holds only state; the task that reads its socket is in [`crate::connection`]. Any
//! holder of an `Rc<Session>` may append replies, kill the connection or unpark it.
//!
//! A session is *parked* while it may not run further commands (see [`ConnectionState`]). The flusher is
//! the task that sends the output of all sessions once per event loop iteration.

mod accounting;
mod activity;
mod auth;
mod input;
mod multi;
mod notes;
mod options;
mod parking;
mod pipeline;
mod proxy;
mod read_ahead;
mod replica_link;
mod request_timer;
mod subscriptions;
mod tracking;
mod transport;
pub(crate) mod unauthenticated;
mod wait;
mod writes;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use quoris_forwarding::gateway::{Client, Status};
use quoris_resp::Writer;

use self::accounting::Accounting;
pub(crate) use self::accounting::MemoryUsage;
pub use self::activity::Activity;
pub use self::auth::Auth;
use self::input::Input;
pub(crate) use self::input::ParseState;
pub use self::multi::Multi;
pub use self::notes::{Note, Notes, Retention};
pub use self::options::{ClientLabels, ClientOptions, ReplyMode};
pub use self::parking::ConnectionState;
use self::parking::Parking;
use self::pipeline::Pipeline;
pub use self::proxy::Proxy;
use self::read_ahead::ReadAhead;
pub use self::replica_link::{ReplicaLink, ReplicaState};
use self::request_timer::RequestTimer;
pub(crate) use self::subscriptions::{Confirmation, retained_name_bytes};
pub use self::subscriptions::{Kind, Subscriptions};
pub use self::tracking::{ClientTracking, Mode, Options, TrackingSwitch};
pub(crate) use self::transport::HoldReason;
pub use self::transport::{CloseState, Transport};
pub use self::wait::Wait;
pub(crate) use self::wait::{Keeps, Round, Wakeup};
pub use self::writes::Writes;
use crate::net::socket::Socket;
use crate::routing::Addressing;

/// Size of the read buffer that all connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;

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
    pub(crate) request_timer: RequestTimer,
    pub(crate) accounting: Accounting,
    pub writes: Writes,
    parking: Parking,
    pub notes: Notes,
    pub(crate) pipeline: Pipeline,
    /// `None` unless it has at least one subscription.
    pub(crate) subscriptions: RefCell<Option<Box<Subscriptions>>>,
    pub tracking: TrackingSwitch,
    pub multi: Multi,
    /// Replication state if the client is a Redis replica.
    pub replica_link: RefCell<Option<Box<ReplicaLink>>>,
    pub(crate) input: Input,
    /// The input that follows `input`.
    pub(crate) read_ahead: ReadAhead,
}

impl Session {
    pub(crate) fn new(
        id: u64,
        socket: Box<dyn Socket>,
        endpoint: Endpoint,
        origin: Origin,
        now_ms: u64,
    ) -> Self {
        Session {
            id,
            endpoint,
            origin,
            transport: Transport::new(socket),
            auth: Auth::default(),
            options: ClientOptions::default(),
            labels: ClientLabels::default(),
            activity: Activity::new(now_ms),
            request_timer: RequestTimer::default(),
            accounting: Accounting::default(),
            writes: Writes::default(),
            parking: Parking::default(),
            notes: Notes::default(),
            pipeline: Pipeline::default(),
            subscriptions: RefCell::default(),
            tracking: TrackingSwitch::default(),
            multi: Multi::default(),
            replica_link: RefCell::default(),
            input: Input::default(),
            read_ahead: ReadAhead::default(),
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

    /// Whether the client has closed its side of the connection. It may still read replies.
    pub fn has_input_ended(&self) -> bool {
        self.read_ahead.has_ended()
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

    #[inline]
    pub fn is_in_multi(&self) -> bool {
        self.multi.is_queuing()
    }

    /// Returns the memory used by the session, its buffers and its queued transaction.
    pub(crate) fn memory_usage(&self) -> usize {
        let queued = self.multi.queued().map_or(0, |it| it.allocated_bytes());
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
        subscribed + self.accounting.watch_bytes()
    }

    /// Frees the buffered input of a killed connection.
    pub(crate) fn discard_input(&self) {
        self.read_ahead.clear();
        self.input.discard();
    }

    /// Bytes allocated for buffered input.
    pub(crate) fn input_capacity(&self) -> usize {
        self.input.allocated_bytes() + self.read_ahead.allocated_bytes()
    }

    /// Returns the number of bytes received but not executed.
    pub fn input_bytes(&self) -> usize {
        self.input.len() + self.read_ahead.bytes()
    }

    /// Makes the encoded `request` of the asynchronous command the next one to be dispatched.
    pub(crate) fn requeue(&self, request: &[u8]) {
        match self.proxy() {
            Some(proxy) => proxy.state.borrow_mut().keep_commands(request.to_vec().into()),
            None => self.input.prepend(request),
        }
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
        self.multi.set_executing(false);
        if let Some(mut tracking) = self.tracking.settings_mut() {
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
