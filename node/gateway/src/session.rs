//! One client: who it is, what it selected, what it has yet to receive.
//!
//! A session is state only; the task that reads its socket is in [`crate::connection`]. Whoever has
//! an `Rc<Session>` may append replies to it, kill it, or release it from waiting.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures::future::LocalBoxFuture;
use quoris_engine::{CommandError, Result};
use quoris_resp::{Protocol, RequestParser, Span, Writer};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::blocking::Wait;
use crate::commands::cluster::Copying;
use crate::connection::{Socket, Ticket};
use crate::observe::traces::Parent;
use crate::pubsub::Subscriptions;
use crate::replicas::Link;
use crate::tracking::Track;
use crate::transactions::{Transaction, Watching};
use crate::users::{DEFAULT, User};

/// Bytes that have been sent and are kept in front of those that have not.
const SENT_KEPT: usize = 64 * 1024;

/// Why a connection runs no further commands for now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// It does run them.
    #[default]
    Free,
    /// Its writes are on their way through the log.
    Batch,
    /// Whether this node still leads is being asked.
    Lease,
    /// Its read must see an expiry that the leader has yet to commit.
    Expiry,
    /// Nobody is known to lead its shard.
    Leader,
    /// `CLIENT PAUSE`.
    Paused,
    /// A key that it watches may be changed by what is under way.
    InFlight,
    /// Another client's script runs.
    Script,
    /// A command answers later.
    Later,
    /// It waits for something to appear in a key.
    Blocked,
}

/// Whether a connection goes on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// It does.
    #[default]
    Open,
    /// It closes when its output is out.
    AfterReply,
    /// It closes now.
    Now,
}

/// Which replies a client wants (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// None to the command that asked for it, and none to the next.
    SkipNext,
    /// None to this one.
    Skip,
}

/// What a connection has received and not yet run.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// Bytes from the beginning of the first command that has not run.
    pub(crate) bytes: Vec<u8>,
    /// How far that command was parsed.
    pub(crate) parser: RequestParser,
    /// The arguments found so far.
    pub(crate) spans: Vec<Span>,
}

/// Replies on their way to the client.
#[derive(Debug, Default)]
struct Output {
    bytes: Vec<u8>,
    /// How many of them the kernel has taken.
    sent: usize,
}

