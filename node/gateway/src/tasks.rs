//! Tasks that are started on demand and end with the gateway.

use std::cell::RefCell;

use tokio::task::JoinSet;

/// Tasks that do not outlive [`Gateway::close`](crate::Gateway::close), and may therefore use the
/// shard's Raft group.
pub struct Tasks(RefCell<Option<JoinSet<()>>>);

impl Tasks {
    pub(crate) fn new() -> Self {
        Tasks(RefCell::new(Some(JoinSet::new())))
    }

    /// Spawns a task, or drops it if the gateway is closed.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(tasks) = &mut *self.0.borrow_mut() {
            while tasks.try_join_next().is_some() {}
            tasks.spawn_local(task);
        }
    }

    /// Aborts all tasks.
    pub(crate) fn close(&self) {
        self.0.take();
    }
}
