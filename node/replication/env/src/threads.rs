//! Work that runs outside the node thread in production, and inline in the simulation.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use quoris_storage::Syncer;

/// When a log write counts as persisted on a node (`appendfsync`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Durability {
    /// After `fdatasync`.
    #[default]
    Always,
    /// Once written to the operating system. The log is synced once per second.
    EverySec,
    /// Once written to the operating system, which decides when to flush.
    No,
}

/// Creates the [`Syncer`], which runs the fsyncs of a shard's log, for an `appendfsync` policy.
pub type SyncerFactory = Arc<dyn Fn(Durability) -> io::Result<Syncer> + Send + Sync>;

/// Runs a task to completion on a new thread with its own runtime. The first argument is the
/// thread's name.
pub type ThreadSpawner = Arc<dyn Fn(&str, BoxFuture<'static, ()>) -> io::Result<()> + Send + Sync>;

/// The [`ThreadSpawner`] for production.
///
/// # Errors
/// If the operating system cannot start a thread.
#[expect(clippy::disallowed_methods, reason = "the task must run outside the node thread")]
pub fn spawn_thread(name: &str, task: BoxFuture<'static, ()>) -> io::Result<()> {
    let origin = tokio::time::Instant::now();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        crate::set_tick_origin(origin);
        runtime.block_on(task);
    })?;
    Ok(())
}

/// Creates a syncer with its own thread, for production.
///
/// # Errors
/// If the operating system cannot start a thread.
pub fn sync_on_threads(durability: Durability) -> io::Result<Syncer> {
    const THREAD_NAME: &str = "quoris-log";
    match durability {
        Durability::Always => Syncer::always(THREAD_NAME),
        Durability::EverySec => Syncer::every_second(THREAD_NAME),
        Durability::No => Syncer::on_demand(THREAD_NAME),
    }
}

/// Creates a syncer that runs on the calling thread, for the single-threaded simulation.
///
/// # Errors
/// Never fails.
pub fn sync_inline(durability: Durability) -> io::Result<Syncer> {
    Ok(match durability {
        Durability::Always => Syncer::inline(),
        Durability::EverySec | Durability::No => Syncer::inline_on_demand(),
    })
}

/// Runs blocking work, such as file I/O, on another thread, or inline in simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offload {
    /// On tokio's blocking thread pool.
    Threads,
    /// On the calling thread, for the simulation.
    Inline,
}

impl Offload {
    /// Runs `work` to completion.
    ///
    /// # Errors
    /// If the runtime is shutting down, or the work panicked.
    #[expect(clippy::disallowed_methods, reason = "the one place that offloads work to threads")]
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::Inline => Ok(work()),
            Self::Threads => {
                // Keep the node's span, so that log messages identify the node.
                let span = tracing::Span::current();
                Ok(tokio::task::spawn_blocking(move || span.in_scope(work)).await?)
            }
        }
    }
}
