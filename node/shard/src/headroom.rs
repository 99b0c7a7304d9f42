//! The *headroom* of the process, and the size limits that are derived from it.
//!
//! The headroom is what the operating system lets the process allocate, less a reserve. Every
//! replica must be able to apply what the leader [admits](crate::admission), so it is reduced to
//! that of the voter with the least of it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::Cluster;
use quoris_engine::error::OUT_OF_MEMORY;
use tokio::time::Instant;

use crate::engine_cell::EngineCell;
use crate::host::{HostLink, MemoryLimit};

/// The limit on buffers in bytes when no headroom is left, so that clients can still read and
/// delete.
const BUFFER_BYTES_MIN: u64 = 2 << 20;
/// The free memory that a request needs per argument.
const ARGUMENT_BYTES: u64 = 512;
/// This many arguments fit into the memory reserve of a full process.
const ARGUMENTS_MIN: u64 = 32 << 10;
/// Peak memory per byte of encoded topology. Its log grows to three times the size of its snapshot,
/// and the log store, the metadata store and a compaction each hold copies of both.
const TOPOLOGY_AMPLIFICATION: u64 = 24;
/// A topology of at most this many encoded bytes fits into the memory reserve of the process, so
/// passwords can still be changed on a full node.
const SMALL_TOPOLOGY_BYTES: u64 = 256 << 10;

/// The memory of a node beyond its data and their fragmentation, mostly the log cache.
const OVERHEAD_BYTES: u64 = 48 << 20;

/// With an eviction policy, the data may be this many times as large as the headroom.
const DATA_PER_HEADROOM: u64 = 8;

/// An upper bound for the bytes that a step produces before its last element.
const STEP_BYTES_TYPICAL: usize = 1 << 20;

/// While a snapshot is being written, its memory limit is renewed at this interval.
const PRE_IMAGE_LIMIT_INTERVAL: Duration = Duration::from_millis(10);

/// The memory that the process can still allocate, from the last call of
/// [`crate::Host::process_memory`].
pub(crate) struct Headroom {
    bytes: Cell<Option<u64>>,
    /// Bytes that may be allocated before the measurement is repeated.
    bytes_until_remeasure: Cell<u64>,
    /// [`crate::ProcessMemory::buffer_bytes`] at the last measurement between two entries.
    buffer_bytes: Cell<u64>,
    /// The lowest capacity among this node and the other voters.
    capacity_bytes: Cell<u64>,
    /// The highest `capacity_bytes` since the node started.
    peak_capacity_bytes: Cell<u64>,
    /// Whether another voter has much less free memory than this node.
    is_limited_by_voter: Cell<bool>,
    /// The last `maxmemory` that was reported as too high.
    reported_maxmemory: Cell<u64>,
    /// When the memory limit for pre-images was last set.
    pre_images_limited_at: Cell<Option<Instant>>,
    engine: Rc<EngineCell>,
    host: Rc<HostLink>,
    cluster: Rc<Cluster>,
}

impl Headroom {
    pub(crate) fn new(engine: &Rc<EngineCell>, host: &Rc<HostLink>, cluster: &Rc<Cluster>) -> Self {
        Headroom {
            bytes: Cell::default(),
            bytes_until_remeasure: Cell::default(),
            buffer_bytes: Cell::default(),
            capacity_bytes: Cell::default(),
            peak_capacity_bytes: Cell::default(),
            is_limited_by_voter: Cell::default(),
            reported_maxmemory: Cell::default(),
            pre_images_limited_at: Cell::default(),
            engine: Rc::clone(engine),
            host: Rc::clone(host),
            cluster: Rc::clone(cluster),
        }
    }

    fn invalidate(&self) {
        self.bytes.set(None);
    }

    /// Notes that about `bytes` were allocated or freed.
    #[inline]
    pub(crate) fn note_change(&self, bytes: u64) {
        match self.bytes_until_remeasure.get().checked_sub(bytes) {
            Some(remaining) => self.bytes_until_remeasure.set(remaining),
            None => self.invalidate(),
        }
    }

