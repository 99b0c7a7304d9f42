//! The environment of a node: its network, disk, clock, randomness and [event log](event_log).
//!
//! These are injected into every crate above the state machine. The server binary provides real
//! implementations, and the simulation provides simulated ones.
//!
//! All wall-clock reads and random numbers must go through [`Clock`] and [`Entropy`].

mod disk_monitor;
pub mod event_log;
mod seeds;
mod tasks;
mod threads;
mod ticks;
mod time_slice;
mod transport;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_storage::{DataDir, LogOptions, Meta};
pub use quoris_storage::{Disk, read_file};
use tokio::sync::watch;

pub use self::disk_monitor::{DiskMonitor, DiskOperation};
use self::event_log::EventLog;
pub use self::seeds::SeedSequence;
pub use self::tasks::{SpawnBoxed, spawn, spawn_local};
pub use self::threads::{
    Durability, Offload, SyncerFactory, ThreadSpawner, spawn_thread, sync_inline, sync_on_threads,
};
pub use self::ticks::{next_tick, set_tick_origin};
pub use self::time_slice::LongTimeSlice;
pub use self::transport::{Tcp, Transport};

/// The clocks that a node reads besides tokio's monotonic one.
pub trait Clock {
    /// Milliseconds since the Unix epoch. May step in either direction.
    fn unix_ms(&self) -> u64;

    /// Microseconds since the Unix epoch, for `TIME`.
    fn unix_us(&self) -> u64 {
        self.unix_ms() * 1000
    }

    /// Time since an arbitrary origin, including time for which the machine was suspended. Never
    /// decreases. Leases are measured with it.
    fn boot_time(&self) -> Duration;
}

/// A source of random numbers.
pub trait Entropy {
    fn next_u64(&self) -> u64;

    /// Returns 20 random bytes for an id.
    fn next_id(&self) -> [u8; 20] {
        random_bytes(self)
    }

    /// Returns 32 random bytes for a cryptographic key.
    fn next_key(&self) -> [u8; 32] {
        random_bytes(self)
    }
}

/// Draws `N` bytes from `entropy`.
pub fn random_bytes<const N: usize>(entropy: &(impl Entropy + ?Sized)) -> [u8; N] {
    let mut bytes = [0; N];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&entropy.next_u64().to_le_bytes()[..chunk.len()]);
    }
    bytes
}

/// The external dependencies of a node. They are kept across a restart within the same process.
pub struct Env<T: Transport> {
    /// Carries client connections and the cluster bus.
    pub transport: T,
    /// Stores segments and snapshot files.
    pub disk: Arc<dyn Disk>,
    /// Measures the operations of `disk` and `meta`.
    pub disk_monitor: DiskMonitor,
    /// Stores votes, the topology and the node's cluster state.
    pub meta: Arc<Meta>,
    /// The locked data directory and the node id.
    pub data: Rc<DataDir>,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    pub event_log: Rc<dyn EventLog>,
    /// Creates the worker that fsyncs the shard's log.
    pub syncers: SyncerFactory,
    /// Runs blocking work, such as writing snapshot files, off the node thread where possible.
    pub offload: Offload,
    /// Starts the thread that sends heartbeats while the node thread is stalled. With `None`, a
    /// stalled leader sends none, and a hung disk is not detected.
    pub watchdog_spawner: Option<ThreadSpawner>,
    pub limits: SizeLimits,
}

/// Buffer, chunk and batch sizes that no directive sets. A test can lower them, so that little
/// data reaches the code for large data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeLimits {
    /// `aof-segment-size` overrides the segment size.
    pub log: LogOptions,
    pub replication: ReplicationLimits,
    pub migration: MigrationLimits,
    pub scripts: ScriptLimits,
    pub buffers: BufferBudgets,
    pub search: SearchLimits,
}

impl SizeLimits {
    /// The limits of a node that may allocate `capacity_bytes`. Every buffer that can stay full
    /// gets its budget here, so that together they leave most of a small container to the data.
    pub fn for_capacity(capacity_bytes: u64) -> Self {
        let mut limits = Self::default();
        for budget in [
            &mut limits.log.cache_bytes,
            &mut limits.replication.backlog_bytes,
            &mut limits.buffers.client_bytes_min,
            &mut limits.buffers.stored_reply_bytes,
            &mut limits.buffers.pubsub_queue_bytes,
            &mut limits.buffers.partial_reply_bytes,
        ] {
            *budget = (*budget).min((capacity_bytes / 32).max(1 << 20) as usize);
        }
        limits.replication.memory_log_bytes = (capacity_bytes / 8).max(4 << 20);
        limits
    }
}

