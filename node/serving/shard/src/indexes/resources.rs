//! The services that the indexes of a replica share, and the memory that they may take.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use quoris_engine::Engine;
use quoris_env::SearchLimits;
use quoris_search::{TaskLimits, UpdateLimits};

use super::workers::UPDATES_MAX;
use super::{CrashedIndexes, IndexCaches, SearchIndexes, Workers};
use crate::accountant::Accountant;
use crate::host::HostLink;
use crate::lazy_free::LazyFree;

/// An index that has fit before may exceed `maxmemory` by this fraction. Writes stop only once that
/// limit is passed, so the indexes of a full shard could otherwise not be built again after a restart.
const MAXMEMORY_TOLERANCE_DIVISOR: u64 = 8;
/// Writes are admitted before they are indexed, so the backlog may take this much more than the room.
const BACKLOG_EXCESS_BYTES: u64 = 16 << 20;
/// A job may always use this much memory.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;

pub(super) struct Resources {
    /// Jobs report to it when they end.
    pub owner: Weak<SearchIndexes>,
    pub host: Rc<HostLink>,
    pub accountant: Rc<Accountant>,
    pub lazy_free: Rc<LazyFree>,
    pub workers: Workers,
    pub crashes: Arc<CrashedIndexes>,
    pub caches: IndexCaches,
    pub limits: SearchLimits,
    /// The part of the data that cannot be evicted, when the state was last committed.
    pub unevictable_fraction: Cell<f64>,
}

impl Resources {
    pub fn observe(&self, engine: &Engine) {
        let policy = self.host.get().memory_limit().and_then(|limit| limit.policy);
        self.unevictable_fraction
            .set(policy.map_or(1.0, |policy| engine.unevictable_fraction(policy)));
    }

    /// The bytes by which a build may enlarge the indexes: until the part of the data that cannot be
    /// evicted fills `maxmemory`.
    pub fn room_bytes(&self, has_fit: bool) -> u64 {
        self.room_with_excess(has_fit, 0)
    }

    fn room_with_excess(&self, has_fit: bool, excess_bytes: u64) -> u64 {
        let limit = self.host.get().memory_limit().map_or(u64::MAX, |limit| {
            let tolerance = if has_fit { limit.bytes / MAXMEMORY_TOLERANCE_DIVISOR } else { 0 };
            (limit.bytes.saturating_add(tolerance) as f64 / self.unevictable_fraction.get()) as u64
        });
        let below_limit =
            limit.saturating_add(excess_bytes).saturating_sub(self.accountant.data_bytes());
        below_limit.min(self.accountant.headroom().saturating_add(excess_bytes))
    }

    /// The bytes that one key may add to an index. It may displace at most half of a cache.
    fn key_bytes_max(&self) -> u64 {
        self.host.get().memory_limit().map_or(u64::MAX, |limit| {
            let evictable_bytes = limit.bytes as f64 * (1.0 - self.unevictable_fraction.get());
            let excess =
                (evictable_bytes as u64 / 2).max(limit.bytes / MAXMEMORY_TOLERANCE_DIVISOR);
            limit.bytes.saturating_add(excess).saturating_sub(self.accountant.data_bytes())
        })
    }

    pub fn update_limits(&self) -> UpdateLimits {
        let bytes = |bytes: u64| bytes.max(NEGLIGIBLE_BYTES) as usize;
        UpdateLimits {
            growth: bytes(self.room_with_excess(/* has_fit */ true, BACKLOG_EXCESS_BYTES)),
            document: bytes(self.key_bytes_max()),
            working: bytes(self.accountant.headroom() / UPDATES_MAX as u64),
        }
    }

    /// Searches scan the vectors that a graph lacks, so graphs take only spare memory.
    pub fn task_limits(&self, is_idle: bool) -> TaskLimits {
        TaskLimits {
            is_idle,
            working_bytes: (self.accountant.headroom() / 4).max(NEGLIGIBLE_BYTES) as usize,
            may_grow: self.room_bytes(/* has_fit */ true) > 0,
        }
    }
}