    /// Admits a topology change that adds `bytes` of encoded client data, such as ACL rules or
    /// function libraries. Every node then needs up to `decoded_bytes` for its decoded form.
    ///
    /// # Errors
    /// `-OOM` if a node could not hold the resulting topology with its log.
    pub(crate) fn admit_topology_change(
        &self,
        bytes: usize,
        decoded_bytes: u64,
    ) -> quoris_engine::Result {
        let total = self.cluster.view.topology().snapshot().len() + bytes;
        let needed = total as u64 * TOPOLOGY_AMPLIFICATION + decoded_bytes;
        self.invalidate();
        let free = self.bytes().min(self.cluster.memory.peer_free_memory_min());
        if needed <= free.max(SMALL_TOPOLOGY_BYTES * TOPOLOGY_AMPLIFICATION) {
            Ok(())
        } else {
            Err(OUT_OF_MEMORY)
        }
    }

    /// The maximum bytes of replies that one client may have buffered.
    #[inline]
    pub(crate) fn output_bytes_max(&self) -> usize {
        (self.bytes() / 2).max(BUFFER_BYTES_MIN) as usize
    }

    /// The maximum size in bytes of one request or transaction. It is copied into the entry, the
    /// log record and the keyspace.
    pub(crate) fn request_bytes_max(&self) -> usize {
        (self.bytes() / 4).max(BUFFER_BYTES_MIN) as usize
    }

    /// The maximum number of arguments of one request. Their size does not bound its memory: a
    /// command can build a table entry for each short argument, as `BLPOP` does for its keys.
    #[inline]
    pub(crate) fn request_arguments_max(&self) -> u32 {
        (self.bytes() / ARGUMENT_BYTES).clamp(ARGUMENTS_MIN, i32::MAX as u64) as u32
    }

    /// Notes that `received_bytes` of an RDB file have been buffered, and returns the memory that
    /// their conversion into commands may use.
    pub(crate) fn conversion_bytes_max(&self, received_bytes: usize) -> usize {
        self.note_allocation(received_bytes);
        self.bytes().max(4 * BUFFER_BYTES_MIN) as usize
    }

    /// The maximum size in bytes of a key name or of an element of a collection. A snapshot holds
    /// up to three copies of it, which must fit into the reserve of a full process.
    pub(crate) fn element_bytes_max(&self) -> usize {
        // The capacity is measured together with the headroom.
        self.bytes();
        element_bytes_max(self.capacity_bytes.get())
    }

    /// Limits the next step of a snapshot, digest or export to a third of the free memory and the
    /// reserve. Scripts, `SORT`, `RESTORE` and `REPLICAOF` can store more than
    /// [`Headroom::element_bytes_max`] in one piece, and the process limit can be lowered later.
    ///
    /// A snapshot that completes within this limit leaves enough memory to load it again.
    pub(crate) fn limit_step_bytes(&self) {
        let free_bytes = self.bytes();
        // Under `ulimit -v` the capacity drops while freed memory is still mapped. Elements that
        // were admitted before must still fit.
        let capacity = self.capacity_bytes.get();
        let capacity = self.peak_capacity_bytes.get().min(capacity.saturating_add(capacity / 2));
        let bytes = element_bytes_max(capacity) + (free_bytes / 3) as usize + STEP_BYTES_TYPICAL;
        if let Ok(mut engine) = self.engine.try_borrow_for_maintenance() {
            engine.limit_step_bytes(bytes);
        }
    }

    /// The memory limit for a script that starts now, in bytes.
    pub(crate) fn script_memory_limit(&self) -> usize {
        quoris_engine::scripting::memory_limit(self.bytes())
    }

    /// The maximum bytes that the verification of a snapshot may buffer for one value. The decoded
    /// value can be ten times as large, and counts towards `maxmemory` while it exists.
    pub(crate) fn snapshot_verify_bytes_max(&self) -> usize {
        let limit = self.host.get().memory_limit().map_or(u64::MAX, |limit| limit.bytes);
        (limit / 128).min(self.bytes() / 32).max(1 << 20) as usize
    }

