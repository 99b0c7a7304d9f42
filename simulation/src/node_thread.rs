//! The simulated node thread, which can be stalled and which detects busy loops.
//!
//! turmoil cannot suspend a whole runtime. A stall therefore stops the local tasks, which include
//! Raft's timers, and the node thread's connections. The other tasks of Raft have no input then.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use quoris_bus::Liveness;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

/// The number of polls at one simulated instant that counts as a busy loop. Simulated time advances
/// only when all tasks are idle, so such a loop would never end.
const POLLS_PER_INSTANT_MAX: u32 = 20_000;

/// Controls the node thread of one machine. Clones refer to the same thread.
#[derive(Clone, Debug, Default)]
pub struct NodeThread(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_stalled: bool,
    /// The number of [`SlowCommand`]s.
    slow_commands: usize,
    wakers: Vec<Waker>,
}

/// Stalls the thread until it is dropped, at the latest by a crash.
struct SlowCommand(NodeThread);

impl Drop for SlowCommand {
    fn drop(&mut self) {
        self.0.update(|state| state.slow_commands -= 1);
    }
}

impl NodeThread {
    /// Stalls the thread outside any command, as a blocking system call does.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.update(|state| state.is_stalled = is_stalled);
    }

    /// Makes the command or entry that is being executed take `duration`. Simulated time cannot pass
    /// within a task, so it ends at once, but no other node or client observes that until the
    /// stall ends.
    pub fn prolong_work(&self, liveness: Arc<Liveness>, duration: Duration) {
        let (work, entry) = (liveness.activity().work(), liveness.activity().entry());
        self.update(|state| state.slow_commands += 1);
        let stall = SlowCommand(self.clone());
        tokio::spawn(async move {
            let _executing = match entry {
                Some(entry) => liveness.activity().apply(entry),
                None => liveness.activity().execute(work.expect("a command is running")),
            };
            sleep(duration).await;
            drop(stall);
        });
    }

    pub fn poll_running(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if !state.is_stalled && state.slow_commands == 0 {
            return Poll::Ready(());
        }
        state.wakers.push(cx.waker().clone());
        Poll::Pending
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Runs `main` and the local tasks that it spawns. Panics if they never become idle.
    pub async fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let tasks = LocalSet::new();
        let mut main = pin!(tasks.run_until(main));
        let (mut instant, mut polls) = (Instant::now(), 0);
        poll_fn(|cx| {
            ready!(self.poll_running(cx));
            let now = Instant::now();
            (instant, polls) = (now, if now == instant { polls + 1 } else { 0 });
            assert!(polls < POLLS_PER_INSTANT_MAX, "a task of the node thread is in a busy loop");
            main.as_mut().poll(cx)
        })
        .await
    }
}
