//! Lazy freeing: drops large values on a background thread, so that deleting a million elements
//! does not block the node thread.
//!
//! The engine returns the values that it has removed, and this module drops them. In simulation,
//! which has no threads, they are dropped immediately. The timing is invisible to clients, except
//! for two counters in `INFO memory`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use quoris_env::Offload;

/// Capacity of the queue. When it is full, the node thread frees values itself, so that memory
/// cannot grow without bound.
const QUEUE_CAPACITY: usize = 4096;

/// Handle to the lazy-free thread.
pub struct LazyFree {
    queue: Option<SyncSender<FreeJob>>,
    counts: Arc<Counts>,
}

/// A batch of values to drop.
struct FreeJob {
    values: Box<dyn Send>,
    count: u64,
}

#[derive(Default)]
struct Counts {
    pending: AtomicU64,
    freed: AtomicU64,
    /// Value of `freed` at the last reset.
    freed_at_reset: AtomicU64,
}

impl LazyFree {
    /// Starts the thread, unless `offload` is inline. After this handle is dropped, the thread
    /// drains its queue and exits.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    #[expect(clippy::disallowed_methods, reason = "the lazy-free thread is spawned here")]
    pub fn start(offload: Offload) -> io::Result<Self> {
        let counts = Arc::<Counts>::default();
        if offload == Offload::Inline {
            return Ok(LazyFree { queue: None, counts });
        }
        let (queue, jobs) = sync_channel::<FreeJob>(QUEUE_CAPACITY);
        let shared = Arc::clone(&counts);
        std::thread::Builder::new().name("quoris-reclaim".to_owned()).spawn(move || {
            jobs.into_iter().for_each(|job| shared.free(job));
        })?;
        Ok(LazyFree { queue: Some(queue), counts })
    }

    /// Drops `values` in the background if possible, and immediately otherwise.
    pub fn free<T: Send + 'static>(&self, values: Vec<T>) {
        if values.is_empty() {
            return;
        }
        self.enqueue(FreeJob { count: values.len() as u64, values: Box::new(values) });
    }

    /// Like [`LazyFree::free`], for something that is no value of a key, and is not counted.
    pub(crate) fn release(&self, memory: impl Send + 'static) {
        self.enqueue(FreeJob { count: 0, values: Box::new(memory) });
    }

    fn enqueue(&self, job: FreeJob) {
        self.counts.pending.fetch_add(job.count, Relaxed);
        let Some(queue) = &self.queue else { return self.counts.free(job) };
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) = queue.try_send(job)
        {
            self.counts.free(job);
        }
    }

    /// Number of values waiting to be dropped.
    pub fn pending(&self) -> u64 {
        self.counts.pending.load(Relaxed)
    }

    /// Number of values dropped since startup or the last reset.
    pub fn freed(&self) -> u64 {
        self.counts.freed.load(Relaxed) - self.counts.freed_at_reset.load(Relaxed)
    }

    pub fn reset_stats(&self) {
        self.counts.freed_at_reset.store(self.counts.freed.load(Relaxed), Relaxed);
    }
}

impl Counts {
    fn free(&self, job: FreeJob) {
        drop(job.values);
        self.pending.fetch_sub(job.count, Relaxed);
        self.freed.fetch_add(job.count, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{Thread, current};

    use super::*;

    /// Reports the thread on which it is dropped.
    struct DropProbe(Sender<Thread>);

    impl Drop for DropProbe {
        fn drop(&mut self) {
            self.0.send(current()).expect("the receiver is alive");
        }
    }

    #[test]
    fn values_are_dropped_on_the_background_thread() {
        let lazy_free = LazyFree::start(Offload::Threads).expect("failed to start the thread");
        let (sender, receiver) = channel();
        lazy_free.free(vec![DropProbe(sender.clone()), DropProbe(sender.clone())]);
        for _ in 0..2 {
            assert_eq!(
                receiver.recv().expect("the probe was dropped").name(),
                Some("quoris-reclaim")
            );
        }
        // The thread may not have counted yet.
        assert_eq!(lazy_free.pending() + lazy_free.freed(), 2);
    }

    #[test]
    fn inline_mode_drops_immediately() {
        let lazy_free = LazyFree::start(Offload::Inline).expect("inline mode starts no thread");
        let (sender, receiver) = channel();
        lazy_free.free(vec![DropProbe(sender)]);
        assert_eq!(receiver.try_recv().expect("the probe was dropped").id(), current().id());
        assert_eq!((lazy_free.pending(), lazy_free.freed()), (0, 1));
    }
}