    /// Limits the memory that a snapshot in progress may use for the old values of the keys that
    /// the next entries modify. Together with those that it already holds, which include deleted
    /// and evicted keys, they may use half of the available memory. Writes may use the other half.
    #[inline]
    pub(crate) fn limit_pre_images(&self) {
        let (mut engine, limited_at) = (self.engine.borrow_mut(), &self.pre_images_limited_at);
        if (engine.is_writing_snapshot() || engine.is_digesting())
            && limited_at.get().is_none_or(|at| at.elapsed() >= PRE_IMAGE_LIMIT_INTERVAL)
        {
            limited_at.set(Some(Instant::now()));
            let free_bytes = self.host.get().process_memory().free_bytes() as usize;
            let held_bytes = engine.unshared_pre_image_bytes();
            engine.limit_pre_images(free_bytes.saturating_sub(held_bytes) / 2);
        }
    }

    /// Admits `bytes` of writes that a Redis master has replicated. As on a Redis replica,
    /// `maxmemory` does not apply to them.
    pub(crate) fn admits_replicated_writes(&self, bytes: usize) -> bool {
        self.note_allocation(bytes);
        bytes as u64 <= self.bytes() / 2
    }

    /// Says which limit rejects writes while memory is full, as the rest of a sentence about this
    /// node.
    pub(crate) fn out_of_memory_reason(&self) -> &'static str {
        match (self.bytes(), self.is_limited_by_voter.get()) {
            (0, true) => {
                "has reached the memory limit of the voter in its shard with the least memory"
            }
            (0, false) => "has reached the memory limit of its process",
            _ => "has reached maxmemory and cannot evict",
        }
    }

    /// Notes that about `bytes` were allocated, so that the headroom is measured again in time.
    #[inline]
    pub(crate) fn note_allocation(&self, bytes: usize) {
        self.note_change(bytes as u64);
    }

    /// Returns how many more bytes this node may allocate, as last measured.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get().unwrap_or_else(|| self.measure())
    }

    /// The bytes of data above which keys are evicted to keep the process below its limit.
    ///
    /// The limit is proportional to the headroom, because an evicted key rarely frees a page. A
    /// fixed target for the headroom would empty a fragmented cache, even an idle one. Buffers
    /// count as free: they are released without eviction.
    pub(crate) fn process_eviction_limit(&self) -> u64 {
        let free_bytes = self.bytes().saturating_add(self.buffer_bytes.get());
        free_bytes.saturating_mul(DATA_PER_HEADROOM)
    }

    /// Warns once per value if the process limit may be reached before `maxmemory`.
    pub(crate) fn check_maxmemory(&self) {
        let Some(MemoryLimit { bytes, policy: Some(_) }) = self.host.get().memory_limit() else {
            return;
        };
        let advised = (self.capacity_bytes.get() / 5 * 4).saturating_sub(OVERHEAD_BYTES);
        if bytes > advised && self.reported_maxmemory.replace(bytes) != bytes {
            tracing::warn!(
                maxmemory = bytes,
                advised,
                "maxmemory is close to the process limit; keys may be evicted before it is reached"
            );
        }
    }

    #[cold]
    pub(crate) fn measure(&self) -> u64 {
        let memory = self.host.get().process_memory();
        self.cluster.memory.set_memory(memory);
        let voters = self.cluster.memory.voter_memory(memory.used_bytes);
        let bytes = memory.free_bytes().min(voters.free_bytes);
        self.is_limited_by_voter.set(memory.free_bytes() - bytes > memory.capacity_bytes / 8);
        let capacity = memory.capacity_bytes.min(voters.capacity_bytes);
        self.capacity_bytes.set(capacity);
        self.peak_capacity_bytes.update(|peak| peak.max(capacity));
        self.bytes.set(Some(bytes));
        // The copy-on-write data cannot be counted while an entry is being applied.
        if self.engine.try_borrow_uncommitted().is_ok() {
            self.buffer_bytes.set(memory.buffer_bytes);
        }
        // Small keys occupy several times the bytes of their requests.
        self.bytes_until_remeasure.set((bytes / 32).max(256 << 10));
        bytes
    }
}

fn element_bytes_max(capacity_bytes: u64) -> usize {
    (capacity_bytes / 24).max(BUFFER_BYTES_MIN) as usize
}
