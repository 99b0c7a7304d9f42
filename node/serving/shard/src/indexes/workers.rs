//! Runs the jobs of search beside the node thread.
//!
//! A job reports the work ahead of it to its checkpoint. It begins on the node thread, where a small
//! one ends sooner than another thread could wake up. One that turns out to be larger starts again on a
//! worker.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quoris_env::{Entropy, LongTimeSlice, Offload, SearchLimits};
use quoris_search::{Checkpoint, Interrupted};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

/// Each search may fill an eighth of the free memory, and each update a quarter.
const SEARCHES_MAX: usize = 4;
pub(super) const UPDATES_MAX: usize = 2;

/// Jobs wait only for those of the same kind.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    Search,
    Update,
    /// Merges, graphs and cache files.
    Upkeep,
}

/// The workers of one node. Their threads exist only while they are used.
pub struct Workers {
    offload: Offload,
    limits: SearchLimits,
    entropy: Rc<dyn Entropy>,
    /// By [`Lane`].
    lanes: [Arc<Semaphore>; 3],
}

/// The right to run a job on a worker.
pub(super) struct Turn<'a> {
    workers: &'a Workers,
    permit: OwnedSemaphorePermit,
}

/// Stops a job when its result is no longer awaited.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Workers {
    pub(super) fn new(offload: Offload, limits: SearchLimits, entropy: Rc<dyn Entropy>) -> Self {
        let cores = match offload {
            Offload::Threads => std::thread::available_parallelism().map_or(1, usize::from),
            Offload::Inline => 1,
        };
        let lanes = [cores.clamp(2, SEARCHES_MAX), UPDATES_MAX, (cores / 2).clamp(1, 2)];
        Workers {
            offload,
            limits,
            entropy,
            lanes: lanes.map(|jobs| Arc::new(Semaphore::new(jobs))),
        }
    }

    /// Runs a part of a request, and interrupts it after `timeout`. Returns `None` if it could not
    /// begin by `start_by`.
    pub async fn search<T: Send + 'static>(
        &self,
        start_by: Instant,
        timeout: Duration,
        job: impl Fn(Checkpoint<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        if let (Some(result), _) = self.try_inline(&job) {
            return Some(result);
        }
        let turn = timeout_at(start_by, self.turn(Lane::Search)).await.ok()?;
        Some(turn.run(Some(timeout), job).await)
    }

    /// Returns the result unless the job is too large, and the estimated nanoseconds that it took.
    pub(super) fn try_inline<T>(
        &self,
        job: impl FnOnce(Checkpoint<'_>) -> T,
    ) -> (Option<T>, usize) {
        let (limit_ns, mut estimate_ns) = (self.limits.inline_max.as_nanos() as usize, 0);
        let result = (limit_ns > 0).then(|| {
            job(&mut |reported_ns| {
                estimate_ns = reported_ns.max(estimate_ns);
                if estimate_ns <= limit_ns { Ok(()) } else { Err(Interrupted) }
            })
        });
        (result.filter(|_| estimate_ns <= limit_ns), estimate_ns.min(limit_ns))
    }

    pub(super) async fn turn(&self, lane: Lane) -> Turn<'_> {
        let permit = Arc::clone(&self.lanes[lane as usize]).acquire_owned().await;
        Turn { workers: self, permit: permit.expect("a lane is never closed") }
    }
}

impl Turn<'_> {
    /// Interrupts the job after `timeout`, or when this future is dropped.
    pub(super) async fn run<T: Send + 'static>(
        self,
        timeout: Option<Duration>,
        job: impl FnOnce(Checkpoint<'_>) -> T + Send + 'static,
    ) -> T {
        let (Workers { offload, limits, entropy, .. }, permit) = (self.workers, self.permit);
        if let delay_max_us @ 1.. = limits.delay_max.as_micros() as u64 {
            sleep(Duration::from_micros(entropy.next_u64() % delay_max_us)).await;
        }
        let is_canceled = Arc::new(AtomicBool::new(false));
        let _guard = CancelOnDrop(Arc::clone(&is_canceled));
        let has_thread = matches!(offload, Offload::Threads);
        let run = move || {
            let _slice = has_thread.then(LongTimeSlice::begin);
            let (_permit, deadline) = (permit, timeout.map(|timeout| Instant::now() + timeout));
            job(&mut |_| {
                let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
                if is_late || is_canceled.load(Relaxed) { Err(Interrupted) } else { Ok(()) }
            })
        };
        match offload.run(run).await {
            Ok(result) => result,
            // A panic ends the process, so the runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}
