//! The flusher task. At the end of each event loop iteration it lets the shard propose the writes
//! that have arrived, and sends pending output, once for all connections.
//!
//! The first connection that has work for the task wakes it. The runtime polls tasks in wake order,
//! so the flusher runs after all connections that were ready at that time.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use quoris_config::ClientClass;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::client_limits::LARGE_OUTPUT_BYTES;
use crate::gateway::Gateway;
use crate::session::{CloseState, Session};

/// The sessions with pending output, and the flusher task's waker.
#[derive(Default)]
pub(crate) struct Flusher {
    dirty_sessions: RefCell<Vec<Rc<Session>>>,
    /// An empty vector that is swapped with `dirty_sessions` during a flush, to reuse its
    /// allocation.
    spare: RefCell<Vec<Rc<Session>>>,
    is_woken: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Flusher {
    /// Schedules the session's output to be sent.
    #[inline]
    pub(crate) fn mark_dirty(&self, session: &Rc<Session>) {
        if !session.dirty.replace(true) {
            self.dirty_sessions.borrow_mut().push(Rc::clone(session));
            self.wake();
        }
    }

    /// Whether no session has output scheduled.
    pub(crate) fn is_idle(&self) -> bool {
        self.dirty_sessions.borrow().is_empty()
    }

    /// Schedules a flush at the end of this event loop iteration.
    #[inline]
    pub(crate) fn wake(&self) {
        if !self.is_woken.replace(true)
            && let Some(waker) = &*self.waker.borrow()
        {
            waker.wake_by_ref();
        }
    }
}

/// Runs the flusher until dropped.
pub(crate) fn run(gateway: Rc<Gateway>) -> impl Future<Output = ()> {
    let mut repoll = Box::pin(yield_now());
    // While lingering, the batch waits for more clients and the task polls itself again.
    let mut is_lingering = false;
    let flushes = poll_fn(move |cx| {
        let flusher = &gateway.flusher;
        let mut waker = flusher.waker.borrow_mut();
        if waker.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        drop(waker);
        let is_woken = flusher.is_woken.replace(false);
        if is_woken {
            gateway.propose_messages();
        }
        if is_woken || is_lingering {
            is_lingering = gateway.service.flush();
        }
        if is_woken {
            gateway.stats.event_loop_cycles.set(gateway.stats.event_loop_cycles.get() + 1);
            send_output(&gateway);
        }
        if is_lingering {
            // The clients that the batch is waiting for may need this CPU core to send.
            std::thread::yield_now();
            repoll.set(yield_now());
            let _ = repoll.as_mut().poll(cx);
        }
        Poll::<()>::Pending
    });
    // Disable cooperative scheduling: one flush may send to thousands of connections.
    tokio::task::unconstrained(flushes)
}

/// Sends the output of all dirty sessions. Connection tasks send whatever their sockets do not
/// accept now.
fn send_output(gateway: &Gateway) {
    let flusher = &gateway.flusher;
    let mut dirty = flusher.dirty_sessions.replace(flusher.spare.take());
    for session in dirty.drain(..) {
        session.dirty.set(false);
        if session.close_state() == CloseState::Now {
            continue;
        }
        if session.is_write_blocked() {
            // Pub/sub messages keep accumulating even if the client does not read.
            enforce_output_limit(gateway, &session, session.output_bytes());
            gateway.update_client_memory(&session);
            continue;
        }
        gateway.stats.socket_writes.set(gateway.stats.socket_writes.get() + 1);
        match session.send(&gateway.stats.bytes_out) {
            Poll::Ready(Ok(buffer)) => {
                if buffer.capacity() > LARGE_OUTPUT_BYTES {
                    gateway.update_client_memory(&session);
                }
                gateway.recycle_buffer(buffer);
                session.wake_if_stalled();
                if session.close_state() == CloseState::AfterReply {
                    session.kill();
                }
            }
            Poll::Ready(Err(_)) => session.kill(),
            Poll::Pending => {
                enforce_output_limit(gateway, &session, session.output_bytes());
                gateway.update_client_memory(&session);
            }
        }
    }
    *flusher.spare.borrow_mut() = dirty;
}

/// Closes the client if `bytes` of unsent output exceed its `client-output-buffer-limit`.
pub(crate) fn enforce_output_limit(gateway: &Gateway, session: &Session, bytes: usize) {
    if exceeds_output_limit(gateway, session, bytes as u64) {
        let client = session.id;
        tracing::warn!(client, bytes, "closing a client over its output buffer limit");
        let closed = &gateway.stats.output_limit_disconnects;
        closed.set(closed.get() + 1);
        session.kill();
    }
}

/// Checks the hard and soft output buffer limits, and tracks since when the soft limit is exceeded.
fn exceeds_output_limit(gateway: &Gateway, session: &Session, bytes: u64) -> bool {
    let class = if session.replica_link.borrow().is_some() {
        ClientClass::Replica
    } else if session.is_subscriber.get() {
        ClientClass::PubSub
    } else {
        ClientClass::Normal
    };
    let limit = gateway.config.borrow().client_output_buffer_limit().for_class(class);
    if limit.hard_bytes > 0 && bytes > limit.hard_bytes {
        return true;
    }
    if limit.soft_bytes == 0 || bytes <= limit.soft_bytes {
        session.soft_limit_since.set(None);
        return false;
    }
    let now = Instant::now();
    let since = session.soft_limit_since.get().unwrap_or(now);
    session.soft_limit_since.set(Some(since));
    now - since > Duration::from_secs(limit.soft_seconds)
}