/// The budgets of the buffers that a node keeps for clients, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferBudgets {
    /// The memory that all clients together may use even when the process has no free memory.
    pub client_bytes_min: usize,
    /// The replies to forwarded writes that a replica stores for a failover.
    pub stored_reply_bytes: usize,
    /// The messages that wait to be sent to one node. Beyond this, the oldest are dropped.
    pub pubsub_queue_bytes: usize,
    /// The replies that a gateway is assembling from several shards.
    pub partial_reply_bytes: usize,
}

impl Default for BufferBudgets {
    fn default() -> Self {
        Self {
            client_bytes_min: 16 << 20,
            stored_reply_bytes: 64 << 20,
            pubsub_queue_bytes: 32 << 20,
            partial_reply_bytes: 1 << 30,
        }
    }
}

/// How the work of search is divided between the node thread and the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchLimits {
    /// A job runs on the node thread if its estimated duration is at most this.
    pub inline_max: Duration,
    /// The changed keys that may wait for an index before their writers do.
    pub backlog_keys: usize,
    /// A smaller index is built faster than a file would be worth, and gets no cache.
    pub cached_bytes_min: usize,
    /// Each other job ends after a random time of up to this. Where [`Offload::Inline`] stands in for
    /// threads, jobs would otherwise never overlap with anything.
    pub delay_max: Duration,
}

impl Default for SearchLimits {
    fn default() -> Self {
        Self {
            inline_max: Duration::from_micros(250),
            backlog_keys: 4096,
            cached_bytes_min: 512 << 10,
            delay_max: Duration::ZERO,
        }
    }
}

/// The sizes of the log entries that record the writes of scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// Once an entry has this many bytes of writes or of replies, the remaining scripts of its batch
    /// go into the next entry. A single script or transaction may write more.
    pub entry_bytes: usize,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        ScriptLimits { entry_bytes: 1 << 20 }
    }
}

/// The sizes of the pieces in which entries and snapshots are sent and written. None may be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationLimits {
    /// Maximum number of entries in one append request.
    pub entries_per_append: u64,
    /// Size of the messages that carry a snapshot, or an entry of more than twice this size. Many
    /// should fit into the window of a stream. Also the window of an append stream until the
    /// follower has replied, and the size of the chunks of forwarded requests and replies.
    pub message_bytes: usize,
    /// Approximate size of the chunks that are passed to the snapshot writer.
    pub snapshot_chunk_bytes: usize,
    /// The most that is kept in memory for followers, or for Redis replicas, that are disconnected.
    pub backlog_bytes: usize,
    /// The most that a log in memory keeps for followers that are catching up, whatever
    /// `repl-backlog-size` says.
    pub memory_log_bytes: u64,
}

impl Default for ReplicationLimits {
    fn default() -> Self {
        Self {
            entries_per_append: 64,
            message_bytes: 256 << 10,
            snapshot_chunk_bytes: 256 << 10,
            backlog_bytes: 16 << 20,
            memory_log_bytes: u64::MAX,
        }
    }
}

/// The sizes with which the source shard of a slot migration sends its keys. None may be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationLimits {
    /// Units of work (elements, or 64 bytes) per chunk. The target applies a chunk without
    /// yielding.
    pub chunk_work: usize,
    /// Maximum bytes of unacknowledged chunks.
    pub window_bytes: usize,
    /// Slots are sealed when about this many bytes remain unsent or unacknowledged.
    pub tail_bytes: u64,
    /// `tail_bytes` doubles after each such interval, so that a migration ends even under heavy
    /// writes.
    pub tail_doubling_interval: Duration,
}

impl Default for MigrationLimits {
    fn default() -> Self {
        MigrationLimits {
            chunk_work: 2000,
            window_bytes: 2 << 20,
            tail_bytes: 256 << 10,
            tail_doubling_interval: Duration::from_secs(5),
        }
    }
}

/// Why a node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// A shutdown was requested.
    Shutdown,
    /// The node restarts in the same process from its data on disk.
    Restart,
    /// Its storage has failed.
    Failed,
}

impl Exit {
    pub fn as_str(self) -> &'static str {
        match self {
            Exit::Shutdown => "shutdown",
            Exit::Restart => "restart",
            Exit::Failed => "failed",
        }
    }
}

/// Handle for stopping a node. Clones refer to the same node.
#[derive(Clone, Debug, Default)]
pub struct StopHandle(watch::Sender<Option<Exit>>);

impl StopHandle {
    /// Requests that the node stop. Only the first request takes effect, except that a shutdown
    /// replaces a restart.
    pub fn request(&self, exit: Exit) {
        self.0.send_if_modified(|current| {
            let is_accepted =
                matches!((*current, exit), (None, _) | (Some(Exit::Restart), Exit::Shutdown));
            if is_accepted {
                *current = Some(exit);
            }
            is_accepted
        });
    }

    /// Subscribes to the stop request, which is `None` until one is made.
    pub fn subscribe(&self) -> watch::Receiver<Option<Exit>> {
        self.0.subscribe()
    }
}
