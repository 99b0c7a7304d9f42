//! The flusher task. At the end of each event loop iteration it lets the shard propose the writes
//! that have arrived, and sends pending output, once for all connections.
//!
//! The first connection that has work for the task wakes it. The runtime polls tasks in wake order,
//! so the flusher runs after all connections that were ready at that time.

use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::Poll;

use tokio::task::yield_now;

use crate::gateway::Gateway;

/// Runs the flusher until dropped.
pub(crate) fn run(gateway: Rc<Gateway>) -> impl Future<Output = ()> {
    let mut repoll = Box::pin(yield_now());
    // While lingering, the batch waits for more clients and the task polls itself again.
    let mut is_lingering = false;
    let mut has_yielded = false;
    let flushes = poll_fn(move |cx| {
        // Group commit must see the writes of this node's standalone clients, or it takes them for
        // idle. Their proxies run before this task is polled again.
        has_yielded = !has_yielded && gateway.forwarder.borrow().has_local_backlog();
        if has_yielded {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let is_woken = gateway.clients.flusher.take_wakeup(cx);
        if is_woken {
            gateway.redis_replicas.flush();
        }
        if is_woken || is_lingering {
            is_lingering = gateway.service.flush();
        }
        if is_woken {
            gateway.stats.event_loop_cycles.set(gateway.stats.event_loop_cycles.get() + 1);
            gateway.clients.send_output();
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
