//! Estimates the memory that counts towards `maxmemory`.
//!
//! Memory usage is the allocator's count, excluding the log cache, client buffers and copy-on-write
//! data for snapshots, which are transient and cannot be reduced by eviction. A measurement takes a
//! few microseconds, so between measurements the node estimates usage by adding proposed writes and
//! subtracting pending evictions.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use crate::engine_cell::EngineCell;
use crate::host::HostLink;
use crate::lazy_free::LazyFree;

/// How long a measurement is reused while usage is well below the limit.
const MEASUREMENT_TTL: Duration = Duration::from_millis(50);
/// How long a measurement is reused when usage is near the limit.
const MEASUREMENT_TTL_NEAR_LIMIT: Duration = Duration::from_millis(1);

/// An entry that allocates more bytes than this forces a new measurement.
const REMEASURE_THRESHOLD_BYTES: u64 = 64 << 10;

/// Memory usage estimate and pending evictions.
pub(crate) struct MemoryUsage {
    measured_at: Cell<Option<Instant>>,
    /// Estimated bytes in use.
    used_bytes_estimate: Cell<u64>,
    /// Bytes to be freed by each eviction entry in flight.
    in_flight: RefCell<VecDeque<u64>>,
    /// Bytes of evicted values and pre-images that the lazy-free thread may not have freed yet.
    pending_free_bytes: Cell<u64>,
    /// Bytes of pre-images at the last measurement.
    pre_image_bytes: Cell<u64>,
    engine: Rc<EngineCell>,
    host: Rc<HostLink>,
    lazy_free: Rc<LazyFree>,
}

impl MemoryUsage {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        host: &Rc<HostLink>,
        lazy_free: &Rc<LazyFree>,
    ) -> Self {
        MemoryUsage {
            measured_at: Cell::default(),
            used_bytes_estimate: Cell::default(),
            in_flight: RefCell::default(),
            pending_free_bytes: Cell::default(),
            pre_image_bytes: Cell::default(),
            engine: Rc::clone(engine),
            host: Rc::clone(host),
            lazy_free: Rc::clone(lazy_free),
        }
    }

    /// Forces a new measurement.
    pub(crate) fn invalidate(&self) {
        self.measured_at.set(None);
    }

    /// Adds the bytes of proposed writes to the estimate.
    #[inline]
    pub(crate) fn add(&self, bytes: u64) {
        self.used_bytes_estimate.set(self.used_bytes_estimate.get() + bytes);
    }

    /// Adds the bytes that an applied entry allocated beyond the size of its requests.
    pub(crate) fn add_growth(&self, bytes: u64) {
        self.add(bytes);
        if bytes > REMEASURE_THRESHOLD_BYTES {
            // It may have replaced as much as it stored.
            self.invalidate();
        }
    }

    /// Records the proposal of an eviction entry that frees `bytes`.
    pub(crate) fn begin_eviction(&self, bytes: u64) {
        self.in_flight.borrow_mut().push_back(bytes);
    }

    /// Records that the oldest eviction entry has been applied or has failed, and returns its
    /// bytes.
    pub(crate) fn end_eviction(&self) -> u64 {
        let bytes = self.in_flight.borrow_mut().pop_front().unwrap_or(0);
        self.used_bytes_estimate.set(self.used_bytes_estimate.get().saturating_sub(bytes));
        self.pending_free_bytes.set(self.pending_free_bytes.get() + bytes);
        bytes
    }

    /// Whether an eviction entry is in flight, even one that frees nothing.
    pub(crate) fn has_in_flight(&self) -> bool {
        !self.in_flight.borrow().is_empty()
    }

    /// Bytes of the keys whose eviction has been proposed and not yet applied.
    pub(crate) fn in_flight_bytes(&self) -> u64 {
        self.in_flight.borrow().iter().sum()
    }

    /// Whether the lazy-free thread still holds deleted values. They count as used memory.
    pub(crate) fn has_unfreed_values(&self) -> bool {
        self.lazy_free.pending() > 0
    }

    /// Bytes that count towards `limit`, as they will be when the proposed evictions have been
    /// applied.
    pub(crate) fn used_bytes(&self, limit: u64) -> u64 {
        let now = Instant::now();
        let is_near_limit = self.used_bytes_estimate.get() > limit / 16 * 15;
        let ttl = if is_near_limit { MEASUREMENT_TTL_NEAR_LIMIT } else { MEASUREMENT_TTL };
        // The pre-images cannot be counted while an entry is being applied.
        if self.measured_at.get().is_none_or(|measured_at| now - measured_at > ttl)
            && let Ok(pre_image_bytes) =
                self.engine.try_borrow_uncommitted().map(|it| it.pre_image_bytes() as u64)
        {
            self.measured_at.set(Some(now));
            self.free_released_pre_images();
            let released =
                self.pre_image_bytes.replace(pre_image_bytes).saturating_sub(pre_image_bytes);
            self.pending_free_bytes.update(|pending| pending + released);
            if self.lazy_free.pending() == 0 {
                self.pending_free_bytes.set(0);
            }
            let bytes = self.host.get().data_bytes();
            self.used_bytes_estimate.set(bytes.saturating_sub(self.pending_free_bytes.get()));
        }
        self.used_bytes_estimate.get().saturating_sub(self.in_flight_bytes())
    }

    /// Without this they would be freed with the next entry, which their size may prevent.
    pub(crate) fn free_released_pre_images(&self) {
        if let Ok(mut engine) = self.engine.try_borrow_for_maintenance() {
            self.lazy_free.free(engine.take_garbage());
        }
    }
}
