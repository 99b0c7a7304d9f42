//! Limits on client memory: `maxmemory-clients` and the query and output buffer limits.
//!
//! A client's memory usage is updated after its task runs and whenever it leaves output unread. The
//! total is therefore always current without scanning idle clients. The limits per client do not
//! bound that total, so the largest clients are also evicted before they fill the process, and when
//! another client has waited too long for their memory.

use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

use quoris_config::ClientClass;
use quoris_engine::{Args, CommandError, Result, error};
use tokio::time::Instant;
use tracing::warn;

use super::Clients;
use crate::session::{
    CloseState, ConnectionState, READ_BUFFER_BYTES, Session, retained_name_bytes,
};

/// Lower bound for `maxmemory-clients`; a smaller limit would evict every client.
const CLIENT_MEMORY_LIMIT_MIN: u64 = 128 << 10;

/// Clients may use this many times the headroom that they leave, so they never cause `-OOM` alone.
const CLIENT_BYTES_PER_HEADROOM: usize = 3;

/// A request that does not fit waits if other clients use more than this fraction of the headroom.
const CONTENTION_DIVISOR: usize = 4;

/// While memory is short, a client has this long to complete a large request before the next may
/// continue.
const INPUT_PERMIT_TIMEOUT: Duration = Duration::from_millis(100);

/// A smaller output buffer is counted only when its connection's task runs.
pub(crate) const LARGE_OUTPUT_BYTES: usize = 16 << 10;

/// A waiting request may always hold this much, as its connection's buffers do.
const SMALL_HELD_BYTES: usize = 64 << 10;

const TOO_MUCH_HELD: CommandError = CommandError::fixed(
    "OOM the request does not fit into the memory for clients; make it smaller, or send fewer at once",
);

/// Memory of a waiting request, which counts as client memory until this is dropped.
pub struct HeldMemory {
    clients: Rc<Clients>,
    bytes: usize,
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.clients.memory_bytes.update(|total| total - self.bytes);
        self.clients.no_evict_bytes.update(|total| total - self.bytes);
    }
}

impl Clients {
    /// Counts the memory that a request holds while it waits. Closing its client would not free that,
    /// so large requests leave most of the budget to the other clients.
    ///
    /// # Errors
    /// `-OOM` if clients already use too much.
    pub fn hold(self: &Rc<Self>, bytes: usize) -> Result<HeldMemory> {
        self.memory.note_allocation(bytes);
        let used = self.memory_bytes() + bytes;
        let available = used.saturating_add(self.memory.headroom() as usize);
        let limit = self.client_memory_limit().unwrap_or(usize::MAX).min(available / 2);
        if bytes > SMALL_HELD_BYTES && used > limit / 2 {
            return Err(TOO_MUCH_HELD);
        }
        self.memory_bytes.set(used);
        self.no_evict_bytes.update(|total| total + bytes);
        Ok(HeldMemory { clients: Rc::clone(self), bytes })
    }

    /// Records the client's current memory usage and evicts the largest clients if the total
    /// exceeds the limit.
    pub(crate) fn update_client_memory(&self, session: &Session) {
        if !session.auth.is_authenticated() {
            self.unauthenticated.enforce_limits(session);
        }
        let bytes = if session.transport.close_state() == CloseState::Now {
            0
        } else {
            session.memory_usage()
        };
        self.set_memory_usage(session, bytes);
        self.evict_clients();
    }

    /// Closes the biggest clients, unauthenticated ones first, until their total is within
    /// `maxmemory-clients` and the memory of the process.
    pub fn evict_clients(&self) {
        let configured = self.client_memory_limit().unwrap_or(usize::MAX);
        let limit = configured.min(self.budget_bytes());
        if self.memory_bytes() > limit && self.evictable_bytes() > 0 {
            self.evict_largest(limit, None);
        }
    }

    /// The memory that all clients together may use: most of what the other classes leave free.
    fn budget_bytes(&self) -> usize {
        let (used, bytes_min) = (self.memory_bytes(), self.limits.buffers.client_bytes_min);
        if used <= bytes_min {
            return bytes_min;
        }
        let available = used.saturating_add(self.memory.headroom() as usize);
        (available / (CLIENT_BYTES_PER_HEADROOM + 1) * CLIENT_BYTES_PER_HEADROOM).max(bytes_min)
    }

