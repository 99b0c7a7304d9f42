//! A lightweight watch channel for openraft.
//!
//! openraft publishes its progress through a dozen watch channels, several times per batch, and
//! nearly always to at most one waiting task. tokio's channel is designed for many receivers and
//! checks eight waiter lists on every send. This one has a single list.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker};

use openraft_rt::{OptionalSend, OptionalSync, RecvError, watch};

/// Factory for channels that hold only the latest value.
#[derive(Clone, Copy, Debug)]
pub struct Watch;

struct Shared<T> {
    value: RwLock<T>,
    /// Counts the values sent; changed while `value` is locked for writing.
    version: AtomicU64,
    endpoints: Mutex<Endpoints>,
}

/// The senders and receivers of a channel.
#[derive(Default)]
struct Endpoints {
    senders: usize,
    receivers: usize,
    /// The most recently assigned receiver id.
    last_id: u64,
    /// The id and waker of each receiver that waits for a value.
    waiting: Vec<(u64, Waker)>,
    /// An empty vector that is swapped with `waiting` to reuse its allocation.
    spare: Vec<(u64, Waker)>,
}

impl<T> Shared<T> {
    fn endpoints(&self) -> MutexGuard<'_, Endpoints> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn value(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Modifies the value, and wakes the receivers if `change` returns true.
    fn modify(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.value.write().unwrap_or_else(PoisonError::into_inner);
        let modified = change(&mut value);
        if modified {
            self.version.fetch_add(1, Ordering::Release);
        }
        drop(value);
        if modified {
            self.wake();
        }
        modified
    }

    fn wake(&self) {
        let mut endpoints = self.endpoints();
        if endpoints.waiting.is_empty() {
            return;
        }
        let spare = std::mem::take(&mut endpoints.spare);
        let mut woken = std::mem::replace(&mut endpoints.waiting, spare);
        // Waking may drop a task and with it a receiver, which takes this lock.
        drop(endpoints);
        woken.drain(..).for_each(|(_, waker)| waker.wake());
        self.endpoints().spare = woken;
    }

    fn new_receiver(self: &Arc<Self>, seen_version: u64) -> Receiver<T> {
        let mut endpoints = self.endpoints();
        endpoints.receivers += 1;
        endpoints.last_id += 1;
        Receiver { shared: Arc::clone(self), id: endpoints.last_id, seen_version }
    }
}

pub struct Sender<T>(Arc<Shared<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.endpoints().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut endpoints = self.0.endpoints();
        endpoints.senders -= 1;
        let is_last = endpoints.senders == 0;
        drop(endpoints);
        if is_last {
            self.0.wake();
        }
    }
}

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    /// Version of the last value seen.
    seen_version: u64,
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.new_receiver(self.seen_version)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut endpoints = self.shared.endpoints();
        endpoints.receivers -= 1;
        endpoints.waiting.retain(|(id, _)| *id != self.id);
    }
}

impl<T> Receiver<T> {
    fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut endpoints = self.shared.endpoints();
        // A sender increments the version before it checks for waiters, so no wakeup is lost.
        let version = self.shared.version();
        if self.seen_version != version {
            self.seen_version = version;
            return Poll::Ready(Ok(()));
        }
        if endpoints.senders == 0 {
            return Poll::Ready(Err(RecvError(())));
        }
        match endpoints.waiting.iter_mut().find(|(id, _)| *id == self.id) {
            Some((_, waker)) => waker.clone_from(cx.waker()),
            None => endpoints.waiting.push((self.id, cx.waker().clone())),
        }
        Poll::Pending
    }
}

impl watch::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let endpoints = Endpoints { senders: 1, ..Endpoints::default() };
        let version = AtomicU64::new(0);
        let shared = Shared { value: RwLock::new(init), version, endpoints: Mutex::new(endpoints) };
        let sender = Sender(Arc::new(shared));
        let receiver = sender.0.new_receiver(0);
        (sender, receiver)
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchSender<Watch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), watch::SendError<T>> {
        if self.0.endpoints().receivers == 0 {
            return Err(watch::SendError(value));
        }
        self.0.modify(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        self.0.modify(modify)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.new_receiver(self.0.version())
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchReceiver<Watch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        poll_fn(|cx| self.poll_changed(cx)).await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value();
        self.seen_version = self.shared.version.load(Ordering::Acquire);
        value
    }
}
