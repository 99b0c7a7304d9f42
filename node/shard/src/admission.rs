//! Memory admission control: decides whether the leader proposes, delays or rejects a write.
//!
//! Two limits apply:
//!
//! * `maxmemory`. As in Redis, a write is accepted while the data is within the limit, and may push
//!   usage above it. Unlike in Redis, usage may not exceed the *hard limit*: `maxmemory` plus half
//!   of it, or plus 32 MiB if that is more.
//! * The *headroom* of the process: what the operating system lets it allocate, less a reserve. A
//!   write or a reply may use half of it, which leaves room for temporary copies.
//!
//! The leader enforces both. Followers learn only the resulting *budget* (the bytes that an entry
//! may allocate) from the entry; see [`quoris_engine::growth`]. Every replica must be able to apply
//! what the leader admits, so the headroom is reduced to that of the voter with the least of it.

use std::cell::Cell;
use std::time::Duration;

use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::growth::Estimate;
use quoris_shard_api::Admission;
use tokio::time::Instant;

use crate::Shard;
use crate::host::MemoryLimit;

/// The minimum distance between `maxmemory` and the hard limit, in bytes.
const OVERSHOOT_BYTES_MIN: u64 = 32 << 20;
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
#[derive(Default)]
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
}

impl Headroom {
    pub(crate) fn invalidate(&self) {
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
}

impl Shard {
    /// Decides whether to propose a write, given an estimate of the bytes it allocates.
    /// `in_flight_bytes_max` is the sum of [`Estimate::max`] over the writes in flight.
    pub fn admit(&self, estimate: Estimate, in_flight_bytes_max: u64) -> Admission {
        let (writable, limit) = (self.writable_bytes(), self.host().options().memory);
        if estimate.transient > 0 && estimate.transient + estimate.min > self.headroom() {
            return Admission::Reject;
        }
        if estimate.min > writable {
            let fits_after_eviction =
                limit.is_some_and(|memory_limit| estimate.min <= overshoot_bytes_max(memory_limit));
            let should_wait = fits_after_eviction && self.is_evicting();
            return if should_wait { Admission::Wait } else { Admission::Reject };
        }
        // In-flight estimates are upper bounds. They delay a write until the real usage is known.
        let may_be_full = limit.is_some_and(|limit| {
            limit.policy.is_none()
                && self.used_bytes(limit.bytes) + in_flight_bytes_max > limit.bytes
        });
        if in_flight_bytes_max > 0
            && estimate.max > 0
            && (may_be_full || in_flight_bytes_max + estimate.min > writable)
        {
            Admission::Wait
        } else {
            Admission::Admit
        }
    }

    /// Admits a topology change that adds `bytes` of encoded client data, such as ACL rules or
    /// function libraries. Every node then needs up to `decoded_bytes` for its decoded form.
    ///
    /// # Errors
    /// `-OOM` if a node could not hold the resulting topology with its log.
    pub fn admit_topology_change(&self, bytes: usize, decoded_bytes: u64) -> quoris_engine::Result {
        let total = self.cluster().view.topology().snapshot().len() + bytes;
        let needed = total as u64 * TOPOLOGY_AMPLIFICATION + decoded_bytes;
        self.eviction.headroom.invalidate();
        let free = self.headroom().min(self.cluster().memory.peer_free_memory_min());
        if needed <= free.max(SMALL_TOPOLOGY_BYTES * TOPOLOGY_AMPLIFICATION) {
            Ok(())
        } else {
            Err(OUT_OF_MEMORY)
        }
    }

    /// Bytes that writes may add to the applied state.
    pub fn writable_bytes(&self) -> u64 {
        let below_hard_limit = self.host().options().memory.map_or(u64::MAX, |limit| {
            (limit.bytes + overshoot_bytes_max(limit)).saturating_sub(self.used_bytes(limit.bytes))
        });
        below_hard_limit.min(self.headroom() / 2)
    }

