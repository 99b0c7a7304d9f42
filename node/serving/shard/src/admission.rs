//! Memory admission control: decides whether the leader proposes, delays or rejects a write.
//!
//! Two limits apply:
//!
//! * `maxmemory`. As in Redis, a write is accepted while the data is within the limit, and may push
//!   usage above it. Unlike in Redis, no request is admitted beyond the *hard limit*: `maxmemory`
//!   plus half of it, or plus 32 MiB if that is more. A script or transaction that has begun may
//!   exceed it.
//! * The [headroom](crate::accountant) of the process. A write or a reply may use half of it, which
//!   leaves room for temporary copies. The disk budget can lower that for writes.
//!
//! The leader enforces both. Followers learn only the resulting *budget* (the bytes that an entry
//! may allocate) from the entry; see [`quoris_engine::growth`].

use std::rc::Rc;

use quoris_engine::error::{CommandError, OUT_OF_MEMORY};
use quoris_engine::growth::Estimate;
use quoris_shard_api::error::NO_DISK_SPACE;
use quoris_shard_api::{Admission, CommandInfo};

use crate::accountant::Accountant;
use crate::eviction::Eviction;
use crate::host::{HostLink, MemoryLimit};

/// The minimum distance between `maxmemory` and the hard limit, in bytes.
const OVERSHOOT_BYTES_MIN: u64 = 32 << 20;

/// Eviction has fallen behind when the data has used up this fraction of that distance.
const BACKLOG_DIVISOR: u64 = 16;

/// The requests in flight may take this fraction of that distance. Eviction follows the applied
/// state, so the data can exceed `maxmemory` by about twice their size.
const IN_FLIGHT_OVERSHOOT_DIVISOR: u64 = 4;
/// They may take this fraction of the headroom, because a request is copied several times between
/// its proposal and its application.
const IN_FLIGHT_HEADROOM_DIVISOR: u64 = 16;

pub(crate) struct MemoryAdmission {
    pub(crate) host: Rc<HostLink>,
    pub(crate) accountant: Rc<Accountant>,
    pub(crate) eviction: Rc<Eviction>,
}

impl MemoryAdmission {
    /// Decides whether to propose a write, given an estimate of the bytes it allocates.
    /// `in_flight_bytes_max` is the sum of [`Estimate::max`] over the writes in flight.
    ///
    /// A write that `is_overdue` waits no longer. It is rejected if it does not fit, and admitted if
    /// only the reservations of other writes are in its way.
    pub(crate) fn admit(
        &self,
        estimate: Estimate,
        in_flight_bytes_max: u64,
        is_overdue: bool,
    ) -> Admission {
        let (writable, limit) = (self.writable_bytes(), self.host.get().memory_limit());
        if estimate.transient > 0
            && estimate.transient.saturating_add(estimate.min) > self.accountant.headroom()
        {
            return Admission::Reject;
        }
        if estimate.min > writable {
            let fits_after_eviction =
                limit.is_some_and(|memory_limit| estimate.min <= overshoot_bytes_max(memory_limit));
            let should_wait = !is_overdue && fits_after_eviction && self.eviction.evict_if_needed();
            return if should_wait { Admission::Wait } else { Admission::Reject };
        }
        if estimate.min > 0
            && self.accountant.must_wait_for_disk(in_flight_bytes_max.saturating_add(estimate.min))
        {
            return Admission::Wait;
        }
        // In-flight estimates are upper bounds. They delay a write until the real usage is known.
        let may_be_full = limit.is_some_and(|limit| {
            limit.policy.is_none() && self.eviction.used_bytes() + in_flight_bytes_max > limit.bytes
        });
        if !is_overdue
            && in_flight_bytes_max > 0
            && estimate.max > 0
            && (may_be_full || in_flight_bytes_max + estimate.min > writable)
        {
            Admission::Wait
        } else {
            Admission::Admit
        }
    }

    /// Decides whether the log has space for a request of `bytes`, which need not add data.
    pub(crate) fn admit_to_log(&self, bytes: usize) -> Admission {
        if bytes <= CommandInfo::LARGE_REQUEST_BYTES {
            Admission::Admit
        } else if bytes as u64 > self.accountant.entry_bytes_max() {
            Admission::Reject
        } else if self.accountant.must_wait_for_disk(bytes as u64) {
            Admission::Wait
        } else {
            Admission::Admit
        }
    }

    /// Whether the data is well above `maxmemory` and memory is being freed. Scripts then wait
    /// before they start, because their first write cannot wait and would fail at the hard limit.
    pub(crate) fn has_eviction_backlog(&self) -> bool {
        let limit = self.host.get().memory_limit().filter(|limit| limit.policy.is_some());
        limit.is_some_and(|limit| {
            let threshold = limit.bytes + overshoot_bytes_max(limit) / BACKLOG_DIVISOR;
            self.eviction.used_bytes() > threshold && self.eviction.evict_if_needed()
        })
    }

    /// The bytes of requests in flight above which further writes wait.
    pub(crate) fn in_flight_request_bytes_max(&self) -> u64 {
        let overshoot = self.host.get().memory_limit().map_or(u64::MAX, overshoot_bytes_max);
        (overshoot / IN_FLIGHT_OVERSHOOT_DIVISOR)
            .min(self.accountant.headroom() / IN_FLIGHT_HEADROOM_DIVISOR)
            .min(self.accountant.disk_bytes() / IN_FLIGHT_HEADROOM_DIVISOR)
    }

    /// Bytes that writes may add to the applied state.
    pub(crate) fn writable_bytes(&self) -> u64 {
        let below_hard_limit = self.host.get().memory_limit().map_or(u64::MAX, |limit| {
            (limit.bytes + overshoot_bytes_max(limit)).saturating_sub(self.eviction.used_bytes())
        });
        below_hard_limit.min(self.accountant.write_bytes_max())
    }

    /// Whether the disk, rather than memory, is why a write has been rejected.
    pub(crate) fn is_limited_by_disk(&self) -> bool {
        let bytes = self.accountant.disk_bytes();
        bytes == 0 || bytes == self.writable_bytes() && !self.eviction.is_out_of_memory()
    }

    /// The error for a write that has been rejected.
    pub(crate) fn rejection(&self) -> CommandError {
        if self.is_limited_by_disk() { NO_DISK_SPACE } else { OUT_OF_MEMORY }
    }

    /// Notes that a running script has written about `bytes`, and returns whether it may write
    /// more. With `ignores_maxmemory`, only the memory of the process limits it.
    pub(crate) fn admits_script_writes(&self, bytes: usize, ignores_maxmemory: bool) -> bool {
        self.eviction.record_growth(bytes as u64);
        let available = if ignores_maxmemory {
            self.accountant.write_bytes_max()
        } else {
            self.writable_bytes()
        };
        available > 0
    }
}

/// The distance between `maxmemory` and the hard limit, in bytes.
fn overshoot_bytes_max(limit: MemoryLimit) -> u64 {
    (limit.bytes / 2).max(OVERSHOOT_BYTES_MIN)
}
