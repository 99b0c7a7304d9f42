//! Lazy freeing: drops large values on a background thread, so that deleting a million elements
//! does not block the node thread.
//!
//! The engine returns the values that it has removed, and this module drops them. In simulation,
//! which has no threads, they are dropped immediately. The timing is invisible to clients, except
//! for two counters in `INFO memory`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use quoris_consensus::Offload;

/// Capacity of the queue. When it is full, the node thread frees values itself, so that memory
/// cannot grow without bound.
const WAITING_MAX: usize = 4096;

/// Handle to the lazy-free thread.
pub struct Reclaim {
    queue: Option<SyncSender<Load>>,
    counts: Arc<Counts>,
}

/// A batch of values to drop.
struct Load {
    things: Box<dyn Send>,
    count: u64,
}

#[derive(Default)]
struct Counts {
    pending: AtomicU64,
    freed: AtomicU64,
    /// Value of `freed` at the last reset.
    forgotten: AtomicU64,
}

impl Reclaim {
    /// Starts the thread, unless `offload` is inline. After this handle is dropped, the thread
    /// drains its queue and exits.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    #[expect(clippy::disallowed_methods, reason = "the lazy-free thread is spawned here")]
    pub fn start(offload: Offload) -> io::Result<Self> {
        let counts = Arc::<Counts>::default();
        if offload == Offload::Inline {
            return Ok(Reclaim { queue: None, counts });
        }
        let (queue, loads) = sync_channel::<Load>(WAITING_MAX);
        let shared = Arc::clone(&counts);
        std::thread::Builder::new().name("quoris-reclaim".to_owned()).spawn(move || {
            loads.into_iter().for_each(|load| shared.free(load));
        })?;
        Ok(Reclaim { queue: Some(queue), counts })
    }

    /// Drops `values` in the background if possible, and immediately otherwise.
    pub fn free<T: Send + 'static>(&self, things: Vec<T>) {
        if things.is_empty() {
            return;
        }
        let load = Load { count: things.len() as u64, things: Box::new(things) };
        self.counts.pending.fetch_add(load.count, Relaxed);
        let left = match &self.queue {
            None => Some(load),
            Some(queue) => match queue.try_send(load) {
                Ok(()) => None,
                Err(TrySendError::Full(load) | TrySendError::Disconnected(load)) => Some(load),
            },
        };
        if let Some(load) = left {
            self.counts.free(load);
        }
    }

    /// Number of values waiting to be dropped.
    pub fn pending(&self) -> u64 {
        self.counts.pending.load(Relaxed)
    }

    /// Number of values dropped since startup or the last reset.
    pub fn freed(&self) -> u64 {
        self.counts.freed.load(Relaxed) - self.counts.forgotten.load(Relaxed)
    }

    pub fn forget(&self) {
        self.counts.forgotten.store(self.counts.freed.load(Relaxed), Relaxed);
    }
}

impl Counts {
    fn free(&self, load: Load) {
        drop(load.things);
        self.pending.fetch_sub(load.count, Relaxed);
        self.freed.fetch_add(load.count, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{Thread, current};

    use super::*;

    /// Reports the thread on which it is dropped.
    struct Teller(Sender<Thread>);

    impl Drop for Teller {
        fn drop(&mut self) {
            self.0.send(current()).expect("the test listens");
        }
    }

    #[test]
    fn big_things_are_dropped_on_the_thread() {
        let reclaim = Reclaim::start(Offload::Threads).expect("a thread");
        let (tell, told) = channel();
        reclaim.free(vec![Teller(tell.clone()), Teller(tell.clone())]);
        for _ in 0..2 {
            assert_eq!(told.recv().expect("it was dropped").name(), Some("quoris-reclaim"));
        }
        // The thread may not have counted yet.
        assert_eq!(reclaim.pending() + reclaim.freed(), 2);
    }

    #[test]
    fn without_threads_they_are_dropped_at_once() {
        let reclaim = Reclaim::start(Offload::Inline).expect("no thread");
        let (tell, told) = channel();
        reclaim.free(vec![Teller(tell)]);
        assert_eq!(told.try_recv().expect("it was dropped").id(), current().id());
        assert_eq!((reclaim.pending(), reclaim.freed()), (0, 1));
    }
}
