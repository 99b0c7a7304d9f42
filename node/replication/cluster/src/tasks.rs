//! The set of background tasks that [`Cluster`](crate::Cluster) owns.

use std::cell::RefCell;
use std::future::Future;

use futures::future::LocalBoxFuture;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet, spawn_local};

type Task = LocalBoxFuture<'static, ()>;

/// Tasks that can be stopped together.
///
/// A supervisor task spawns them, because the handlers of the cluster bus may run outside the
/// node's `LocalSet`, where `spawn_local` panics.
pub(super) struct Tasks(RefCell<Option<Supervisor>>);

struct Supervisor {
    queue: mpsc::UnboundedSender<Task>,
    handle: JoinHandle<()>,
}

impl Tasks {
    /// Starts the supervisor. Must be called inside a `LocalSet` or a local runtime.
    pub(super) fn start() -> Self {
        let (queue, mut queued) = mpsc::unbounded_channel::<Task>();
        let handle = spawn_local(async move {
            let mut running = JoinSet::new();
            while let Some(task) = queued.recv().await {
                while running.try_join_next().is_some() {}
                running.spawn_local(task);
            }
            running.shutdown().await;
        });
        Self(RefCell::new(Some(Supervisor { queue, handle })))
    }

    /// Runs a task on this thread until it finishes or [`Tasks::stop`] is called. Does nothing
    /// after that call.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(supervisor) = &*self.0.borrow() {
            // The supervisor is gone only if the runtime is shutting down.
            let _ = supervisor.queue.send(Box::pin(task));
        }
    }

    /// Aborts all tasks and waits for them to end.
    pub(super) async fn stop(&self) {
        if let Some(Supervisor { queue, handle }) = self.0.take() {
            drop(queue);
            let _ = handle.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::task::LocalSet;

    use super::*;

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn task_can_be_spawned_outside_the_local_set() {
        let local_set = LocalSet::new();
        let tasks = local_set.run_until(async { Tasks::start() }).await;
        let (sender, has_run) = oneshot::channel();
        tasks.spawn(async move { sender.send(()).unwrap() });
        assert_eq!(local_set.run_until(has_run).await, Ok(()));
    }
}