    /// Whether a reply of `bytes` may be assembled without a reservation. Large replies leave room for
    /// smaller ones, and all leave room for their remaining parts.
    pub(crate) fn admits_partial_reply(&self, bytes: usize) -> bool {
        let used = self.memory_bytes();
        let available = used.saturating_add(self.memory.headroom() as usize);
        let budget = available.min(self.client_memory_limit().unwrap_or(usize::MAX));
        used + 2 * bytes <= (budget / 3).min(4 * self.limits.buffers.partial_reply_bytes)
    }

    /// Whether memory is short because of unread replies, and `incoming_bytes` of replies that are
    /// arriving from another node.
    pub(crate) fn is_filled_with_output(&self, incoming_bytes: usize) -> bool {
        let available = self.memory_bytes().saturating_add(self.memory.headroom() as usize);
        let limit = self.client_memory_limit().unwrap_or(usize::MAX).min(available / 2);
        let unread =
            || self.by_id.borrow().values().map(|it| it.transport.output_capacity()).sum::<usize>();
        self.memory_bytes() + incoming_bytes > limit / 2 && unread() + incoming_bytes > limit / 8
    }

    /// Whether more of a large, incomplete request may be read. Once clients use a third of their
    /// budget, one at a time may continue, so that TCP slows the others down.
    pub(crate) fn admits_input(&self, session: &Session) -> bool {
        let bytes = self.memory_bytes();
        if bytes <= self.limits.buffers.client_bytes_min || bytes <= self.budget_bytes() / 3 {
            return true;
        }
        let is_in_use = |(holder, since): &(u64, Instant)| {
            since.elapsed() < INPUT_PERMIT_TIMEOUT
                && self
                    .get(*holder)
                    .is_some_and(|it| it.accounting.memory_bytes() >= READ_BUFFER_BYTES)
        };
        let permit =
            self.input_permit.get().filter(is_in_use).unwrap_or((session.id, Instant::now()));
        self.input_permit.set(Some(permit));
        permit.0 == session.id
    }

    /// Whether clients other than `session` hold so much memory that a request that does not fit now
    /// may fit once they have released it.
    pub(crate) fn is_contended(&self, session: &Session) -> bool {
        self.contended_bytes(session) > 0
    }

    /// Closes the largest other clients until memory is no longer contended.
    pub(crate) fn end_contention(&self, session: &Session) {
        self.evict_largest(self.memory_bytes() - self.contended_bytes(session), Some(session));
    }

    fn contended_bytes(&self, session: &Session) -> usize {
        let own = session.accounting.evictable_bytes();
        let others = self.evictable_bytes() - own;
        let available = others.saturating_add(self.memory.headroom() as usize);
        others.saturating_sub(
            (available / (CONTENTION_DIVISOR + 1)).max(self.limits.buffers.client_bytes_min),
        )
    }

    /// Allocates a buffer for a request or replies of `session` that another node is sending, and that
    /// therefore cannot wait. Closes that client instead if they do not fit.
    pub(crate) fn allocate(&self, session: &Session, bytes: usize) -> Option<Vec<u8>> {
        if bytes > self.memory.output_bytes_max() {
            self.end_contention(session);
        }
        let buffer = self.try_allocate(bytes);
        if buffer.is_none() {
            self.evict_for_oversized_reply(session, bytes);
        }
        buffer
    }

    /// Admits a copy of a client's bytes, which the caller must make at once. Every copy that can be
    /// large needs this, [`Clients::make_room`], or a [`Writer`](quoris_resp::Writer) with a limit.
    pub fn admit_copy(&self, bytes: usize) -> bool {
        let fits = bytes <= self.memory.output_bytes_max();
        self.memory.note_allocation(if fits { bytes } else { 0 });
        fits
    }

    /// Returns an empty buffer of this capacity if it is [admitted](Clients::admit_copy).
    pub(crate) fn try_allocate(&self, bytes: usize) -> Option<Vec<u8>> {
        let mut buffer = Vec::new();
        self.try_reserve(&mut buffer, bytes).then_some(buffer)
    }