    /// Notes that a running script has written about `bytes`, and returns whether it may write more.
    /// With `allows_oom`, only the memory of the process limits it.
    pub fn admits_script_writes(&self, bytes: usize, allows_oom: bool) -> bool {
        self.record_growth(bytes as u64);
        let available = if allows_oom { self.headroom() / 2 } else { self.writable_bytes() };
        available > 0
    }

    /// The maximum bytes of replies that one client may have buffered.
    #[inline]
    pub fn output_bytes_max(&self) -> usize {
        (self.headroom() / 2).max(BUFFER_BYTES_MIN) as usize
    }

    /// The maximum size in bytes of one request or transaction. It is copied into the entry, the
    /// log record and the keyspace.
    pub fn request_bytes_max(&self) -> usize {
        (self.headroom() / 4).max(BUFFER_BYTES_MIN) as usize
    }

    /// The maximum number of arguments of one request. Their size does not bound its memory: a
    /// command can build a table entry for each short argument, as `BLPOP` does for its keys.
    #[inline]
    pub fn request_arguments_max(&self) -> u32 {
        (self.headroom() / ARGUMENT_BYTES).clamp(ARGUMENTS_MIN, i32::MAX as u64) as u32
    }

    /// Notes that `received_bytes` of an RDB file have been buffered, and returns the memory that
    /// their conversion into commands may use.
    pub fn conversion_bytes_max(&self, received_bytes: usize) -> usize {
        self.note_allocation(received_bytes);
        self.headroom().max(4 * BUFFER_BYTES_MIN) as usize
    }

    /// The maximum size in bytes of a key name or of an element of a collection. A snapshot holds
    /// up to three copies of it, which must fit into the reserve of a full process.
    pub fn element_bytes_max(&self) -> usize {
        // The capacity is measured together with the headroom.
        self.headroom();
        element_bytes_max(self.eviction.headroom.capacity_bytes.get())
    }

    /// Limits the next step of a snapshot, digest or export to a third of the free memory and the
    /// reserve. Scripts, `SORT`, `RESTORE` and `REPLICAOF` can store more than
    /// [`Shard::element_bytes_max`] in one piece, and the process limit can be lowered later.
    ///
    /// A snapshot that completes within this limit leaves enough memory to load it again.
    pub fn limit_step_bytes(&self) {
        let (free_bytes, headroom) = (self.headroom(), &self.eviction.headroom);
        // Under `ulimit -v` the capacity drops while freed memory is still mapped. Elements that
        // were admitted before must still fit.
        let capacity = headroom.capacity_bytes.get();
        let capacity =
            headroom.peak_capacity_bytes.get().min(capacity.saturating_add(capacity / 2));
        let bytes = element_bytes_max(capacity) + (free_bytes / 3) as usize + STEP_BYTES_TYPICAL;
        if let Ok(mut engine) = self.engine.try_borrow_for_maintenance() {
            engine.limit_step_bytes(bytes);
        }
    }

    /// The memory limit for a script that starts now, in bytes.
    pub fn script_memory_limit(&self) -> usize {
        quoris_engine::scripting::memory_limit(self.headroom())
    }

    /// The maximum bytes that the verification of a snapshot may buffer for one value. The decoded
    /// value can be ten times as large, and counts towards `maxmemory` while it exists.
    pub(crate) fn snapshot_verify_bytes_max(&self) -> usize {
        let limit = self.host().options().memory.map_or(u64::MAX, |limit| limit.bytes);
        (limit / 128).min(self.headroom() / 32).max(1 << 20) as usize
    }

    /// Limits the memory that a snapshot in progress may use for the old values of the keys that
    /// the next entries modify. Writes may use the other half of the available memory.
    #[inline]
    pub(crate) fn limit_pre_images(&self) {
        let (mut engine, limited_at) =
            (self.engine.borrow_mut(), &self.eviction.headroom.pre_images_limited_at);
        if (engine.is_writing_snapshot() || engine.is_digesting())
            && limited_at.get().is_none_or(|at| at.elapsed() >= PRE_IMAGE_LIMIT_INTERVAL)
        {
            limited_at.set(Some(Instant::now()));
            let memory = self.host().process_memory();
            engine.limit_pre_images((memory.free_bytes() / 2) as usize);
        }
    }

