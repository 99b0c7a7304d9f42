//! Limits on client connections that have never authenticated, including TLS handshakes.
//!
//! | resource | limit |
//! |---|---|
//! | client slots | Only those that authenticated clients leave free, plus a small reserve. A new connection evicts an old one: see [`EvictionQueue`]. |
//! | time | `authentication-timeout`, counted from the accept. Traffic does not extend it. |
//! | input | [`UNCHARGED_BYTES`] each and [`CHARGED_BYTES_MAX`] together. |
//! | output | A connection that does not read its replies is closed. |
//!
//! Closed connections are counted in `rejected_connections` and logged at debug level only, so that
//! a flood cannot fill the log either.

mod eviction_queue;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::AbortHandle;
use tokio::time::Instant;

pub use self::eviction_queue::EvictionQueue;
use crate::session::Session;
use crate::telemetry::stats::Stats;

/// Buffered input per connection that is not charged to the shared limit: enough for a typical
/// `AUTH` or TLS handshake.
const UNCHARGED_BYTES: usize = 4 << 10;
/// Limit on the buffered input beyond [`UNCHARGED_BYTES`], summed over all connections.
const CHARGED_BYTES_MAX: usize = 4 << 20;
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The unauthenticated connections of one node.
pub(crate) struct Unauthenticated {
    stats: Rc<Stats>,
    table: Rc<RefCell<Table>>,
    last_warning: Cell<Option<Instant>>,
}

#[derive(Default)]
struct Table {
    queue: EvictionQueue<Entry>,
    /// Bytes beyond [`UNCHARGED_BYTES`] by connection ID; no entry for zero.
    charges: BTreeMap<u64, usize>,
    charged_bytes: usize,
    /// Sessions that hold an [`UnauthenticatedGuard`]. Includes evicted sessions until their tasks
    /// have ended.
    session_count: usize,
}

struct Entry {
    accepted_at: Instant,
    close_handle: CloseHandle,
}

/// The means to close a connection.
pub(crate) enum CloseHandle {
    Handshake(AbortHandle),
    Session(Weak<Session>),
}

/// Subjects a connection to the limits until it is dropped.
pub struct UnauthenticatedGuard {
    table: Rc<RefCell<Table>>,
    id: u64,
    is_session: bool,
    /// Encrypted bytes received since the TLS handshake, if there was one.
    pub(crate) tls_received: Option<Rc<Cell<usize>>>,
}

impl Table {
    fn set_charge(&mut self, id: u64, bytes: usize) {
        self.charged_bytes -= self.charges.remove(&id).unwrap_or(0);
        if bytes > 0 && self.queue.get_mut(id).is_some() {
            self.charges.insert(id, bytes);
            self.charged_bytes += bytes;
        }
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.set_charge(id, 0);
        self.queue.remove(id)
    }
}

impl Unauthenticated {
    pub(crate) fn new(stats: Rc<Stats>) -> Self {
        Unauthenticated { stats, table: Rc::default(), last_warning: Cell::default() }
    }

    pub(crate) fn register(&self, peer: IpAddr, close_handle: CloseHandle) -> UnauthenticatedGuard {
        let is_session = matches!(close_handle, CloseHandle::Session(_));
        let mut table = self.table.borrow_mut();
        table.session_count += usize::from(is_session);
        let id = table.queue.insert(peer, Entry { accepted_at: Instant::now(), close_handle });
        UnauthenticatedGuard { table: Rc::clone(&self.table), id, is_session, tls_received: None }
    }

    /// Rate limit for warnings that any peer can trigger. True at most once a minute.
    pub(crate) fn may_warn(&self, now: Instant) -> bool {
        let is_due = self.last_warning.get().is_none_or(|last| now >= last + WARNING_INTERVAL);
        if is_due {
            self.last_warning.set(Some(now));
        }
        is_due
    }
}

impl UnauthenticatedGuard {
    /// Passes the guard of a finished handshake to its session, which inherits the deadline.
    pub(crate) fn transfer(mut self, session: &Rc<Session>) -> Self {
        let mut table = self.table.borrow_mut();
        match table.queue.get_mut(self.id) {
            Some(entry) => entry.close_handle = CloseHandle::Session(Rc::downgrade(session)),
            None => session.transport.kill(),
        }
        table.session_count += 1;
        drop(table);
        self.is_session = true;
        self
    }
}

impl Drop for UnauthenticatedGuard {
    fn drop(&mut self) {
        let mut table = self.table.borrow_mut();
        table.session_count -= usize::from(self.is_session);
        table.remove(self.id);
    }
}

impl Unauthenticated {
    /// The number of sessions that have never authenticated.
    pub(crate) fn session_count(&self) -> usize {
        self.table.borrow().session_count
    }

    /// Evicts connections until at most `limit` remain. Returns whether there were more.
    pub(crate) fn evict_beyond(&self, limit: usize) -> bool {
        self.close("too many connections", |table| table.queue.victim(limit))
    }

    /// Closes the connections that were accepted at least `timeout` ago.
    pub(crate) fn close_expired(&self, timeout: Duration) {
        self.close("authentication timeout", |table| {
            let (id, oldest) = table.queue.oldest()?;
            (oldest.accepted_at.elapsed() >= timeout).then_some(id)
        });
    }

    /// Records that a connection buffers `bytes` of input, and enforces [`CHARGED_BYTES_MAX`].
    pub(crate) fn charge(&self, guard: &UnauthenticatedGuard, bytes: usize) {
        guard.table.borrow_mut().set_charge(guard.id, bytes.saturating_sub(UNCHARGED_BYTES));
        self.close("too much buffered input", |table| {
            let (oldest, _) = table.charges.first_key_value()?;
            (table.charged_bytes > CHARGED_BYTES_MAX).then_some(*oldest)
        });
    }

    /// Enforces the input and output limits if `session` has never authenticated.
    #[cold]
    pub(crate) fn enforce_limits(&self, session: &Session) {
        let Some(guard) = &*session.auth.guard.borrow() else { return };
        if session.transport.is_write_blocked() {
            let is_open = |table: &mut Table| table.queue.get_mut(guard.id).map(|_| guard.id);
            self.close("replies are not read", is_open);
        } else {
            let encrypted = guard.tls_received.as_deref().map_or(0, Cell::get);
            self.charge(guard, session.input_capacity().max(encrypted));
        }
    }

    /// Closes connections for as long as `select` names one. Returns whether it named any.
    fn close(&self, reason: &str, select: impl Fn(&mut Table) -> Option<u64>) -> bool {
        let next = || {
            let mut table = self.table.borrow_mut();
            let id = select(&mut table)?;
            table.remove(id)
        };
        let rejected = &self.stats.connections_rejected;
        let rejected_before = rejected.get();
        while let Some(entry) = next() {
            tracing::debug!(reason, "closed an unauthenticated connection");
            rejected.set(rejected.get() + 1);
            match entry.close_handle {
                CloseHandle::Handshake(handshake) => handshake.abort(),
                CloseHandle::Session(session) => {
                    session.upgrade().iter().for_each(|client| client.transport.kill())
                }
            }
        }
        rejected.get() > rejected_before
    }
}