    /// Ensures capacity for `bytes` more in `buffer`, if that is [admitted](Clients::admit_copy).
    pub(crate) fn try_reserve(&self, buffer: &mut Vec<u8>, bytes: usize) -> bool {
        let (needed, doubled) = (buffer.len() + bytes, 2 * buffer.capacity());
        needed <= buffer.capacity() || {
            let capacity = needed.max(doubled.min(self.memory.output_bytes_max()));
            self.admit_copy(capacity) && buffer.try_reserve_exact(capacity - buffer.len()).is_ok()
        }
    }

    /// Closes the largest clients until `bytes` are free, for a copy that cannot be refused because
    /// its request was admitted before those clients took the memory.
    #[cold]
    pub fn make_room(&self, bytes: usize, spared: Option<&Session>) {
        self.memory.note_allocation(usize::MAX);
        while self.memory.headroom() < bytes as u64 {
            let used = self.memory_bytes();
            self.evict_largest((used - used / 4).max(self.limits.buffers.client_bytes_min), spared);
            if self.memory_bytes() >= used {
                break;
            }
        }
        self.memory.note_allocation(bytes);
    }

    #[cold]
    fn evict_largest(&self, limit: usize, spared: Option<&Session>) {
        let mut clients = self.list_all();
        clients.retain(|client| {
            !client.options.no_evict.get() && spared.is_none_or(|it| it.id != client.id)
        });
        clients.sort_unstable_by_key(|client| {
            // Closing a client with a write in flight would leave its outcome unknown.
            let divisor = if client.state() == ConnectionState::Batch { 4 } else { 1 };
            (client.auth.is_authenticated(), Reverse(client.accounting.memory_bytes() / divisor))
        });
        for client in clients {
            if self.memory_bytes() <= limit {
                return;
            }
            self.evict_client(&client, client.accounting.memory_bytes());
        }
    }

    fn evict_client(&self, client: &Session, bytes: usize) {
        if client.auth.is_authenticated() || self.unauthenticated.may_warn(Instant::now()) {
            warn!(
                client = client.id,
                bytes, "closing a client over maxmemory-clients or the available memory"
            );
        }
        self.stats.evicted_clients.set(self.stats.evicted_clients.get() + 1);
        client.transport.kill();
        // Other clients may run before its task does, so the memory must be free now.
        client.discard_input();
        client.discard_output();
        self.set_memory_usage(client, 0);
    }

    /// Closes a client whose output exceeds a limit while more replies are still being produced,
    /// and discards its output. A short pipeline can request a large value thousands of times.
    pub(crate) fn check_output(&self, client: &Session, output: &mut Vec<u8>) {
        let bytes = output.len();
        if client.transport.close_state() != CloseState::Now {
            self.enforce_output_limit(client, bytes);
        }
        let exceeds_limit = || {
            bytes > self.memory.output_bytes_max()
                || !client.options.no_evict.get()
                    && self.client_memory_limit().is_some_and(|limit| bytes > limit)
        };
        if client.transport.close_state() != CloseState::Now && exceeds_limit() {
            self.evict_client(client, bytes);
        }
        if client.transport.close_state() == CloseState::Now {
            *output = Vec::new();
        }
    }

    /// Closes a client for which the reply to a write did not fit into memory. Its output buffer
    /// already held `buffered_bytes`.
    #[cold]
    pub(crate) fn evict_for_oversized_reply(&self, client: &Session, buffered_bytes: usize) {
        if client.transport.close_state() != CloseState::Now {
            self.evict_client(client, buffered_bytes);
        }
    }

    /// Counts an output buffer of `capacity` bytes that was appended to outside the client's own
    /// task. One command can copy its data to thousands of subscribers, monitors, blocked clients
    /// or replicas before any of it is sent.
    #[inline]
    pub fn count_output(&self, session: &Session, capacity: usize) {
        if capacity > LARGE_OUTPUT_BYTES && capacity > session.accounting.memory_bytes() {
            self.count_output_growth(session, capacity);
        }
    }

    #[cold]
    fn count_output_growth(&self, session: &Session, capacity: usize) {
        if session.transport.close_state() == CloseState::Now {
            return session.discard_output();
        }
        self.set_memory_usage(session, capacity);
        if capacity / 2 > self.memory.output_bytes_max() {
            // One command can append to a client many times, and the buffer could not double again.
            self.evict_client(session, capacity);
        } else if self.memory_bytes() > self.budget_bytes() {
            self.evict_clients();
        }
    }