/// One client.
pub struct Session {
    /// Its number, never reused.
    pub id: u64,
    /// Where it comes from.
    pub peer: SocketAddr,
    /// Where it connected to.
    pub local: SocketAddr,
    /// When it connected, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The number of its socket in the process; -1 if it has none.
    pub descriptor: Cell<i32>,
    /// It came by TLS.
    pub is_encrypted: Cell<bool>,
    /// The selected database.
    pub db: Cell<u16>,
    /// What it speaks.
    pub protocol: Cell<Protocol>,
    /// `CLIENT SETNAME`; empty for none.
    pub name: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub library_name: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO LIB-VER`.
    pub library_version: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO TRACEPARENT`.
    pub(crate) parent: Cell<Option<Parent>>,
    /// May run commands.
    pub authenticated: Cell<bool>,
    /// The same, and nothing is denied to it: no command has to be checked.
    pub(crate) is_free: Cell<bool>,
    /// Present until the client authenticates for the first time.
    pub(crate) ticket: RefCell<Option<Ticket>>,
    /// Its user is no more: it closes when the command under way has been answered.
    pub(crate) is_dismissed: Cell<bool>,
    /// Who it is; none before the node has greeted it.
    user: RefCell<Option<Rc<User>>>,
    /// Said `READONLY`.
    pub readonly: Cell<bool>,
    /// Said `ASKING`, for the next command.
    pub asking: Cell<bool>,
    /// `CLIENT NO-EVICT`.
    pub no_evict: Cell<bool>,
    /// `CLIENT NO-TOUCH`.
    pub no_touch: Cell<bool>,
    /// `CLIENT REPLY`.
    pub reply_mode: Cell<ReplyMode>,
    /// When it last sent something, in milliseconds since the Unix epoch.
    pub active_ms: Cell<u64>,
    /// The number of the last command in the registry.
    pub last_command: Cell<Option<u16>>,
    /// Commands run.
    pub commands: Cell<u64>,
    /// Bytes received.
    pub bytes_in: Cell<u64>,
    /// Bytes that are being run at the moment, in whosever buffer they are.
    pub(crate) running_bytes: Cell<usize>,
    /// Bytes sent.
    pub bytes_out: Cell<u64>,
    /// The index in the log of its last write.
    pub(crate) last_write: Cell<Option<u64>>,
    pub(crate) hold: Cell<Hold>,
    pub(crate) later: RefCell<Option<LocalBoxFuture<'static, Result>>>,
    /// Ends its wait for followers before the time: with an error, if there is one.
    pub(crate) unblock: Cell<Option<oneshot::Sender<Option<CommandError>>>>,
    /// What it has subscribed to.
    pub(crate) subscriptions: RefCell<Option<Box<Subscriptions>>>,
    /// It has subscribed to something.
    pub(crate) is_subscriber: Cell<bool>,
    /// How it is told of changes to what it caches.
    pub(crate) tracking: RefCell<Option<Box<Track>>>,
    /// What it reads is remembered for that.
    pub(crate) is_remembered: Cell<bool>,
    /// What it has said since `MULTI`.
    pub(crate) transaction: RefCell<Option<Box<Transaction>>>,
    pub(crate) watching: RefCell<Option<Box<Watching>>>,
    /// The backup that it fetches or brings.
    pub(crate) copying: RefCell<Option<Box<Copying>>>,
    /// What is known of it as a replica of another kind.
    pub(crate) link: RefCell<Option<Box<Link>>>,
    /// Whether it waits for a key.
    pub(crate) wait: RefCell<Wait>,
    /// A command of it runs inside `EXEC`, where nothing may wait.
    pub(crate) in_exec: Cell<bool>,
    /// Since when its first command waits for a leader.
    pub(crate) leaderless: Cell<Option<Instant>>,
    /// What has been received may be answered: a majority said so after it had arrived.
    pub(crate) permit: Cell<bool>,
    /// Shard time was committed for this connection, so its next reads need no [`Hold::Expiry`].
    pub(crate) time_committed: Cell<bool>,
    pub(crate) input: RefCell<Input>,
    /// Its input may hold whole commands.
    pub(crate) has_unrun: Cell<bool>,
    pub(crate) soft_limit_since: Cell<Option<Instant>>,
    /// What it occupied when it was last weighed.
    pub(crate) weight: Cell<usize>,
    /// That again if `CLIENT NO-EVICT` held when it was weighed, else nothing.
    pub(crate) kept_weight: Cell<usize>,
    output: RefCell<Output>,
    ending: Cell<Ending>,
    /// In the list of those to be flushed at the end of the turn.
    pub(crate) dirty: Cell<bool>,
    /// The socket did not take everything; the connection's task sends the rest.
    blocked: Cell<bool>,
    /// The task has to be woken when something of the above changes.
    stalled: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    socket: RefCell<Box<dyn Socket>>,
}

