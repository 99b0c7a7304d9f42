//! Spawns tasks as boxed futures.
//!
//! tokio compiles its task machinery again for each type of future that is spawned, which takes
//! longer than compiling most tasks themselves. Boxing costs one allocation per task, so only the task
//! of a client connection is spawned directly.

use futures::FutureExt as _;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Like [`tokio::task::spawn_local`].
pub fn spawn_local<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local(task.boxed_local())
}

/// Adds local tasks to a [`JoinSet`].
pub trait SpawnBoxed<T> {
    /// Like [`JoinSet::spawn_local`].
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + 'static) -> AbortHandle;
}

impl<T: 'static> SpawnBoxed<T> for JoinSet<T> {
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + 'static) -> AbortHandle {
        self.spawn_local(task.boxed_local())
    }
}
