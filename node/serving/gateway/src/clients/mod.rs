//! The connected clients, the delivery of their output, and the limits on their memory.

mod limits;
mod output;
pub(crate) mod parking;
mod requests;
pub(crate) mod tasks;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_config::Config;
use quoris_env::{SizeLimits, next_tick};
use quoris_shard_api::Memory;
use tokio::sync::Semaphore;

pub use self::limits::HeldMemory;
pub(crate) use self::limits::LARGE_OUTPUT_BYTES;
use self::output::Flusher;
use crate::session::unauthenticated::Unauthenticated;
use crate::session::{MemoryUsage, Session};
use crate::telemetry::stats::Stats;

/// A pipeline pauses after producing this many bytes of output, until they are sent.
pub(crate) const OUTPUT_PAUSE_BYTES: usize = 1 << 20;

const AUTHENTICATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// All clients of a node, ordered by ID.
pub struct Clients {
    config: Rc<RefCell<Config>>,
    stats: Rc<Stats>,
    memory: Rc<dyn Memory>,
    pub limits: SizeLimits,
    pub(crate) unauthenticated: Unauthenticated,
    pub(crate) flusher: Flusher,
    /// The unreserved bytes for the replies to commands that are split among shards.
    pub(crate) partial_replies: Arc<Semaphore>,
    buffer_pool: RefCell<Vec<Vec<u8>>>,
    by_id: RefCell<BTreeMap<u64, Rc<Session>>>,
    /// The sessions of clients that other gateways hold. They do not count as clients.
    proxies: RefCell<BTreeMap<u64, Rc<Session>>>,
    /// How many of the clients use the Sentinel port.
    sentinel_count: Cell<usize>,
    /// The number of clients that the file descriptors allowed at the last new connection.
    pub(crate) capacity: Cell<usize>,
    last_id: Cell<u64>,
    memory_bytes: Cell<usize>,
    /// Memory used by `CLIENT NO-EVICT` clients, and [held](Clients::hold) by requests.
    no_evict_bytes: Cell<usize>,
    /// The client that [`Clients::admits_input`] lets continue, and since when.
    input_permit: Cell<Option<(u64, tokio::time::Instant)>>,
}

impl Clients {
    pub(crate) fn new(
        config: Rc<RefCell<Config>>,
        stats: Rc<Stats>,
        memory: Rc<dyn Memory>,
        limits: SizeLimits,
    ) -> Self {
        Clients {
            config,
            unauthenticated: Unauthenticated::new(Rc::clone(&stats)),
            stats,
            memory,
            limits,
            flusher: Flusher::default(),
            partial_replies: Arc::new(Semaphore::new(limits.buffers.partial_reply_bytes)),
            buffer_pool: RefCell::default(),
            by_id: RefCell::default(),
            proxies: RefCell::default(),
            sentinel_count: Cell::default(),
            capacity: Cell::new(usize::MAX),
            last_id: Cell::default(),
            memory_bytes: Cell::default(),
            no_evict_bytes: Cell::default(),
            input_permit: Cell::default(),
        }
    }

    /// `maxclients`, or less if the file descriptors do not suffice.
    pub fn limit(&self) -> usize {
        self.config.borrow().maxclients().min(self.capacity.get())
    }

    /// The [limit](Clients::limit) minus the number of authenticated clients.
    pub fn free_slots(&self) -> usize {
        let authenticated = self.len() - self.unauthenticated.session_count();
        self.limit().saturating_sub(authenticated)
    }

    /// Enforces `authentication-timeout` until it is dropped.
    pub(crate) async fn enforce_authentication_timeout(self: Rc<Self>) {
        loop {
            next_tick(AUTHENTICATION_CHECK_INTERVAL).await;
            let Some(timeout) = self.config.borrow().authentication_timeout() else { continue };
            self.unauthenticated.close_expired(timeout);
        }
    }

    /// Starts the client IDs at a random number below 2^52, so that they differ from those of other
    /// nodes and earlier processes, and stay exact as floating-point numbers.
    pub(crate) fn randomize_ids(&self, seed: u64) {
        self.last_id.set(seed >> 12);
    }

    /// Allocates a client ID.
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    pub(crate) fn insert(&self, session: &Rc<Session>) {
        self.sentinel_count.update(|count| count + usize::from(session.is_sentinel()));
        self.table_of(session).borrow_mut().insert(session.id, Rc::clone(session));
    }

    pub(crate) fn remove(&self, session: &Session) {
        self.sentinel_count.update(|count| count - usize::from(session.is_sentinel()));
        self.table_of(session).borrow_mut().remove(&session.id);
        session.accounting.release_reply();
        self.set_memory_usage(session, 0);
    }

    pub(crate) fn sentinel_count(&self) -> usize {
        self.sentinel_count.get()
    }

    fn table_of(&self, session: &Session) -> &RefCell<BTreeMap<u64, Rc<Session>>> {
        if session.proxy().is_some() { &self.proxies } else { &self.by_id }
    }

    /// The number of clients of gateways, this one included, that are represented by a proxy.
    pub fn proxy_count(&self) -> usize {
        self.proxies.borrow().len()
    }

    /// Like [`Clients::get`], but also finds a proxy.
    pub(crate) fn get_any(&self, id: u64) -> Option<Rc<Session>> {
        self.get(id).or_else(|| self.proxies.borrow().get(&id).cloned())
    }

    /// Like [`Clients::list`], followed by the proxies.
    pub(crate) fn list_all(&self) -> Vec<Rc<Session>> {
        self.by_id.borrow().values().chain(self.proxies.borrow().values()).cloned().collect()
    }

    /// Records that `session` now uses `bytes` of memory.
    pub(crate) fn set_memory_usage(&self, session: &Session, bytes: usize) {
        let no_evict_bytes = if session.options.no_evict.get() { bytes } else { 0 };
        let previous = session.accounting.replace_usage(MemoryUsage { bytes, no_evict_bytes });
        self.memory_bytes.update(|total| total - previous.bytes + bytes);
        self.memory.note_allocation(bytes.abs_diff(previous.bytes));
        self.no_evict_bytes.update(|total| total - previous.no_evict_bytes + no_evict_bytes);
    }

    /// Returns the total memory usage of all clients.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes.get()
    }

    /// The memory that evicting clients could free.
    fn evictable_bytes(&self) -> usize {
        self.memory_bytes.get() - self.no_evict_bytes.get()
    }

    pub fn len(&self) -> usize {
        self.by_id.borrow().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, id: u64) -> Option<Rc<Session>> {
        self.by_id.borrow().get(&id).cloned()
    }

    /// Returns a snapshot of all sessions.
    pub fn list(&self) -> Vec<Rc<Session>> {
        self.by_id.borrow().values().cloned().collect()
    }
}
