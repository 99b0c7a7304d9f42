//! The memory accountant: attributes the node's memory to classes, and derives all limits that
//! depend on the free memory.
//!
//! | Class | Counted by | Under pressure |
//! |---|---|---|
//! | data | The engine, on every write, and the search indexes | [Eviction](crate::eviction), or `-OOM` |
//! | clients | The gateway and the session table | Requests wait, then the largest clients are closed |
//! | replication | The log and the backlog for Redis replicas | Writers wait; a follower gets a snapshot |
//! | background | The snapshot or digest in progress, the undo log, and the upkeep of the indexes | It starts again without copy-on-write; writes become irreversible |
//!
//! `maxmemory` applies to the data alone. Memory that no class claims is *overhead*. Only
//! fragmentation and overhead that has lasted reduce the room for data, so a buffer that this module
//! does not know cannot evict a key either.
//!
//! The *headroom* is what the operating system lets the process allocate now, less a reserve. Every
//! replica must be able to apply what the leader [admits](crate::admission), so it is reduced to
//! that of the voter with the least of it. Buffers that can stay full have fixed budgets; see
//! [`SizeLimits::for_capacity`].
//!
//! A node must also be able to load its own snapshot. The process therefore counts as using what the
//! data takes [after a load](Sizes) if that is more, and what decoding its largest piece takes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::{AttributedMemory, Cluster, MemoryReport, ProcessMemory};
use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::keyspace::Sizes;
use quoris_engine::scripting::MEMORY_LIMIT_MAX;
use quoris_env::{SizeLimits, next_tick};
use tokio::time::Instant;

use crate::engine_cell::EngineCell;
use crate::host::{BufferUsage, HostLink};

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

/// The interval at which the overhead is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The lasting overhead is the median of this many samples.
const OVERHEAD_SAMPLES: usize = 20;
/// The overhead that a node gains after its first sample, mostly from its event log.
const WARM_UP_BYTES: i64 = 16 << 20;

/// A cache leaves this fraction of its memory for buffers and fragmentation.
const CACHE_RESERVE_DIVISOR: u64 = 7;
/// Fragmentation evicts keys only once less than this fraction is free. Until then new values fill
/// the gaps, such as those that the pre-images of a snapshot leave.
const FRAGMENTED_RESERVE_DIVISOR: u64 = 32;

/// An upper bound for the bytes that a step produces before its last element.
const STEP_BYTES_TYPICAL: usize = 1 << 20;

/// While a snapshot is being written, its memory limit is renewed at this interval.
const PRE_IMAGE_LIMIT_INTERVAL: Duration = Duration::from_millis(10);

/// The latest measurements of the node's memory.
pub(crate) struct Accountant {
    /// `None` if it must be measured again.
    headroom: Cell<Option<u64>>,
    /// Bytes that may be allocated before the measurement is repeated.
    bytes_until_remeasure: Cell<u64>,
    /// The last count of the engine's data, for use while an entry is applied.
    engine_bytes: Cell<u64>,
    engine_sizes: Cell<Sizes>,
    /// The highest overhead so far, up to [`WARM_UP_BYTES`]. A restarted node has it too.
    base_overhead: Cell<u64>,
    /// The free memory that is left out of the headroom for the largest [`Sizes::piece`].
    piece_reserve: Cell<u64>,
    index_bytes: Cell<u64>,
    transient_index_bytes: Cell<usize>,
    data_bytes_max: Cell<u64>,
    /// The size of the buffers at the last sample.
    buffer_bytes: Cell<u64>,
    /// Recent samples of this node's share of the overhead of the process, without fragmentation.
    overhead_samples: RefCell<VecDeque<i64>>,
    lasting_overhead: Cell<i64>,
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
    limits: SizeLimits,
    engine: Rc<EngineCell>,
    host: Rc<HostLink>,
    cluster: Rc<Cluster>,
}