    /// Admits `bytes` of writes that a Redis master has replicated. As on a Redis replica,
    /// `maxmemory` does not apply to them.
    pub(crate) fn admits_replicated_writes(&self, bytes: usize) -> bool {
        self.note_allocation(bytes);
        bytes as u64 <= self.headroom() / 2
    }

    /// Says which limit rejects writes while [`Shard::is_out_of_memory`], as the rest of a sentence
    /// about this node.
    pub fn out_of_memory_reason(&self) -> &'static str {
        match (self.headroom(), self.eviction.headroom.is_limited_by_voter.get()) {
            (0, true) => {
                "has reached the memory limit of the voter in its shard with the least memory"
            }
            (0, false) => "has reached the memory limit of its process",
            _ => "has reached maxmemory and cannot evict",
        }
    }

    /// Notes that about `bytes` were allocated, so that the headroom is measured again in time.
    #[inline]
    pub fn note_allocation(&self, bytes: usize) {
        self.eviction.headroom.note_change(bytes as u64);
    }

    /// Returns how many more bytes this node may allocate, as last measured.
    #[inline]
    pub fn headroom(&self) -> u64 {
        self.eviction.headroom.bytes.get().unwrap_or_else(|| self.measure_headroom())
    }

    /// The bytes of data above which keys are evicted to keep the process below its limit.
    ///
    /// The limit is proportional to the headroom, because an evicted key rarely frees a page. A
    /// fixed target for the headroom would empty a fragmented cache, even an idle one. Buffers
    /// count as free: they are released without eviction.
    pub(crate) fn process_eviction_limit(&self) -> u64 {
        let free_bytes = self.headroom().saturating_add(self.eviction.headroom.buffer_bytes.get());
        free_bytes.saturating_mul(DATA_PER_HEADROOM)
    }

    /// Warns once per value if the process limit may be reached before `maxmemory`.
    pub(crate) fn check_maxmemory(&self) {
        let Some(MemoryLimit { bytes, policy: Some(_) }) = self.host().options().memory else {
            return;
        };
        let headroom = &self.eviction.headroom;
        let advised = (headroom.capacity_bytes.get() / 5 * 4).saturating_sub(OVERHEAD_BYTES);
        if bytes > advised && headroom.reported_maxmemory.replace(bytes) != bytes {
            tracing::warn!(
                maxmemory = bytes,
                advised,
                "maxmemory is close to the process limit; keys may be evicted before it is reached"
            );
        }
    }

    #[cold]
    pub(crate) fn measure_headroom(&self) -> u64 {
        let (headroom, memory) = (&self.eviction.headroom, self.host().process_memory());
        self.cluster().memory.set_memory(memory);
        let voters = self.cluster().memory.voter_memory(memory.used_bytes);
        let bytes = memory.free_bytes().min(voters.free_bytes);
        headroom.is_limited_by_voter.set(memory.free_bytes() - bytes > memory.capacity_bytes / 8);
        let capacity = memory.capacity_bytes.min(voters.capacity_bytes);
        headroom.capacity_bytes.set(capacity);
        headroom.peak_capacity_bytes.update(|peak| peak.max(capacity));
        headroom.bytes.set(Some(bytes));
        // The copy-on-write data cannot be counted while an entry is being applied.
        if self.engine.try_borrow_uncommitted().is_ok() {
            headroom.buffer_bytes.set(memory.buffer_bytes);
        }
        // Small keys occupy several times the bytes of their requests.
        headroom.bytes_until_remeasure.set((bytes / 32).max(256 << 10));
        bytes
    }
}

fn element_bytes_max(capacity_bytes: u64) -> usize {
    (capacity_bytes / 24).max(BUFFER_BYTES_MIN) as usize
}

/// The distance between `maxmemory` and the hard limit, in bytes.
fn overshoot_bytes_max(limit: MemoryLimit) -> u64 {
    (limit.bytes / 2).max(OVERSHOOT_BYTES_MIN)
}
