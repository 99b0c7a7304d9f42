//! Limits on bus connections that have not authenticated yet.
//!
//! A connection is authenticated by its TLS handshake or, without TLS, by its first request that
//! carries the cluster secret. Until then it holds a [`Ticket`], which bounds:
//!
//! - **time**: one deadline covers the first byte, the TLS handshake, the HTTP/2 preface and the
//!   first request;
//! - **memory**: HTTP/2 is given only enough bytes for a preface and the headers of a request;
//! - **file descriptors**: a node has [`UNAUTHENTICATED_MAX`] tickets for all its listeners.
//!
//! When no ticket is free, the oldest connection of the source address that holds the most tickets
//! is closed. Refusing the new connection instead would let a flood lock real peers out.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use crate::timing::Timing;
use crate::tls::{CloseSignal, Credential};

/// Unauthenticated bus connections per node. Each listener may hold one more that waits for a slot.
pub const UNAUTHENTICATED_MAX: usize = 128;

/// A connection is not evicted before it has had this long to authenticate. This protects peers
/// that share their source address with a flood.
const EVICTION_GRACE: Duration = Duration::from_millis(50);

/// Admission control for the bus listeners of one node. Clones share the limit.
#[derive(Clone)]
pub struct Admission(Arc<Shared>);

struct Shared {
    /// Time that a connection has to authenticate.
    timeout: Duration,
    /// One permit per ticket.
    slots: Arc<Semaphore>,
    /// Connections that may be evicted, oldest first.
    pending: Mutex<Vec<Arc<Caller>>>,
}

impl Shared {
    fn pending(&self) -> MutexGuard<'_, Vec<Arc<Caller>>> {
        self.pending.lock().expect("the mutex is not poisoned")
    }

    fn remove(&self, caller: &Arc<Caller>) {
        self.pending().retain(|other| !Arc::ptr_eq(other, caller));
    }

    /// The oldest connection of the source address that has the most pending connections.
    fn eviction_candidate(&self) -> Option<Arc<Caller>> {
        let pending = self.pending();
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for caller in pending.iter() {
            *counts.entry(caller.source).or_default() += 1;
        }
        let max_count = counts.values().max()?;
        pending.iter().find(|caller| counts[&caller.source] == *max_count).cloned()
    }
}

impl Admission {
    /// Connections get [`Timing::handshake_timeout`] to authenticate. `limit` is
    /// [`UNAUTHENTICATED_MAX`], unless the process is short of descriptors.
    pub fn new(timing: Timing, limit: usize) -> Self {
        Self(Arc::new(Shared {
            timeout: timing.handshake_timeout(),
            slots: Arc::new(Semaphore::new(limit)),
            pending: Mutex::default(),
        }))
    }

    /// Waits for a free slot, evicting another connection if necessary.
    pub(super) async fn admit(&self, source: IpAddr) -> Ticket {
        let slot = self.acquire_slot().await;
        let caller = Caller::new(source);
        self.0.pending().push(Arc::clone(&caller));
        let deadline = Box::pin(sleep(self.0.timeout));
        Ticket { caller, deadline, admission: Arc::clone(&self.0), _slot: slot }
    }

    async fn acquire_slot(&self) -> OwnedSemaphorePermit {
        let acquire = || Arc::clone(&self.0.slots).acquire_owned();
        if let Ok(slot) = Arc::clone(&self.0.slots).try_acquire_owned() {
            return slot;
        }
        if let Some(victim) = self.0.eviction_candidate() {
            if let Ok(slot) = timeout_at(victim.accepted_at + EVICTION_GRACE, acquire()).await {
                return slot.expect("the semaphore is never closed");
            }
            self.0.remove(&victim);
            victim.is_evicted.store(true, Ordering::Relaxed);
            victim.waker.wake();
        }
        acquire().await.expect("the semaphore is never closed")
    }
}

/// The remote end of an accepted connection. Attached to each of its requests.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(super) source: IpAddr,
    pub(crate) close_signal: Arc<CloseSignal>,
    accepted_at: Instant,
    is_authenticated: AtomicBool,
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

impl Caller {
    pub(crate) fn new(source: IpAddr) -> Arc<Self> {
        Arc::new(Self {
            source,
            close_signal: Arc::default(),
            accepted_at: Instant::now(),
            is_authenticated: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    /// Lifts the limits from the connection, which then lasts until `credential` is retired.
    pub(super) fn set_authenticated(&self, credential: &Credential) {
        if !self.is_authenticated.swap(true, Ordering::Relaxed) {
            credential.register(&self.close_signal);
            self.waker.wake();
        }
    }
}

/// The permit of an unauthenticated connection. Dropping it releases the permit.
pub(super) struct Ticket {
    caller: Arc<Caller>,
    deadline: Pin<Box<Sleep>>,
    admission: Arc<Shared>,
    _slot: OwnedSemaphorePermit,
}

impl Ticket {
    pub(super) fn caller(&self) -> Arc<Caller> {
        Arc::clone(&self.caller)
    }

    /// Ready with `Ok` once the connection is authenticated, and with an error if it must be
    /// closed.
    pub(super) fn poll_authenticated(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.caller.waker.register(cx.waker());
        if self.caller.is_authenticated.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        if self.caller.is_evicted.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        self.deadline.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.admission.remove(&self.caller);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn a_flood_evicts_only_its_own_connections() {
        let admission = Admission::new(Timing::default(), UNAUTHENTICATED_MAX);
        let mut peer = admission.admit([10, 0, 0, 1].into()).await;
        for _ in 0..UNAUTHENTICATED_MAX * 4 {
            let mut ticket = admission.admit([10, 0, 0, 2].into()).await;
            tokio::spawn(async move { poll_fn(|cx| ticket.poll_authenticated(cx)).await });
            assert!(admission.0.pending().len() <= UNAUTHENTICATED_MAX);
        }
        let result = poll_fn(|cx| peer.poll_authenticated(cx)).await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
