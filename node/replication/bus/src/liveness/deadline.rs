//! Timeouts that do not count pauses.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use quoris_types::RaftId;
use tokio::time::{Instant, sleep, sleep_until};

use super::Liveness;

/// How often a deadline is checked once its limit has passed in real time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The end of a wait for some nodes, which moves while one of them, or this node, is busy.
#[derive(Clone, Debug)]
pub struct Deadline {
    liveness: Arc<Liveness>,
    start: Instant,
    limit: Duration,
    awaited: Vec<RaftId>,
}

impl Deadline {
    pub(crate) fn new(liveness: &Arc<Liveness>, limit: Duration, awaited: Vec<RaftId>) -> Self {
        Self { liveness: Arc::clone(liveness), start: Instant::now(), limit, awaited }
    }

    pub fn has_passed(&self) -> bool {
        let is_awaited = |node| self.awaited.contains(&node);
        self.liveness.has_timed_out(self.start.elapsed(), self.limit, is_awaited)
    }

    /// Runs `future` until the deadline.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if it has not completed by then.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> impl Future<Output = io::Result<T>> {
        // An `async fn` would store the future twice.
        let future = Box::pin(future);
        async {
            tokio::select! {
                biased;
                output = future => Ok(output),
                () = self.wait() => Err(io::ErrorKind::TimedOut.into()),
            }
        }
    }

    pub(super) async fn wait(&self) {
        sleep_until(self.start + self.limit).await;
        while !self.has_passed() {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Makes [`Deadline`]s of the keepalive timers of an HTTP/2 connection to `peer`.
#[derive(Clone)]
pub(crate) struct KeepaliveTimer {
    pub(crate) liveness: Arc<Liveness>,
    pub(crate) peer: RaftId,
}

impl KeepaliveTimer {
    pub(crate) fn deadline(&self, limit: Duration) -> Deadline {
        Deadline::new(&self.liveness, limit, vec![self.peer])
    }
}

impl hyper::rt::Timer for KeepaliveTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let deadline = self.deadline(duration);
        Box::pin(KeepaliveSleep(Mutex::new(Some(Box::pin(async move { deadline.wait().await })))))
    }

    fn sleep_until(&self, time: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep(time.saturating_duration_since(self.now()))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

/// hyper requires `Sync`, and polls a sleep again after it has completed.
struct KeepaliveSleep(Mutex<Option<BoxFuture<'static, ()>>>);

impl Future for KeepaliveSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let wait = self.get_mut().0.get_mut().expect("the mutex is never locked");
        if wait.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_pending()) {
            return Poll::Pending;
        }
        *wait = None;
        Poll::Ready(())
    }
}

impl hyper::rt::Sleep for KeepaliveSleep {}