impl Accountant {
    pub(crate) fn new(
        limits: SizeLimits,
        engine: &Rc<EngineCell>,
        host: &Rc<HostLink>,
        cluster: &Rc<Cluster>,
    ) -> Self {
        Accountant {
            headroom: Cell::default(),
            limits,
            bytes_until_remeasure: Cell::default(),
            engine_bytes: Cell::default(),
            engine_sizes: Cell::default(),
            base_overhead: Cell::default(),
            piece_reserve: Cell::default(),
            index_bytes: Cell::default(),
            transient_index_bytes: Cell::new(0),
            data_bytes_max: Cell::new(u64::MAX),
            buffer_bytes: Cell::default(),
            overhead_samples: RefCell::default(),
            lasting_overhead: Cell::default(),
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

    /// Has the headroom measured again before its next use.
    pub(crate) fn invalidate(&self) {
        self.headroom.set(None);
    }

    /// Notes that about `bytes` were allocated or freed, so that the headroom is measured again in
    /// time.
    #[inline]
    pub(crate) fn note_allocation(&self, bytes: usize) {
        match self.bytes_until_remeasure.get().checked_sub(bytes as u64) {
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
        self.invalidate();
        let free = self.headroom().min(self.cluster.memory.peer_free_memory_min());
        let fits = |topology_bytes: usize| {
            let needed = (topology_bytes + bytes) as u64 * TOPOLOGY_AMPLIFICATION + decoded_bytes;
            needed <= free.max(SMALL_TOPOLOGY_BYTES * TOPOLOGY_AMPLIFICATION)
        };
        // The estimate can be too high, so only the exact size refuses a change.
        if self.cluster.estimated_topology_bytes().is_some_and(fits)
            || fits(self.cluster.view.topology().snapshot().len())
        {
            Ok(())
        } else {
            Err(OUT_OF_MEMORY)
        }
    }

    /// The maximum bytes that writes may add to the data. The rest of the headroom is for temporary
    /// copies.
    pub(crate) fn write_bytes_max(&self) -> u64 {
        (self.headroom() / 2).min(self.disk_bytes())
    }

    /// The bytes by which the data may grow before a snapshot no longer fits on disk.
    #[inline]
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.cluster.groups.shard_group().map_or(u64::MAX, |group| group.disk_writable_bytes())
    }

    /// The size of the largest request that the logs of the voters have space for.
    pub(crate) fn entry_bytes_max(&self) -> u64 {
        self.cluster.groups.shard_group().map_or(u64::MAX, |group| group.disk_entry_bytes_max())
    }

    /// Whether `bytes` of writes must wait until compaction has made room for them on disk.
    #[inline]
    pub(crate) fn must_wait_for_disk(&self, bytes: u64) -> bool {
        self.cluster.groups.shard_group().is_some_and(|it| it.must_wait_for_compaction(bytes))
    }

    /// The maximum size in bytes of the writes that the scripts of one entry may record.
    pub(crate) fn script_write_bytes_max(&self) -> usize {
        let bytes = self.request_bytes_max().clamp(self.script_memory_limit(), MEMORY_LIMIT_MAX);
        // A script cannot wait for compaction, so its entry must fit beside a full log.
        bytes.min((self.disk_bytes() / 4).max(BUFFER_BYTES_MIN) as usize)
    }

    /// The memory that the undo log of one entry may reserve, in bytes.
    pub(crate) fn undo_bytes_max(&self) -> usize {
        self.request_bytes_max().max(self.script_memory_limit())
    }

    /// The maximum bytes of replies that one client may have buffered.
    #[inline]
    pub(crate) fn output_bytes_max(&self) -> usize {
        (self.headroom() / 2).max(BUFFER_BYTES_MIN) as usize
    }

    /// The maximum size in bytes of one request or transaction. It is copied into the entry, the
    /// log record and the keyspace.
    pub(crate) fn request_bytes_max(&self) -> usize {
        (self.headroom() / 4).max(BUFFER_BYTES_MIN) as usize
    }

    /// The maximum number of arguments of one request. Their size does not bound its memory: a
    /// command can build a table entry for each short argument, as `BLPOP` does for its keys.
    #[inline]
    pub(crate) fn request_arguments_max(&self) -> u32 {
        (self.headroom() / ARGUMENT_BYTES).clamp(ARGUMENTS_MIN, i32::MAX as u64) as u32
    }

    /// Notes that `received_bytes` of an RDB file have been buffered, and returns the memory that
    /// their conversion into commands may use.
    pub(crate) fn conversion_bytes_max(&self, received_bytes: usize) -> usize {
        self.note_allocation(received_bytes);
        self.headroom().max(4 * BUFFER_BYTES_MIN) as usize
    }

    /// The maximum size in bytes of a key name or of an element of a collection. A snapshot holds
    /// up to three copies of it, which must fit into the reserve of a full process.
    pub(crate) fn element_bytes_max(&self) -> usize {
        // The capacity is measured together with the headroom.
        self.headroom();
        element_bytes_max(self.capacity_bytes.get())
    }

    /// Limits the next step of a snapshot, digest or export to a third of the free memory and the
    /// reserve. An element can exceed [`Accountant::element_bytes_max`] if the process limit has been
    /// lowered since it was stored.
    ///
    /// A snapshot that completes within this limit leaves enough memory to load it again.
    pub(crate) fn limit_step_bytes(&self) {
        let free_bytes = self.headroom().saturating_add(self.piece_reserve.get());
        let bytes = self.step_bytes_min() + (free_bytes / Sizes::PIECE_COPIES as u64) as usize;
        if let Ok(mut engine) = self.engine.maintenance() {
            engine.limit_step_bytes(bytes);
        }
    }

    /// The bytes that a step of a snapshot may produce even if the process is full.
    pub(crate) fn step_bytes_min(&self) -> usize {
        // The capacity is measured together with the headroom.
        self.headroom();
        // Under `ulimit -v` the capacity drops while freed memory is still mapped. Elements that
        // were admitted before must still fit.
        let capacity = self.capacity_bytes.get();
        let capacity = self.peak_capacity_bytes.get().min(capacity.saturating_add(capacity / 2));
        element_bytes_max(capacity) + STEP_BYTES_TYPICAL
    }

    /// The memory limit for a script that starts now, in bytes.
    pub(crate) fn script_memory_limit(&self) -> usize {
        quoris_engine::scripting::memory_limit(self.headroom())
    }

    /// The maximum bytes that the verification of a snapshot may buffer for one value. The decoded
    /// value can be ten times as large.
    pub(crate) fn snapshot_verify_bytes_max(&self) -> usize {
        let limit = self.host.get().memory_limit().map_or(u64::MAX, |limit| limit.bytes);
        (limit / 128).min(self.headroom() / 32).max(1 << 20) as usize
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

    /// Reports `bytes` of progress to [`SyncPacing`](quoris_cluster::SyncPacing). A write during a
    /// full sync takes memory twice: for the replica, and for the old value of its key.
    pub(crate) fn on_sync_progress(&self, bytes: usize, log_room_bytes: u64) {
        // A Redis replica is closed once its buffer exceeds the headroom.
        let free = self.headroom().saturating_sub(self.host.get().buffers().client_bytes as u64);
        self.cluster.gossip.report_sync_progress(bytes, log_room_bytes.min(free / 2));
    }

    /// Admits `bytes` of writes that a Redis master has replicated. As on a Redis replica,
    /// `maxmemory` does not apply to them.
    pub(crate) fn admits_replicated_writes(&self, bytes: usize) -> bool {
        self.note_allocation(bytes);
        bytes as u64 <= self.write_bytes_max()
    }

    /// Says which limit rejects writes while memory is full, as the rest of a sentence about this
    /// node.
    pub(crate) fn out_of_memory_reason(&self) -> &'static str {
        match (self.headroom(), self.is_limited_by_voter.get()) {
            _ if self.disk_bytes() == 0 => "has no disk space for more data in its shard",
            (0, true) => {
                "has reached the memory limit of the voter in its shard with the least memory"
            }
            (0, false) => "has reached the memory limit of its process",
            _ => "has reached maxmemory and cannot evict",
        }
    }

    /// Returns how many more bytes this node may allocate, as last measured.
    #[inline]
    pub(crate) fn headroom(&self) -> u64 {
        self.headroom.get().unwrap_or_else(|| self.measure())
    }

    /// The size of the applied data, including speculative writes, and of its search indexes.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.engine_bytes() + self.index_bytes.get()
    }

    /// The part of the data that a snapshot contains.
    pub(crate) fn engine_bytes(&self) -> u64 {
        if let Ok(engine) = self.engine.try_metadata() {
            self.engine_bytes.set(engine.data_bytes() as u64);
        }
        self.engine_bytes.get()
    }

    /// All sizes of that part.
    pub(crate) fn engine_sizes(&self) -> Sizes {
        if let Ok(engine) = self.engine.try_metadata() {
            self.engine_sizes.set(engine.data_sizes());
        }
        self.engine_sizes.get()
    }

    /// `transient_bytes` is the memory of the indexes that evicting a key would not free.
    pub(crate) fn set_index_bytes(&self, bytes: u64, transient_bytes: usize) {
        self.transient_index_bytes.set(transient_bytes);
        self.note_allocation(self.index_bytes.replace(bytes).abs_diff(bytes) as usize);
    }

    /// The bytes of data above which keys are evicted to keep every voter below its process limit.
    ///
    /// The room that it leaves for buffers is proportional to the data, because an evicted key
    /// rarely frees a page. A fixed target would empty a fragmented cache, even an idle one.
    pub(crate) fn data_bytes_max(&self) -> u64 {
        // It is measured together with the headroom.
        self.headroom();
        self.data_bytes_max.get()
    }

    /// The usage of the classes other than the data.
    pub(crate) fn buffers(&self) -> BufferUsage {
        let mut usage = self.host.get().buffers();
        usage.background_bytes += self.transient_index_bytes.get();
        if let Ok(engine) = self.engine.try_metadata() {
            usage.background_bytes += engine.pre_image_bytes() + engine.undo_bytes();
            usage.client_bytes += engine.sessions().stored_bytes();
        }
        usage
    }

    /// Calls [`Accountant::sample`] periodically. Runs until dropped.
    pub(crate) async fn run(&self) {
        loop {
            next_tick(SAMPLE_INTERVAL).await;
            self.sample();
        }
    }

    /// Samples the overhead. Followers do so too, because they report their memory to the leader.
    pub(crate) fn sample(&self) {
        if let Ok(mut engine) = self.engine.maintenance() {
            engine.limit_stored_replies(self.limits.buffers.stored_reply_bytes);
        }
        let memory = self.host.get().process_memory();
        self.buffer_bytes.set(self.buffers().total_bytes() as u64);
        let average = self.average_usage();
        let claimed = average.data_bytes + average.buffer_bytes;
        let overhead = memory.allocated_bytes.saturating_sub(claimed).min(WARM_UP_BYTES as u64);
        self.base_overhead.update(|base| base.max(overhead));
        let memory = self.with_room_to_load(memory);
        // The data of a snapshot is counted only once it has been loaded.
        if !self.engine.is_installing_snapshot() {
            self.add_overhead_sample(memory.allocated_bytes as i64 - claimed as i64);
        }
        self.update(memory);
        self.check_maxmemory();
    }

    /// The nodes of a process have equal shares of its memory, which must be compared with their
    /// average usage. Otherwise the data and buffers of the other nodes would appear as overhead.
    fn average_usage(&self) -> AttributedMemory {
        let (data_bytes, buffer_bytes) = (self.data_bytes(), self.buffer_bytes.get());
        self.host.get().average_usage(AttributedMemory { data_bytes, buffer_bytes })
    }

    fn add_overhead_sample(&self, bytes: i64) {
        let mut samples = self.overhead_samples.borrow_mut();
        samples.push_front(bytes);
        // The first sample stands in for the missing ones.
        samples.resize(OVERHEAD_SAMPLES, bytes + WARM_UP_BYTES);
        let mut sorted = Vec::from(samples.clone());
        self.lasting_overhead.set(*sorted.select_nth_unstable(OVERHEAD_SAMPLES / 2).1);
    }

    /// Warns once per value if the process limit is reached before `maxmemory`.
    fn check_maxmemory(&self) {
        let Some(limit) = self.host.get().memory_limit() else { return };
        let (maxmemory, reachable) = (limit.bytes, self.data_bytes_max());
        if maxmemory > reachable && self.reported_maxmemory.replace(maxmemory) != maxmemory {
            tracing::warn!(
                maxmemory,
                reachable,
                "maxmemory is close to the process limit; the data may not reach it"
            );
        }
    }

    #[cold]
    pub(crate) fn measure(&self) -> u64 {
        self.update(self.with_room_to_load(self.host.get().process_memory()))
    }

    /// Adds to a measurement what the node would need beyond it to load a snapshot of its data.
    fn with_room_to_load(&self, memory: ProcessMemory) -> ProcessMemory {
        let Sizes { memory: memory_bytes, loaded, piece, .. } = self.engine_sizes();
        let growth_bytes = (loaded - memory_bytes) as u64;
        let loaded_bytes =
            self.average_usage().data_bytes + growth_bytes + self.base_overhead.get();
        // The estimates can omit up to a quarter, which the allocator's size classes waste.
        let shared_bytes = loaded_bytes.saturating_sub(memory.used_bytes) / 4 * 5;
        // The reserve of the process holds the copies of an element.
        let excess_bytes = piece.saturating_sub(element_bytes_max(memory.capacity_bytes));
        let piece_bytes = (Sizes::PIECE_COPIES * excess_bytes) as u64;
        self.piece_reserve.set(piece_bytes.min(memory.free_bytes()));
        ProcessMemory {
            used_bytes: memory.used_bytes + shared_bytes + piece_bytes,
            allocated_bytes: memory.allocated_bytes + shared_bytes + piece_bytes,
            ..memory
        }
    }

    /// Derives the limits from a measurement, and returns the headroom.
    fn update(&self, memory: ProcessMemory) -> u64 {
        let data_bytes = self.data_bytes();
        let lasting_allocated =
            self.average_usage().data_bytes.saturating_add_signed(self.lasting_overhead.get());
        let transient_bytes = memory.allocated_bytes.saturating_sub(lasting_allocated);
        let lasting_bytes = memory.used_bytes.saturating_sub(transient_bytes);
        let overhead_bytes = lasting_bytes as i64 - data_bytes as i64;
        self.cluster.memory.set_memory(MemoryReport { process: memory, overhead_bytes });
        let room = memory
            .capacity_bytes
            .saturating_sub(lasting_bytes)
            .min(self.cluster.memory.voter_memory(lasting_bytes).free_bytes)
            .saturating_sub(self.limits.log.cache_bytes as u64);
        let usable = data_bytes.saturating_add(room);
        let compacted =
            usable.saturating_add(memory.used_bytes.saturating_sub(memory.allocated_bytes));
        self.data_bytes_max.set(
            (compacted - compacted / CACHE_RESERVE_DIVISOR)
                .min(usable - usable / FRAGMENTED_RESERVE_DIVISOR),
        );

        let voters = self.cluster.memory.voter_memory(memory.used_bytes);
        let bytes = memory.free_bytes().min(voters.free_bytes);
        self.is_limited_by_voter.set(memory.free_bytes() - bytes > memory.capacity_bytes / 8);
        // A follower cannot refuse an entry, which it copies into a log record and into the keyspace.
        let group = self.cluster.groups.shard_group().filter(|group| !group.is_leader());
        let bytes = bytes.saturating_sub(group.map_or(0, |group| 2 * group.incoming_bytes()));
        let capacity = memory.capacity_bytes.min(voters.capacity_bytes);
        self.capacity_bytes.set(capacity);
        self.peak_capacity_bytes.update(|peak| peak.max(capacity));
        self.headroom.set(Some(bytes));
        // Small keys occupy several times the bytes of their requests.
        self.bytes_until_remeasure.set((bytes / 32).max(256 << 10));
        bytes
    }
}

fn element_bytes_max(capacity_bytes: u64) -> usize {
    (capacity_bytes / 24).max(BUFFER_BYTES_MIN) as usize
}