    /// Admits a command that keeps its arguments for as long as the client is connected, such as
    /// `WATCH`.
    ///
    /// # Errors
    /// `-OOM` if the process has too little memory left.
    pub fn admit_client_state(&self, session: &Session, args: &Args<'_>) -> Result {
        let bytes: usize = args.from(1).map(retained_name_bytes).sum();
        self.memory.note_allocation(bytes);
        let fits = (session.retained_bytes() + bytes) as u64 <= self.memory.headroom() / 2;
        if fits { Ok(()) } else { Err(error::OUT_OF_MEMORY) }
    }

    /// Closes the client if `bytes` of unsent output exceed its `client-output-buffer-limit`.
    pub fn enforce_output_limit(&self, session: &Session, bytes: usize) {
        if self.exceeds_output_limit(session, bytes as u64) {
            let client = session.id;
            tracing::warn!(client, bytes, "closing a client over its output buffer limit");
            let closed = &self.stats.output_limit_disconnects;
            closed.set(closed.get() + 1);
            session.transport.kill();
        }
    }

    /// Checks the hard and soft output buffer limits, and tracks since when the soft limit is exceeded.
    fn exceeds_output_limit(&self, session: &Session, bytes: u64) -> bool {
        let class = if session.replica_link.borrow().is_some() {
            ClientClass::Replica
        } else if session.is_subscriber() {
            ClientClass::PubSub
        } else {
            ClientClass::Normal
        };
        let limit = self.config.borrow().client_output_buffer_limit().for_class(class);
        if limit.hard_bytes > 0 && bytes > limit.hard_bytes {
            return true;
        }
        if limit.soft_bytes == 0 || bytes <= limit.soft_bytes {
            session.accounting.reset_soft_limit();
            return false;
        }
        session.accounting.exceed_soft_limit(Instant::now())
            > Duration::from_secs(limit.soft_seconds)
    }

    pub(crate) fn close_on_query_buffer_limit(&self, session: &Session) {
        tracing::warn!(client = session.id, "closing a client over its query buffer limit");
        self.stats.query_limit_disconnects.set(self.stats.query_limit_disconnects.get() + 1);
        session.transport.kill();
    }

    /// Returns the size limit for one output buffer.
    pub(crate) fn output_bytes_max(&self) -> usize {
        self.memory.output_bytes_max()
    }

    /// Whether all clients together are so far below their limits that commands may run for a client
    /// that has yet to read its earlier replies.
    pub(crate) fn has_spare_memory(&self) -> bool {
        self.memory_bytes() < self.output_budget_bytes() / 4
    }

    /// Whether a client may take about 1.5 MiB for a pipeline to a distant leader.
    pub(crate) fn admits_long_pipeline(&self) -> bool {
        self.has_spare_memory() && self.output_budget_bytes() >= 16 << 20
    }

    pub(crate) fn output_budget_bytes(&self) -> usize {
        self.client_memory_limit().unwrap_or(usize::MAX).min(self.output_bytes_max())
    }

    /// The memory that the buffers of the admin port may use together.
    pub fn admin_budget_bytes(&self) -> usize {
        let available = self.memory.request_bytes_max().max(self.limits.buffers.client_bytes_min);
        self.client_memory_limit().unwrap_or(usize::MAX).min(available)
    }

    /// Returns the size limit for an incomplete request or a queued transaction.
    pub(crate) fn query_bytes_max(&self) -> usize {
        self.config.borrow().client_query_buffer_limit().min(self.memory.request_bytes_max())
    }

    /// `maxmemory-clients` in bytes. A negative setting is a percentage of `maxmemory`.
    fn client_memory_limit(&self) -> Option<usize> {
        let config = self.config.borrow();
        let limit = match config.maxmemory_clients() {
            0 => return None,
            bytes @ 1.. => bytes as u64,
            percent if config.maxmemory() > 0 => {
                (config.maxmemory() as f64 * -percent as f64 / 100.0) as u64
            }
            _ => return None,
        };
        Some(limit.max(CLIENT_MEMORY_LIMIT_MIN) as usize)
    }
}
