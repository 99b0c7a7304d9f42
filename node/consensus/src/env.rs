//! The external dependencies of a group, injected so that the simulation can replace them.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use quoris_storage::{Disk, Meta, Syncer};

use crate::bus::Registry;
use crate::clock::NodeClock;
use crate::network::peers::Peers;
use crate::runtime::RngScope;
use crate::timing::Durability;
use crate::watchdog::StallWatchdog;

/// Creates the [`Syncer`], which runs the fsyncs of a shard's log, for an `appendfsync` policy.
pub type SyncerFactory = Arc<dyn Fn(Durability) -> io::Result<Syncer> + Send + Sync>;

/// The resources that all groups of a node share. Cheap to clone.
#[derive(Clone)]
pub struct GroupEnv {
    /// Stores segments and snapshot files.
    pub disk: Arc<dyn Disk>,
    /// Stores votes, and the log and snapshot of the topology group.
    pub meta: Arc<dyn Meta>,
    /// See [`sync_on_threads`] and [`sync_inline`].
    pub syncers: SyncerFactory,
    /// Where snapshot files are written and read.
    pub offload: Offload,
    /// Connections to the other nodes.
    pub peers: Peers,
    /// Routes incoming cluster bus calls to this node's groups.
    pub registry: Registry,
    /// The node's wall clock and boot clock.
    pub clock: NodeClock,
    /// The node's seeded source of randomness, within which all calls into openraft must run.
    pub scope: RngScope,
    /// Sends heartbeats while the node thread is stalled.
    pub watchdog: Option<StallWatchdog>,
    pub limits: ReplicationLimits,
}

/// The sizes of the pieces in which entries and snapshots are sent and written. None may be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationLimits {
    /// Maximum number of entries in one append request.
    pub entries_per_append: u64,
    /// Size of the messages that carry a snapshot, or an entry of more than twice this size. Many
    /// should fit into the window of a stream.
    pub message_bytes: usize,
    /// Approximate size of the chunks that are passed to the snapshot writer.
    pub snapshot_chunk_bytes: usize,
}

impl Default for ReplicationLimits {
    fn default() -> Self {
        Self { entries_per_append: 64, message_bytes: 256 << 10, snapshot_chunk_bytes: 256 << 10 }
    }
}

/// Runs a task to completion on a new thread with its own runtime. The first argument is the
/// thread's name.
pub type ThreadSpawner = Arc<dyn Fn(&str, BoxFuture<'static, ()>) -> io::Result<()> + Send + Sync>;

/// The [`ThreadSpawner`] for production.
///
/// # Errors
/// If the operating system cannot start a thread.
#[expect(clippy::disallowed_methods, reason = "the task must run outside the node thread")]
pub fn spawn_thread(name: &str, task: BoxFuture<'static, ()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(task))?;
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
