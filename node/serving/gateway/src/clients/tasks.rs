//! Tasks that are started on demand and end with the gateway.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quoris_env::SpawnBoxed as _;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Tasks that do not outlive [`Gateway::close`](crate::Gateway::close), and may therefore use the
/// shard's Raft group.
pub struct Tasks {
    /// `None` once the gateway is closed.
    running: RefCell<Option<JoinSet<()>>>,
    queued: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
    task_queued: Notify,
}

impl Tasks {
    pub(crate) fn new() -> Self {
        Tasks {
            running: RefCell::new(Some(JoinSet::new())),
            queued: RefCell::default(),
            task_queued: Notify::new(),
        }
    }

    /// Spawns a task, or drops it if the gateway is closed.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(tasks) = &mut *self.running.borrow_mut() {
            while tasks.try_join_next().is_some() {}
            tasks.spawn_boxed(task);
        }
    }

    /// Like [`Tasks::spawn`], for the tasks of the cluster bus and of Raft, which cannot spawn local ones.
    pub fn spawn_later(&self, task: impl Future<Output = ()> + 'static) {
        if self.running.borrow().is_some() {
            self.queued.borrow_mut().push(Box::pin(task));
            self.task_queued.notify_one();
        }
    }

    /// Spawns the tasks of [`Tasks::spawn_later`] until dropped.
    pub(crate) async fn spawn_queued(self: Rc<Self>) {
        loop {
            self.task_queued.notified().await;
            self.queued.take().into_iter().for_each(|task| self.spawn(task));
        }
    }

    /// Aborts all tasks.
    pub(crate) fn close(&self) {
        self.running.take();
        self.queued.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn no_task_starts_after_the_gateway_is_closed() {
        let mut local_set = tokio::task::LocalSet::new();
        local_set.unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
        let (tasks, has_run) = (Tasks::new(), Rc::new(RefCell::new(false)));
        let task = |has_run: Rc<RefCell<bool>>| async move { *has_run.borrow_mut() = true };
        let close = async {
            tasks.spawn(task(Rc::clone(&has_run)));
            tasks.close();
            tasks.spawn(task(Rc::clone(&has_run)));
        };
        local_set.run_until(close).await;
        local_set.await;
        assert!(!has_run.take());
    }
}
