//! Connection limits of the admin port.
//!
//! The listener always accepts, so probes are answered during a flood: when it is full, it closes
//! an unauthenticated connection instead (see [`EvictionQueue`]). A connection with a valid
//! dashboard session is exempt from eviction and counts against a separate limit.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use quoris_gateway::EvictionQueue;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The inbound connections of all admin listeners of the process.
pub(crate) struct Connections {
    unauthenticated: Mutex<EvictionQueue<Arc<Notify>>>,
    unauthenticated_max: usize,
    authenticated: Arc<Semaphore>,
}

/// A registered connection. It counts against the limit until it is dropped.
pub(crate) struct Connection {
    connections: Arc<Connections>,
    id: u64,
    evicted: Arc<Notify>,
    permit: OnceLock<OwnedSemaphorePermit>,
}

impl Connections {
    /// Limits for a total of `count` connections.
    pub(crate) fn new(count: usize) -> Arc<Self> {
        let authenticated = (count / 4).max(1);
        Arc::new(Self {
            unauthenticated: Mutex::default(),
            unauthenticated_max: count.saturating_sub(authenticated).max(1),
            authenticated: Arc::new(Semaphore::new(authenticated)),
        })
    }

    /// Registers a new connection, and evicts an older one if the limit is reached.
    pub(crate) fn admit(self: &Arc<Self>, peer: IpAddr) -> Connection {
        let evicted = Arc::new(Notify::new());
        let mut queue = self.queue();
        let id = queue.insert(peer, Arc::clone(&evicted));
        if let Some(victim) = queue.victim(self.unauthenticated_max).and_then(|id| queue.remove(id))
        {
            victim.notify_one();
        }
        Connection { connections: Arc::clone(self), id, evicted, permit: OnceLock::new() }
    }

    fn queue(&self) -> MutexGuard<'_, EvictionQueue<Arc<Notify>>> {
        self.unauthenticated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Completes when the connection must be closed to make room.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }

    /// Moves the connection to the authenticated set, waiting for a free slot.
    pub(crate) async fn mark_authenticated(&self) {
        let permit = Arc::clone(&self.connections.authenticated).acquire_owned().await;
        let _ = self.permit.set(permit.expect("the semaphore is never closed"));
        self.connections.queue().remove(self.id);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.queue().remove(self.id);
    }
}
