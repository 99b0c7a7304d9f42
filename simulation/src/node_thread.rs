//! The simulated node thread, which can be stalled and which detects busy loops.
//!
//! It runs the tasks that are confined to the node thread: connections, the state machine and the
//! background tasks of the shard and the cluster. Raft's own tasks and the heartbeat watchdog are
//! not affected by a stall, because turmoil cannot suspend a whole runtime.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, Waker};

use tokio::task::LocalSet;
use tokio::time::Instant;

/// The number of polls at one simulated instant that counts as a busy loop. Simulated time advances
/// only when all tasks are idle, so such a loop would never end.
const POLLS_PER_INSTANT_MAX: u32 = 20_000;

/// Controls the node thread of one machine.
#[derive(Default)]
pub struct NodeThread {
    is_stalled: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl NodeThread {
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.set(is_stalled);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Runs `main` and the local tasks that it spawns. Panics if they never become idle.
    pub async fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let tasks = LocalSet::new();
        let mut main = pin!(tasks.run_until(main));
        let (mut instant, mut polls) = (Instant::now(), 0);
        poll_fn(|cx| {
            if self.is_stalled.get() {
                self.waker.set(Some(cx.waker().clone()));
                return Poll::Pending;
            }
            let now = Instant::now();
            (instant, polls) = (now, if now == instant { polls + 1 } else { 0 });
            assert!(polls < POLLS_PER_INSTANT_MAX, "a task of the node thread is in a busy loop");
            main.as_mut().poll(cx)
        })
        .await
    }
}