impl Session {
    /// A new client on `socket`.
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
            created_ms: now_ms,
            descriptor: Cell::new(-1),
            is_encrypted: Cell::new(false),
            db: Cell::new(0),
            protocol: Cell::default(),
            name: RefCell::default(),
            library_name: RefCell::default(),
            library_version: RefCell::default(),
            parent: Cell::new(None),
            authenticated: Cell::new(false),
            is_free: Cell::new(false),
            ticket: RefCell::default(),
            is_dismissed: Cell::new(false),
            user: RefCell::default(),
            readonly: Cell::new(false),
            asking: Cell::new(false),
            no_evict: Cell::new(false),
            no_touch: Cell::new(false),
            reply_mode: Cell::default(),
            active_ms: Cell::new(now_ms),
            last_command: Cell::new(None),
            commands: Cell::new(0),
            bytes_in: Cell::new(0),
            running_bytes: Cell::new(0),
            bytes_out: Cell::new(0),
            last_write: Cell::new(None),
            hold: Cell::default(),
            later: RefCell::default(),
            unblock: Cell::default(),
            subscriptions: RefCell::default(),
            is_subscriber: Cell::new(false),
            tracking: RefCell::default(),
            is_remembered: Cell::new(false),
            transaction: RefCell::default(),
            watching: RefCell::default(),
            copying: RefCell::default(),
            link: RefCell::default(),
            wait: RefCell::default(),
            in_exec: Cell::new(false),
            leaderless: Cell::new(None),
            permit: Cell::new(false),
            time_committed: Cell::new(false),
            input: RefCell::default(),
            has_unrun: Cell::new(false),
            soft_limit_since: Cell::new(None),
            weight: Cell::new(0),
            kept_weight: Cell::new(0),
            output: RefCell::default(),
            ending: Cell::default(),
            dirty: Cell::new(false),
            blocked: Cell::new(false),
            stalled: Cell::new(false),
            waker: RefCell::default(),
            socket: RefCell::new(socket),
        }
    }

    /// Closes the connection, without sending what is still to be sent.
    pub fn kill(&self) {
        self.ending.set(Ending::Now);
        self.wake();
    }

    /// Closes the connection once its output is out.
    pub fn close_after_reply(&self) {
        if self.ending.get() == Ending::Open {
            self.ending.set(Ending::AfterReply);
        }
    }

    /// Whether the connection goes on.
    pub fn ending(&self) -> Ending {
        self.ending.get()
    }

    /// Why no further command runs.
    pub fn hold(&self) -> Hold {
        self.hold.get()
    }

    /// Whether it has said `MULTI`.
    #[inline]
    pub fn is_in_multi(&self) -> bool {
        self.transaction.borrow().is_some()
    }

    /// Bytes of replies that the kernel has not taken.
    pub fn output_bytes(&self) -> usize {
        let output = self.output.borrow();
        output.bytes.len() - output.sent
    }

    /// Bytes that its own output buffer has room for. Most have none while they are at rest.
    pub fn output_capacity(&self) -> usize {
        self.output.borrow().bytes.capacity()
    }

    /// All that it occupies.
    pub(crate) fn bytes(&self) -> usize {
        let queued = self.transaction.borrow().as_ref().map_or(0, |queued| queued.bytes());
        size_of::<Self>() + self.input_capacity() + self.output_capacity() + queued
    }

    /// Bytes allocated for the input buffer.
    pub(crate) fn input_capacity(&self) -> usize {
        self.input.try_borrow().map_or(0, |input| input.bytes.capacity())
    }

    /// Bytes received that have not run.
    pub fn input_bytes(&self) -> usize {
        // While its commands run, they are not its own buffer's.
        self.input.try_borrow().map_or(0, |input| input.bytes.len())
    }

    /// Lets the connection run commands again.
    pub(crate) fn release(&self) {
        self.hold.set(Hold::Free);
        self.resume();
    }

    /// Wakes the task if it waits for something other than its socket.
    pub(crate) fn resume(&self) {
        if self.stalled.replace(false) {
            self.wake();
        }
    }

    /// The task goes to sleep until [`Session::resume`].
    pub(crate) fn stall(&self) {
        self.stalled.set(true);
    }

    /// Remembers how to wake the connection's task.
    pub(crate) fn remember(&self, cx: &Context<'_>) {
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

    /// Takes the output vector out, to append to it; to be given back with [`Session::put_output`].
    #[inline]
    pub(crate) fn take_output(&self) -> Vec<u8> {
        std::mem::take(&mut self.output.borrow_mut().bytes)
    }

    /// Gives the output vector back. What was appended meanwhile goes behind it.
    #[inline]
    pub(crate) fn put_output(&self, bytes: Vec<u8>) {
        let output = &mut self.output.borrow_mut().bytes;
        let meanwhile = std::mem::replace(output, bytes);
        if !meanwhile.is_empty() {
            output.extend_from_slice(&meanwhile);
        }
    }

    /// Whether the socket has refused a part of the output.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.get()
    }

    /// Sends as much as the socket takes. `Ready(Ok)` when everything is out; the vector is then
    /// returned for reuse. `total` counts the bytes of all sessions.
    pub(crate) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        total: &Cell<u64>,
    ) -> Poll<std::io::Result<Vec<u8>>> {
        let output = &mut *self.output.borrow_mut();
        let mut socket = self.socket.borrow_mut();
        loop {
            let rest = &output.bytes[output.sent..];
            let socket = std::pin::Pin::new(&mut **socket);
            if rest.is_empty() {
                // A socket that encrypts has taken it, and may not have sent it.
                if socket.poll_flush(cx)?.is_pending() {
                    self.blocked.set(true);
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
                    self.blocked.set(true);
                    // A reader that keeps up, but never quite, must not make the vector grow.
                    if output.sent > SENT_KEPT && output.sent > output.bytes.len() / 2 {
                        output.bytes.drain(..output.sent);
                        self.bytes_out.set(self.bytes_out.get() + output.sent as u64);
                        total.set(total.get() + output.sent as u64);
                        output.sent = 0;
                    }
                    return Poll::Pending;
                }
            }
        }
        self.blocked.set(false);
        self.bytes_out.set(self.bytes_out.get() + output.sent as u64);
        total.set(total.get() + output.sent as u64);
        output.sent = 0;
        output.bytes.clear();
        Poll::Ready(Ok(std::mem::take(&mut output.bytes)))
    }

    /// Tells a client that came by TLS that nothing was cut off. Others see that when the socket closes.
    pub(crate) fn hang_up(&self) {
        if self.is_encrypted.get() {
            let mut socket = self.socket.borrow_mut();
            let mut cx = Context::from_waker(Waker::noop());
            // What the socket does not take now is not worth waiting for.
            let _ = std::pin::Pin::new(&mut **socket).poll_shutdown(&mut cx);
        }
    }

    /// Sends with the connection task's own waker, from outside that task.
    pub(crate) fn send(&self, total: &Cell<u64>) -> Poll<std::io::Result<Vec<u8>>> {
        let waker = self.waker.borrow();
        let waker = waker.as_ref().unwrap_or(Waker::noop());
        self.poll_send(&mut Context::from_waker(waker), total)
    }

    /// Reads what has arrived.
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

    /// The last command of a transaction has run.
    pub(crate) fn leave_exec(&self) {
        self.in_exec.set(false);
        if let Some(track) = &mut *self.tracking.borrow_mut() {
            track.is_asked = false;
        }
    }

    /// Appends what has been written already, if there is room without a new vector.
    pub(crate) fn append_raw(&self, bytes: &[u8]) -> bool {
        let output = &mut self.output.borrow_mut().bytes;
        let has_vector = output.capacity() > 0;
        if has_vector {
            output.extend_from_slice(bytes);
        }
        has_vector
    }

    /// Makes the client a user. That may need a password, unless the client is known to have given it.
    pub(crate) fn assume(&self, user: Rc<User>, is_known: bool) {
        self.authenticated.set(is_known || user.admits_all());
        self.is_free.set(self.authenticated.get() && user.is_unlimited());
        *self.user.borrow_mut() = Some(user);
        if self.authenticated.get() {
            self.ticket.take();
        }
    }

    /// Who the client is.
    pub(crate) fn user(&self) -> Option<Rc<User>> {
        self.user.borrow().clone()
    }

    /// The name of that.
    pub(crate) fn user_name(&self) -> Vec<u8> {
        self.user.borrow().as_ref().map_or_else(|| DEFAULT.to_vec(), |user| user.name.clone())
    }

    /// Back to the state of a new connection, as `RESET` does. Who the client is has been decided.
    pub(crate) fn reset(&self) {
        self.db.set(0);
        self.protocol.set(Protocol::Resp2);
        self.name.borrow_mut().clear();
        for flag in [&self.readonly, &self.asking, &self.no_evict, &self.no_touch] {
            flag.set(false);
        }
        self.reply_mode.set(ReplyMode::On);
    }
}
